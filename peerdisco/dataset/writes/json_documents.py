"""Writes dictionaries to a database's JSON columns unchanged, instead of as structs.

Type inference would merge them into one struct type, which adds the keys of other rows as nulls,
and turns integers into floats. So they are encoded as JSON before their type is inferred.
"""

from collections.abc import Callable, Collection
from dataclasses import replace

import pyarrow as pa

from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, types_within
from peerdisco.dataflow.columns.selecting import without_offsets
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan, walk
from peerdisco.dataset.plan.python_steps import (
    Limit,
    Read,
    Settle,
    Tabulate,
    TabulateDocuments,
    Union,
)
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    Distinct,
    Filter,
    Project,
    Sort,
    Step,
    Ties,
)
from peerdisco.dataset.sources.json_lines import is_json
from peerdisco.dataset.sources.long_decimals import LongDecimals, with_long_decimals
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.dataset.writes.csv_strings import list_computed_columns


def keep_documents(rows: Node, json_columns: Collection[str]) -> Node:
    """Give the JSON type to each of the named columns that the query passes through unchanged."""

    def rewrite(node: Node, names: frozenset[str]) -> Node:
        if isinstance(node.step, Read):
            return _rewrite_source(node, node.step, names)
        assert isinstance(node.step, Tabulate)
        return _rewrite_inference(node, node.step, names)

    return _rewrite_origins(rows, json_columns, rewrite)


def keep_long_decimals(
    rows: Node, exact_columns: Collection[str], float_columns: Collection[str]
) -> Node:
    """Preserve all digits of the JSON numbers that are written to `exact_columns`.

    If the query has to round such numbers, it issues a warning instead.
    """
    if not exact_columns:
        return rows
    ignored = lowercase_names(float_columns)

    def watch(node: Node, inputs: tuple[Node, ...]) -> Node:
        if node.source is None or not is_json(node.source):
            return node.over(*inputs)
        return replace(node, source=with_long_decimals(node.source, LongDecimals(ignored)))

    def keep(node: Node, names: frozenset[str]) -> Node:
        if node.step != Tabulate(is_irregular=True):
            return node
        (read,) = node.inputs
        is_own = len(consumers[read]) == 1
        if read.source is None or not (is_json(read.source) and read.gives_rows and is_own):
            return node
        source = with_long_decimals(read.source, LongDecimals(ignored, names))
        return build_node(TabulateDocuments(is_irregular=True), replace(read, source=source))

    watched = rewrite_plan(rows, watch)
    consumers = find_consumers(watched)
    return _rewrite_origins(watched, exact_columns, keep)


def _rewrite_origins(
    rows: Node, columns: Collection[str], rewrite_origin: Callable[[Node, frozenset[str]], Node]
) -> Node:
    """Apply `rewrite_origin` to the nodes in which some of a query's columns originate.

    These are sources and type inference steps. Only columns that the query passes through unchanged
    are traced.
    """
    consumers = find_consumers(rows)

    def rewrite(node: Node, names: frozenset[str]) -> Node:
        if not names or len(consumers[node]) > 1:  # Another consumer may need the usual types.
            return node
        if isinstance(node.step, Read | Tabulate):
            return rewrite_origin(node, names)
        passed_on = _find_passed_columns(node.step, names)
        inputs = tuple(rewrite(child, passed_on) for child in node.inputs)
        return node if inputs == node.inputs else build_node(node.step, *inputs)

    return rewrite(rows, lowercase_names(columns))


def list_inferred_structs(rows: Node, schema: pa.Schema, names: Collection[str]) -> tuple[str, ...]:
    """Return the named columns in which inference may have merged dictionaries into a struct."""
    nodes = walk(rows)
    has_inference = any(
        (isinstance(node.step, Tabulate) and not node.step.is_strict)
        or (node.source is not None and _may_have_merged(node.source))
        for node in nodes
    )
    steps = (node.step for node in nodes if isinstance(node.step, Project | Aggregate))
    results = (result for step in steps for result in step.results.items())
    computed = lowercase_names(name for name, value in results if not value.is_column)
    candidates = lowercase_names(names if has_inference else ()) - computed
    return tuple(
        field.name
        for field in schema
        if field.name.lower() in candidates
        and any(map(pa.types.is_struct, types_within(field.type)))
    )


def _may_have_merged(source: Source) -> bool:
    """Return True if a source's structs may be the result of merging different dictionaries.

    This is ruled out only for `from_items` data that has its own types, because stored files do not
    record where their structs came from.
    """
    return source.name != "items" or source.with_documents is not None


def has_null_members(array: pa.Array) -> bool:
    """Return True if any struct within the values has a null field."""
    if not inner_types(array.type):
        return False
    members = inner_arrays(without_offsets(array).drop_null())
    has_null = pa.types.is_struct(array.type) and any(member.null_count for member in members)
    return has_null or any(map(has_null_members, members))


def _find_passed_columns(step: Step, names: frozenset[str]) -> frozenset[str]:
    """Return the input columns that a step copies to the columns `names` without using them.

    The types of these columns do not affect the step.
    """
    match step:
        case Settle() | Limit() | Union() | Drop():
            return names
        case Rename():
            old_names = {new.lower(): old.lower() for new, old in step.names.items()}
            return frozenset(old_names.get(name, name) for name in names)
        case Join(asof=None):
            used = [*step.reads(0), *step.reads(1), *(step.where.columns if step.where else ())]
        case Distinct(ties=Ties.BY_PLACE) if step.keys != EVERY:
            used = list(step.reads(0))
        case Filter() | Sort() | Project():
            used = list(list_computed_columns(step))
        case _:
            return frozenset()
    return frozenset() if set(used).issuperset(EVERY) else names - lowercase_names(used)


def _rewrite_source(node: Node, step: Read, names: frozenset[str]) -> Node:
    if node.source is None or node.source.with_documents is None:
        return node
    source = node.source.with_documents(names)
    return build_node(replace(source.read, draws=step.draws), source=source)


def _rewrite_inference(node: Node, step: Tabulate, names: frozenset[str]) -> Node:
    (rows,) = node.inputs
    schema = step.schema
    if not rows.gives_rows:
        return node
    if schema is not None:
        source = walk(rows)[0].source
        if step.is_strict or source is None or schema != source.schema:
            return node  # The user has declared these types.
        nested = (field.name for field in schema if pa.types.is_nested(field.type))
        names &= lowercase_names(nested)
        schema = pa.schema(
            field.with_type(JSON) if field.name.lower() in names else field for field in schema
        )
    documents = tuple(sorted(names))
    return build_node(TabulateDocuments(schema, False, step.is_irregular, documents), rows)
