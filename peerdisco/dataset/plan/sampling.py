"""`sample` and `split`: each row gets a number by the seed and by what identifies it.

That is its file and its place in it (`execution/drawing.py`), or else the keys of its group, or
else its values and its rank among equal rows. SQL of single rows changes none of these, so a draw
is made before such steps. No rule moves it, and it reads what it needs whatever follows.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import DRAW_BITS, Draw, Read, Settle, Tabulate, Union
from peerdisco.dataset.plan.repeatable import make_repeatable
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import (
    DRAWN,
    EVERY,
    FIRST,
    Aggregate,
    Distinct,
    Filter,
    Keys,
    Project,
    Sort,
    SqlStep,
)
from peerdisco.dataset.plan.windows import with_windows
from peerdisco.dataset.sources.json_lines import ALL_CHUNKS, is_json, with_line_reader
from peerdisco.dataset.sql.engine import Engine, literal, quoted
from peerdisco.dataset.sql.windows import Windows
from peerdisco.dataset.tables.schemas import HIDDEN, names_of

VALUES, RANK = f"{HIDDEN}a hash of their values", f"{HIDDEN}rank"


@dataclass(frozen=True)
class Fingerprint(SqlStep):
    """Adds `VALUES`, of the columns that are the same in every run.

    The last digits of a float may depend on the order of a sum or on the size of a batch, and the
    order of a list on a shuffle.
    """

    def __str__(self) -> str:
        return ""

    def reads(self, _side: int) -> Iterable[str]:
        return EVERY

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        names = [name for name in names_of(schemas[0]) if _is_exact(schemas[0].field(name).type)]
        return f"SELECT *, {_number('', sorted(names))} AS {quoted(VALUES)} FROM {FIRST}"


@dataclass(frozen=True)
class DrawByColumns(SqlStep):
    """The rows that a draw keeps, by columns that tell them apart."""

    draw: Draw
    columns: Keys

    def __str__(self) -> str:
        return str(self.draw)

    def reads(self, _side: int) -> Iterable[str]:
        return self.columns

    def statement(self, _engine: Engine, *_: pa.Schema) -> str:
        number, kept = _number(self.draw.seed, self.columns), self.draw.numbers
        return f"SELECT * FROM {FIRST} WHERE {number} BETWEEN {kept.start} AND {kept.stop - 1}"


def _is_exact(kind: pa.DataType) -> bool:
    inner = types_within(kind)
    return not any(
        pa.types.is_floating(k) or (k.num_fields and not pa.types.is_struct(k)) for k in inner
    )


def _number(seed: str, columns: Iterable[str]) -> str:
    """By MD5 of a text, since DuckDB's own hashes may change with its version."""
    text = f"row({', '.join([literal(seed), *map(quoted, columns)])})::VARCHAR"
    return f"(md5_number_lower({text}) >> {64 - DRAW_BITS})::BIGINT"


def independent(draw: Draw, node: Node) -> Draw:
    """A draw from a node's rows that has nothing to do with earlier ones of the same seed."""
    steps = [one.step for one in walk(node)]
    before = sum(len(step.draws) for step in steps if isinstance(step, Read))
    before += sum(isinstance(step, DrawByColumns) for step in steps)
    return replace(draw, seed=f"{draw.seed}/{before}")


def sampled(node: Node, draw: Draw) -> Node:
    """The rows of a table that a draw keeps, with the columns and types that all rows have."""
    match step := node.step:
        case Read():
            return reading_sample(node, draw)
        case Aggregate(keys=columns) | DrawByColumns(columns=columns):
            return node_of(DrawByColumns(draw, columns), node)
        case Distinct() if DRAWN in step.reads(0):  # each action keeps other rows of the keys
            return node_of(DrawByColumns(draw, step.keys), node)
        case Union():
            own = (replace(draw, seed=f"{draw.seed}.{n}") for n in range(len(node.inputs)))
            return node.over(*map(sampled, node.inputs, own))
        case Settle() if is_json((learning := node.inputs[0]).inputs[0].source):
            return node.over(learning.over(reading_sample(_as_chunks(*learning.inputs), draw)))
        case Tabulate():
            passes = step.schema is not None and isinstance(node.inputs[0].step, Read)
        case Project():
            passes = not any(one.unnests for one in step.expressions)
        case _:
            passes = isinstance(step, Filter | Rename | Drop | Sort)
    return node.over(sampled(node.inputs[0], draw)) if passes else _by_values(node, draw)


def reading_sample(read: Node, draw: Draw) -> Node:
    """A source that gives only the rows that a draw keeps."""
    assert isinstance(read.step, Read)
    own = replace(draw, by_blob=read.source is not None and read.source.is_stored)
    return replace(read, step=replace(read.step, draws=(*read.step.draws, own)))


def _as_chunks(read: Node) -> Node:
    """JSON lines in chunks, whose rows all show their types before some are dropped."""
    assert read.source is not None
    assert isinstance(read.step, Read)
    source = with_line_reader(read.source, ALL_CHUNKS)
    return replace(read, step=replace(read.step, gives_rows=False), source=source)


def _by_values(table: Node, draw: Draw) -> Node:
    windows = Windows()
    windows.without(f"row_number() over (partition by {quoted(VALUES)})")
    (call,) = windows.calls
    expression = replace(call.expression, shown="ranks of equal rows")
    windows.calls = [replace(call, name=RANK, expression=expression, takes_order=False)]
    ranked = with_windows(node_of(Fingerprint(), make_repeatable(table)), windows)
    drawn = node_of(DrawByColumns(draw, (VALUES, RANK)), ranked)
    return node_of(Project({}, True, (VALUES, RANK)), drawn)
