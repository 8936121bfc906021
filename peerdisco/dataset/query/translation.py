"""The translation of a parsed statement to a logical plan, and the check of its result."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from pyarrow import types

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.analysis.queries import analyze_query, prepare_view
from peerdisco.dataset.query.analysis.scopes import Context, Result
from peerdisco.dataset.query.catalog import single_row_table
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.names import Names, number_duplicates
from peerdisco.dataset.query.observers import Observers
from peerdisco.dataset.query.parsing import Name, ResultColumn
from peerdisco.dataset.query.planning.nodes import arrow_type
from peerdisco.dataset.query.planning.planner import Planner
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import Columns, Scan
from peerdisco.dataset.query.row_order import sort_result
from peerdisco.dataset.query.tables import Tables
from peerdisco.dataset.query.trees import reference
from peerdisco.dataset.sql.clock import query_time
from peerdisco.dataset.sql.expressions import Sql


def translate(source: Sql, tables: Tables, expected: Sequence[ResultColumn]) -> Node:
    """Return the logical plan of a query that DuckDB has accepted, or raise BadQuery."""
    names = Names()
    relation, fields, _ = analyze_query(tables.query.tree["node"], _context(source, tables, names))
    if relation.outer:
        refuse(
            f"this use of the ungrouped column {min(relation.outer)!r}",
            "group in a WITH query, and select from its result",
        )
    if len(fields) != len(expected):
        refuse("unnest of a struct", "name each field, or call Dataset.unnest")
    columns = [field.column for field in fields]
    steps = StepBuilder(names, source.values)
    # DuckDB saw the values of parameters, and would put them into the names of expressions.
    named = fields if tables.script.parameters else expected
    titles = number_duplicates(output.name for output in named)
    relation = sort_result(relation)
    planner = Planner(steps, Observers(relation))
    if titles == columns:
        node = planner.plan_exactly(relation, columns)
    else:
        node = planner.plan(relation, Columns(columns))
    _check_types(steps, node, columns, expected)
    return steps.select(node, dict(zip(titles, map(reference, columns), strict=True)))


def _context(source: Sql, tables: Tables, names: Names) -> Context:
    views: dict[Name, Callable[[str], Result]] = {}
    context = Context(
        source,
        names,
        query_time(),
        partial(tables.find, ()),
        tables.open,
        views,
        Scan([], single_row_table(), {}),
        analyze_query,
    )
    for name, view in tables.views.items():
        # A view sees neither the WITH queries nor the columns of the query that reads it.
        own_context = replace(context, find_table=partial(tables.find, name[:-1]))
        views[name] = prepare_view(view, own_context)
    return context


def _check_types(
    steps: StepBuilder, node: Node, columns: Sequence[str], expected: Sequence[ResultColumn]
) -> None:
    """Refuse a plan whose result types differ from the types that DuckDB would return.

    The values could then differ too.
    """
    actual = steps.sql_types(node, list(map(reference, columns)))
    for name, sql_type, wanted in zip(columns, actual, expected, strict=True):
        # The conversions of datasets also apply within lists and structs.
        if sql_type != wanted.sql_type and not types.is_nested(arrow_type(node, name)):
            refuse(
                f"the result {wanted.name!r}, which would be {sql_type} and not {wanted.sql_type}",
                "cast its operands to one type",
            )
