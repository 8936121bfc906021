"""Keeps the text of CSV fields that are written to string columns.

On a day when all product codes look like numbers, CSV inference reads `1.10` as 1.1. Converting
that number to the table's string would store another code. So the column is read again as strings.
Where that might change the meaning of the query, `Evolution.string_columns` refuses the numbers.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from operator import attrgetter

import pyarrow as pa

from peerdisco.dataset.plan.binding import retype
from peerdisco.dataset.plan.checks.doubts import list_possible_columns, trace_needs
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, is_from_csv, walk
from peerdisco.dataset.plan.python_steps import Limit, Read, Union
from peerdisco.dataset.plan.reshaping import Drop
from peerdisco.dataset.plan.sql_steps import Distinct, Filter, Project, Sort, Step
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import lowercase_names, visible_names
from peerdisco.dataset.writes.table import Table
from peerdisco.errors import BadQuery


def keep_csv_strings(rows: Node, table: Table) -> Node:
    """Adapt the inferred types of the CSV columns that a query copies to a table."""

    def select_strings(inferred: Collection[str]) -> list[str]:
        strings = (field.name for field in table.schema if field.type == pa.string())
        names = [name for name in strings if name.lower() in inferred]
        still_untyped = table.find_empty_columns(names)
        return [name for name in names if name not in still_untyped]

    typed = lowercase_names(field.name for field in table.schema if field.type != pa.string())
    rows = _retype_copies(rows, attrgetter("valueless"), typed, pa.null())
    # Inference converts times to UTC, after which nothing would notice that their zone is lost.
    local = [field.name for field in table.schema if field.type == pa.timestamp("us")]
    rows = _retype_copies(rows, _list_zoned_columns, lowercase_names(local), pa.timestamp("us"))
    return read_as_strings(rows, select_strings)


def _list_zoned_columns(source: Source) -> list[str]:
    inferred = _list_inferred_columns(source)
    return [
        field.name
        for field in source.schema or ()
        if field.name in inferred and field.type == pa.timestamp("us", "UTC")
    ]


def _list_inferred_columns(source: Source) -> list[str]:
    declared = source.read.guess.declared if source.read.guess else ()
    return [name for name in visible_names(source.schema) if name not in declared]


def read_as_strings(rows: Node, select: Callable[[Collection[str]], Sequence[str]]) -> Node:
    """Read the CSV columns as strings that a query only copies to some of its outputs.

    `select` receives the lowercase names of the query's outputs, and returns the names of those
    that must be strings.
    """
    outputs = select(list_possible_columns(rows)[rows]) if is_from_csv(rows) else ()
    return _retype_copies(rows, _list_inferred_columns, lowercase_names(outputs), pa.string())


def _retype_copies(
    rows: Node,
    list_columns: Callable[[Source], Iterable[str]],
    outputs: frozenset[str],
    kind: pa.DataType,
) -> Node:
    """Give a type to the listed CSV columns whose only use is to be copied to `outputs`."""
    scans = {
        node: list_columns(node.source)
        for node in walk(rows)
        if node.source and node.source.is_retypable
    }
    others = list_possible_columns(rows)[rows] - outputs
    copied, used = trace_needs(rows, outputs), trace_needs(rows, others, skips_distinct=True)
    only_copied = {scan: copied[scan] - used[scan] for scan in scans}
    kinds = {
        scan: {name: kind for name in names if name.lower() in only_copied[scan]}
        for scan, names in scans.items()
    }
    try:
        return retype([rows], kinds)[0]
    except BadQuery:  # For example, a union has numbers from another source in such a column.
        return rows


def select_inferred_columns(rows: Node, names: Iterable[str]) -> tuple[str, ...]:
    """Return the columns of a query that may contain values whose type was inferred from CSV."""
    if not is_from_csv(rows):
        return ()
    independent: dict[Node, frozenset[str]] = {}
    for node in walk(rows):
        independent[node] = _find_independent_columns(node, independent)
    return tuple(name for name in names if name.lower() not in independent[rows])


def _find_independent_columns(node: Node, known: Mapping[Node, frozenset[str]]) -> frozenset[str]:
    """Return the lowercase names of a node's columns that do not depend on CSV type inference.

    `known` has this result for the node's inputs.
    """
    step = node.step
    if not is_from_csv(node):
        return node.names
    if isinstance(step, Read):
        return lowercase_names(step.guess.declared if step.guess else ())
    keeps_values = isinstance(step, Filter | Sort | Distinct | Drop | Limit | Join | Union)
    if not (keeps_values or isinstance(step, Project)) or node.schema is None:
        return frozenset()
    inferred = {name for source in node.inputs for name in source.names - known[source]}
    names = {name for source in node.inputs for name in known[source]} - inferred
    for name, value in step.results.items() if isinstance(step, Project) else ():
        # An expression can read earlier results, but an input column of the same name has priority.
        if lowercase_names(value.columns) <= names - inferred:
            names.add(name.lower())
        else:
            names.discard(name.lower())
    return frozenset(names)


def list_computed_columns(step: Step) -> Iterable[str]:
    """Return the input columns whose types affect a step's result.

    The step would compute a different result if these columns had other types.
    """
    if isinstance(step, Project):
        results = step.results.items()
        computed = [
            value for name, value in results if not (value.is_column and value.columns == (name,))
        ]
        return [name for expression in computed for name in expression.columns]
    if isinstance(step, Distinct):
        return [name for expression in step.expressions for name in expression.columns]
    return step.reads(0)
