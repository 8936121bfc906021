"""The translation of a parsed statement to a logical plan, and the check of its result."""

from __future__ import annotations

from collections.abc import Sequence

from pyarrow import types

from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.text_dates import warn_of_text_dates
from peerdisco.dataset.query.analysis.queries import analyze_query
from peerdisco.dataset.query.analysis.scopes import Context
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.names import Names, number_duplicates
from peerdisco.dataset.query.observers import Observers
from peerdisco.dataset.query.planning.nodes import arrow_type
from peerdisco.dataset.query.planning.planner import Planner
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import Columns, Scan
from peerdisco.dataset.query.row_order import sort_result
from peerdisco.dataset.query.statements import (
    ResultColumn,
    bind_statement,
    parameter_names,
    query_to_sql,
)
from peerdisco.dataset.query.tables import Tables, single_row_table
from peerdisco.dataset.query.trees import reference
from peerdisco.dataset.sql.expressions import Sql, Tree
from peerdisco.errors import BadQuery


def translate(statement: Tree, source: Sql, tables: Tables) -> Node:
    """Return the logical plan of a statement, or raise BadQuery."""
    aliased = tables.with_file_aliases(statement)
    if aliased != statement:
        statement = aliased
        source = Sql(query_to_sql(statement["node"]), source.values)
    expected = _bind(statement, source, tables)
    names = Names()
    single_row = Scan([], single_row_table(), {})
    context = Context(source, names, tables.open, single_row, analyze_query)
    relation, fields, _ = analyze_query(statement["node"], context)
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
    named = fields if parameter_names(statement) else expected
    titles = number_duplicates(output.name for output in named)
    relation = sort_result(relation)
    planner = Planner(steps, Observers(relation))
    if titles == columns:
        node = planner.plan_exactly(relation, columns)
    else:
        node = planner.plan(relation, Columns(columns))
    _check_types(steps, node, columns, expected)
    warn_of_text_dates(walk(node))
    return steps.select(node, dict(zip(titles, map(reference, columns), strict=True)))


def _bind(statement: Tree, source: Sql, tables: Tables) -> list[ResultColumn]:
    try:
        return bind_statement(statement, source, tables.schemas)
    except BadQuery as error:
        if "VARCHAR" not in str(error) or not tables.unsampled_columns:
            raise
        raise BadQuery(
            f"{error}\nThese CSV columns have no values in the sample, and count as strings: "
            f"{', '.join(tables.unsampled_columns)}. Cast them, or pass their types to read with "
            "schema="
        ) from None


def _check_types(
    steps: StepBuilder, node: Node, columns: Sequence[str], expected: Sequence[ResultColumn]
) -> None:
    """Refuse a plan whose types are not DuckDB's, because its values could differ too."""
    actual = steps.sql_types(node, list(map(reference, columns)))
    for name, sql_type, wanted in zip(columns, actual, expected, strict=True):
        # The conversions of datasets also apply within lists and structs.
        if sql_type != wanted.sql_type and not types.is_nested(arrow_type(node, name)):
            refuse(
                f"the result {wanted.name!r}, which would be {sql_type} and not {wanted.sql_type}",
                "cast its operands to one type",
            )
