"""Planning for Hive-style partition folders: partitioned writes and partition pruning."""

from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa

from peerdisco.dataset.plan.binding import bind
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.plan.sql_steps import FIRST, Filter, Keys, SqlStep, substitute_inputs
from peerdisco.dataset.sources.files import File
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.conditions import conjunction, conjuncts
from peerdisco.dataset.sql.engine import Query, Stream, planning_engine, quoted
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.tables.schemas import conformed, lowercase_names
from peerdisco.errors import BadQuery

NUMBER = "peerdisco: folder"


@dataclass(frozen=True)
class Partition(SqlStep):
    """A plan step that sorts rows by partition, so that a task writes one file at a time.

    A large partition may be split among several tasks.
    """

    keys: Keys
    order: Sequence[Expression] = ()

    def __str__(self) -> str:
        order = ", ".join(term.shown for term in self.order)
        return f"partition by {', '.join(self.keys)}{order and f', each file sorted by {order}'}"

    @property
    def expressions(self) -> Sequence[Expression]:
        return self.order

    def shuffle_keys(self, _side: int) -> Keys:
        return self.keys

    def statement(self, *_: Any) -> str:
        terms = [*map(quoted, self.keys), *(f"{term.text} {term.order}" for term in self.order)]
        return f"SELECT * FROM {FIRST} ORDER BY {', '.join(terms)}"


def skip_folders(root: Node, listed: Callable[[Source], list[File]]) -> Node:
    """Prune partitions: skip the files whose folder values fail the filters after a source.

    The filters themselves stay in the plan:

        before: read day=1/a, day=2/b -> filter day = 2
        after:  read day=2/b          -> filter day = 2
    """
    readers = find_consumers(root)

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        source = node.source
        if source is None or not source.folders:
            return node.over(*inputs)
        known = set.intersection(*map(set, source.folders.values()))
        conditions: list[Expression] = []
        following = readers[node]
        while len(following) == 1 and isinstance(following[0].step, Filter):
            step = following[0].step
            if step.is_moved and (set(source.read.declared) - known or node.is_guessed):
                break  # the skipped rows might have been bad records, or have widened a type
            conditions += (
                term
                for term in conjuncts(step.condition)
                if term.columns
                and not term.is_random
                and lowercase_names(term.columns) <= lowercase_names(known)
            )
            following = readers[following[0]]
        if not conditions:
            return node
        schema = pa.schema(field for field in source.read.schema or () if field.name in known)
        try:
            excluded = excluded_files(source.folders, schema, conjunction(conditions))
        except BadQuery:  # the tasks will report it
            return node
        files = listed(source)  # List again, to include files that were added since `read`.
        names = ", ".join(
            dict.fromkeys(name for condition in conditions for name in condition.columns)
        )
        return _skip_files(node, source, files, excluded, f"the folders of {names}")

    return rewrite_plan(root, rewrite)


def skip_by_metadata(root: Node, listed: Callable[[Source], list[File]]) -> Node:
    """Skip the files that cannot satisfy a source's bounds, according to their table's metadata."""

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        source = node.source
        if source is None or source.find_excluded is None or not source.bounds:
            return node.over(*inputs)
        excluded = source.find_excluded(source.bounds)
        return _skip_files(node, source, listed(source), excluded, "the table's metadata")

    return rewrite_plan(root, rewrite)


def _skip_files(
    read: Node, source: Source, files: Sequence[File], excluded: Container[str], reason: str
) -> Node:
    """Remove the excluded files from a scan's source, and note the reason for `explain`."""
    kept = [file.job_input for file in files if file.name not in excluded]
    if len(kept) == len(files):
        return read
    skipped = f"skip {len(files) - len(kept)} of {len(files)} files by {reason}"
    skipped = "; ".join(filter(None, (source.skipped, skipped)))
    return replace(read, source=replace(source, inputs=kept, skipped=skipped))


def excluded_files(
    folders: Mapping[str, Mapping[str, Any]], schema: pa.Schema, condition: Expression
) -> set[str]:
    """Return the names of the files whose partition values do not satisfy `condition`."""
    engine = planning_engine()
    numbered = schema.append(pa.field(NUMBER, pa.int64()))
    node = Node(Filter(condition), (Node(Read(list, False, numbered)),))
    rows = (
        pa.table({name: pa.repeat(value, 1) for name, value in {**values, NUMBER: index}.items()})
        for index, values in enumerate(folders.values())
    )
    table = pa.concat_tables(conformed(row, numbered) for row in rows).combine_chunks()
    binding = bind(node, engine, lambda _: numbered)
    assert binding is not None
    streams = {"t": Stream(binding.inputs[0], [table])}
    results = engine.run(
        Query(binding.schema, substitute_inputs(binding.statement, ["t"]), streams)
    )
    passing = {number for result in results for number in result[NUMBER].to_pylist()}
    return {name for number, name in enumerate(folders) if number not in passing}
