"""Planning of `sample` and `split`.

Each row gets a pseudo-random number that is derived from the seed and the row's identity:

- A row from a source is identified by its file and position (see `execution/sampling.py`).
- A row from an aggregation is identified by its group keys.
- Any other row is identified by its values and its rank among equal rows.

Row-wise SQL steps do not change a row's identity, so the sample is taken before them. Optimizer
rules never move a sample or prune the columns that it needs.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.plan.binding import build_node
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
from peerdisco.dataset.plan.windows import add_window_steps
from peerdisco.dataset.sources.json_lines import ALL_CHUNKS, is_json, with_line_reader
from peerdisco.dataset.sql.engine import Engine, literal, quoted
from peerdisco.dataset.sql.windows import Windows
from peerdisco.dataset.tables.schemas import HIDDEN, visible_names

VALUES = f"{HIDDEN}a hash of their values"
RANK = f"{HIDDEN}rank"


@dataclass(frozen=True)
class Fingerprint(SqlStep):
    """A plan step that adds a hash of each row's values, for reproducible sampling.

    Floats and lists are not hashed, because they can differ between runs: rounding depends on the
    order of summation and on batch sizes, and the order of a list depends on shuffles.
    """

    def __str__(self) -> str:
        return ""

    def reads(self, _side: int) -> Iterable[str]:
        return EVERY

    def statement(self, _engine: Engine, *schemas: pa.Schema) -> str:
        names = [
            name for name in visible_names(schemas[0]) if _is_exact(schemas[0].field(name).type)
        ]
        return f"SELECT *, {_hash_sql('', sorted(names))} AS {quoted(VALUES)} FROM {FIRST}"


@dataclass(frozen=True)
class DrawByColumns(SqlStep):
    """A plan step that samples rows by hashing the columns that identify them."""

    draw: Draw
    columns: Keys

    def __str__(self) -> str:
        return str(self.draw)

    def reads(self, _side: int) -> Iterable[str]:
        return self.columns

    def statement(self, _engine: Engine, *_: pa.Schema) -> str:
        number = _hash_sql(self.draw.seed, self.columns)
        kept = self.draw.numbers
        return f"SELECT * FROM {FIRST} WHERE {number} BETWEEN {kept.start} AND {kept.stop - 1}"


def _is_exact(kind: pa.DataType) -> bool:
    inner = types_within(kind)
    return not any(
        pa.types.is_floating(k) or (k.num_fields and not pa.types.is_struct(k)) for k in inner
    )


def _hash_sql(seed: str, columns: Iterable[str]) -> str:
    """Return SQL that hashes a seed and columns to an integer.

    It uses MD5, because DuckDB's own hash function may change between versions.
    """
    text = f"row({', '.join([literal(seed), *map(quoted, columns)])})::VARCHAR"
    return f"(md5_number_lower({text}) >> {64 - DRAW_BITS})::BIGINT"


def make_independent(draw: Draw, node: Node) -> Draw:
    """Adjust a sample's seed to make it independent of earlier samples in the same plan."""
    steps = [upstream.step for upstream in walk(node)]
    before = sum(len(step.draws) for step in steps if isinstance(step, Read))
    before += sum(isinstance(step, DrawByColumns) for step in steps)
    return replace(draw, seed=f"{draw.seed}/{before}")


def plan_sample(node: Node, draw: Draw) -> Node:
    """Return a plan that samples the rows of `node`, keeping the schema of the full data."""
    step = node.step
    match step:
        case Read():
            return add_sample_to_read(node, draw)
        case Aggregate(keys=columns) | DrawByColumns(columns=columns):
            return build_node(DrawByColumns(draw, columns), node)
        case Distinct() if DRAWN in step.reads(0):  # The row kept for each key is random.
            return build_node(DrawByColumns(draw, step.keys), node)
        case Union():
            branch_draws = (replace(draw, seed=f"{draw.seed}.{n}") for n in range(len(node.inputs)))
            return node.over(*map(plan_sample, node.inputs, branch_draws))
        case Settle() if is_json(node.inputs[0].inputs[0].source):
            inference = node.inputs[0]
            return node.over(
                inference.over(add_sample_to_read(_as_chunks(*inference.inputs), draw))
            )
        case Tabulate():
            can_push = step.schema is not None and isinstance(node.inputs[0].step, Read)
        case Project():
            can_push = not step.unnests
        case _:
            can_push = isinstance(step, Filter | Rename | Drop | Sort)
    return (
        node.over(plan_sample(node.inputs[0], draw)) if can_push else _sample_by_values(node, draw)
    )


def add_sample_to_read(read: Node, draw: Draw) -> Node:
    """Return a copy of a `Read` node that produces only the sampled rows."""
    assert isinstance(read.step, Read)
    sample = replace(draw, by_blob=read.source is not None and read.source.is_stored)
    return replace(read, step=replace(read.step, draws=(*read.step.draws, sample)))


def _as_chunks(read: Node) -> Node:
    """Return a copy of a JSON read node that produces chunks of rows instead of single rows.

    Column types can then be inferred before the rows are sampled.
    """
    assert read.source is not None
    assert isinstance(read.step, Read)
    source = with_line_reader(read.source, ALL_CHUNKS)
    return replace(read, step=replace(read.step, gives_rows=False), source=source)


def _sample_by_values(table: Node, draw: Draw) -> Node:
    windows = Windows()
    windows.extract(f"row_number() over (partition by {quoted(VALUES)})")
    (call,) = windows.calls
    expression = replace(call.expression, shown="ranks of equal rows")
    windows.calls = [replace(call, name=RANK, expression=expression, takes_order=False)]
    ranked = add_window_steps(build_node(Fingerprint(), make_repeatable(table)), windows)
    drawn = build_node(DrawByColumns(draw, (VALUES, RANK)), ranked)
    return build_node(Project({}, keeps_others=True, drops=(VALUES, RANK)), drawn)
