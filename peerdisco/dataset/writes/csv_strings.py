"""Keeps the text of CSV fields that are written to string columns.

On a day when all product codes look like numbers, CSV inference reads `1.10` as 1.1. Converting
that number to the table's string would store another code. So the column is read again as strings.
Where that might change the meaning of the query, `Evolution.string_columns` refuses the numbers.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace

import pyarrow as pa

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, is_from_csv, walk
from peerdisco.dataset.plan.python_steps import Limit, Read, Union
from peerdisco.dataset.plan.reshaping import Drop
from peerdisco.dataset.plan.sql_steps import EVERY, Distinct, Filter, Project, Sort, SqlStep, Step
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.dataset.writes.table import Table


def keep_csv_strings(rows: Node, table: Table) -> Node:
    """Disable type inference for CSV columns that are copied to a table's string columns."""

    def select_strings(inferred: Collection[str]) -> list[str]:
        strings = (field.name for field in table.schema if field.type == pa.string())
        names = [name for name in strings if name.lower() in inferred]
        still_untyped = table.find_empty_columns(names)
        return [name for name in names if name not in still_untyped]

    return read_as_strings(rows, select_strings)


def read_as_strings(rows: Node, select: Callable[[Collection[str]], Sequence[str]]) -> Node:
    """Read some CSV columns of a query as strings, if the query only passes them on.

    `select` receives the lowercase names of such columns whose types were inferred, and returns the
    names of the columns to read as strings.
    """
    first, *later = walk(rows)
    source = first.source
    read = first.step
    is_chain = all(isinstance(node.step, SqlStep) and len(node.inputs) == 1 for node in later)
    if not (is_chain and source and source.with_strings and isinstance(read, Read)):
        return rows
    used = lowercase_names(name for node in later for name in list_computed_columns(node.step))
    guessed = lowercase_names(
        field.name
        for field in source.schema or ()
        if field.type not in (pa.string(), pa.null()) or field.name in read.unseen
    )
    names = select(guessed - used)
    if not names or used.issuperset(EVERY):
        return rows
    source = source.with_strings(names)
    rows = build_node(replace(source.read, draws=read.draws), source=source)
    for node in later:
        rows = build_node(node.step, rows)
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
