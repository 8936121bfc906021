"""Plans the row numbers that record which list each unnested element came from."""

from collections.abc import Sequence

import pyarrow as pa
from pyarrow import types

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.order import break_ties, has_order
from peerdisco.dataset.plan.sql_steps import Ties
from peerdisco.dataset.plan.windows import Numbering
from peerdisco.dataset.query.planning.nodes import add_step, arrow_type
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import ASCENDING, Columns
from peerdisco.dataset.query.trees import call, reference, string_constant, template
from peerdisco.dataset.sql.expressions import Sql, check_expression, tree_to_sql
from peerdisco.dataset.tables.schemas import visible_names


def number_rows(steps: StepBuilder, node: Node, name: str, groups: Columns) -> Node:
    """Add a column that ascends from row to row, among the rows with equal values in `groups`.

    Rows without an order are ordered by their values, so that the number of tasks has no effect.
    """
    plain = tuple(own for own in visible_names(node.schema) if _is_plain(arrow_type(node, own)))
    keys = tuple(own for own in plain if own in groups)
    if has_order(node, keys):
        ordered, ties = break_ties(node, keys)
        return add_numbering(ordered, name, keys, ties)
    duplicate = steps.names.allocate("duplicate")
    node = add_numbering(node, duplicate, plain, Ties.BY_VALUES)
    direction = string_constant(ASCENDING)
    terms = (term for own in (*plain, duplicate) for term in (reference(own), direction))
    return steps.extend(node, {name: call("create_sort_key", terms)})


def add_numbering(node: Node, name: str, keys: Sequence[str], ties: Ties) -> Node:
    """Add a column that numbers the rows with equal `keys`."""
    tree = template("row_number() OVER ()") | {"partitions": list(map(reference, keys))}
    number = check_expression(tree, Sql(tree_to_sql(tree), {}), is_window=True)
    return add_step(Numbering(tuple(keys), (), {name: number}, ties, only_ranks=False), node)


def _is_plain(stored: pa.DataType) -> bool:
    """Return True for the usual types of keys, which are cheap to shuffle by."""
    checks = types.is_integer, types.is_string, types.is_date, types.is_timestamp, types.is_binary
    return any(check(stored) for check in checks)
