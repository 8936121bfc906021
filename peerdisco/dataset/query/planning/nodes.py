"""Creation and inspection of the plan nodes of a query, all of which have a known schema."""

import pyarrow as pa

from peerdisco.dataset.plan.binding import build_node, check_time_comparisons
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.sql_steps import Distinct, Filter, Project, Sort, SqlStep, Step
from peerdisco.dataset.query.relations import Columns
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.uses import check_uses, computable_schema
from peerdisco.dataset.tables.schemas import narrow_schema, visible_names
from peerdisco.errors import BadQuery


def columns_of(node: Node) -> Columns:
    """Return the names of a node's columns."""
    return Columns(visible_names(node.schema))


def arrow_type(node: Node, name: str) -> pa.DataType:
    """Return the type in which a node stores a column."""
    assert node.schema is not None
    return node.schema.field(name).type


def may_widen(node: Node) -> bool:
    """Return True if a node's types may turn out wider when the query runs, as in a CSV file."""
    return any(
        other.is_inferring or (other.source and other.source.may_widen) for other in walk(node)
    )


def add_step(step: Step, *inputs: Node) -> Node:
    """Create a plan node.

    DuckDB has accepted the whole query, so a step that only passes columns on is not bound again.
    That would take most of the translation's time.
    """
    schemas: list[pa.Schema] = [child.schema for child in inputs]
    schema = _passed_schema(step, *schemas)
    if schema is not None and isinstance(step, SqlStep):
        typed = [computable_schema(each, step.uses(side)) for side, each in enumerate(schemas)]
        for side, input_schema in enumerate(typed):
            check_uses(step.uses(side), input_schema)
        check_time_comparisons(step, planning_engine(), typed)
        return Node(step, inputs, schema, depth=1 + max(child.depth for child in inputs))
    node = build_node(step, *inputs)
    if node.schema is None:
        raise BadQuery(
            f"{step}: this step needs the type of a column that no new file has values for. Pass "
            "that type to read with schema="
        )
    return node


def _passed_schema(step: Step, *schemas: pa.Schema) -> pa.Schema | None:
    """Return the output schema of a step that computes no column, and None for any other step."""
    match step:
        case Filter() | Sort() | Distinct() | Join(where=None, only_filters=True):
            return schemas[0]
        case Join(where=None):
            fields = [field for schema in schemas for field in schema]
        case Project(keeps_others=False) if all(value.is_column for value in step.expressions):
            results = step.results.items()
            fields = [schemas[0].field(value.columns[0]).with_name(name) for name, value in results]
        case _:
            return None
    return narrow_schema(pa.schema(fields), None)
