"""The steps and the rule for Hive's folders: `Partition` before a write, and `skip_folders`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa

from peerdisco.dataset.plan.binding import bound
from peerdisco.dataset.plan.nodes import Node, readers_in, rewritten
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.plan.sql_steps import FIRST, Filter, Keys, SqlStep, over
from peerdisco.dataset.sources.files import File
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.conditions import conjunction, conjuncts
from peerdisco.dataset.sql.engine import Query, Stream, planning_engine, quoted
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.tables.schemas import conformed, lowered
from peerdisco.errors import BadQuery

NUMBER = "peerdisco: folder"


@dataclass(frozen=True)
class Partition(SqlStep):
    """Puts the rows of each partition next to each other, so that a task has one file open.

    Several tasks may each take a part of a heavy partition.
    """

    keys: Keys
    order: Sequence[Expression] = ()

    def __str__(self) -> str:
        order = ", ".join(one.shown for one in self.order)
        return f"partition by {', '.join(self.keys)}{order and f', each file sorted by {order}'}"

    @property
    def expressions(self) -> Sequence[Expression]:
        return self.order

    def shuffle_keys(self, _side: int) -> Keys:
        return self.keys

    def statement(self, *_: Any) -> str:
        terms = [*map(quoted, self.keys), *(f"{one.text} {one.order}" for one in self.order)]
        return f"SELECT * FROM {FIRST} ORDER BY {', '.join(terms)}"


def skip_folders(root: Node, listed: Callable[[Source], list[File]]) -> Node:
    """Leave out the files in whose folders no row passes the filters directly after the source."""
    readers = readers_in(root)

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        if (source := node.source) is None or not source.folders:
            return node.over(*inputs)
        known = set.intersection(*map(set, source.folders.values()))
        conditions: list[Expression] = []
        following = readers[node]
        while len(following) == 1 and isinstance(step := following[0].step, Filter):
            if step.is_moved and (set(source.read.declared) - known or node.is_guessed):
                break  # the skipped rows might have been bad records, or have widened a type
            conditions += (
                one
                for one in conjuncts(step.condition)
                if one.columns and not one.is_random and lowered(one.columns) <= lowered(known)
            )
            following = readers[following[0]]
        if not conditions:
            return node
        schema = pa.schema(one for one in source.read.schema or () if one.name in known)
        try:
            excluded = excluded_files(source.folders, schema, conjunction(conditions))
        except BadQuery:  # the tasks will report it
            return node
        files = listed(source)  # as for any action; those that have come since `read` are kept
        kept = [file.given for file in files if file.name not in excluded]
        if len(kept) == len(files):
            return node
        names = ", ".join(dict.fromkeys(name for one in conditions for name in one.columns))
        skipped = f"skip {len(files) - len(kept)} of {len(files)} files by the folders of {names}"
        return replace(node, source=replace(source, inputs=kept, skipped=skipped))

    return rewritten(root, rewrite)


def excluded_files(
    folders: Mapping[str, Mapping[str, Any]], schema: pa.Schema, condition: Expression
) -> set[str]:
    """The names of the files whose values fail a condition. Raises BadQuery."""
    engine, numbered = planning_engine(), schema.append(pa.field(NUMBER, pa.int64()))
    node = Node(Filter(condition), (Node(Read(list, False, numbered)),))
    rows = (
        pa.table({name: pa.repeat(value, 1) for name, value in {**one, NUMBER: at}.items()})
        for at, one in enumerate(folders.values())
    )
    table = pa.concat_tables(conformed(row, numbered) for row in rows).combine_chunks()
    binding = bound(node, engine, lambda _: numbered)
    assert binding is not None
    streams = {"t": Stream(binding.inputs[0], [table])}
    found = engine.run(Query(binding.schema, over(binding.statement, ["t"]), streams))
    passing = {number for some in found for number in some[NUMBER].to_pylist()}
    return {name for number, name in enumerate(folders) if number not in passing}
