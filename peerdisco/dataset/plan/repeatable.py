"""Deterministic ordering within groups, for queries whose results are then sampled.

`first(x)`, `string_agg(x)` and the function of `map_groups` see the rows of a group in any order.
If a sample then identifies rows by their values, a row could be in two parts of a split. Sorting
the groups takes time, so only these queries do it.
"""

from dataclasses import dataclass, replace
from weakref import WeakKeyDictionary

import pyarrow as pa

from peerdisco.dataset.plan.nodes import Node, rewrite_plan
from peerdisco.dataset.plan.order import has_order
from peerdisco.dataset.plan.sql_steps import FIRST, Aggregate, Group, Step, Ties
from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import VarianceDivision, split_aggregates
from peerdisco.dataset.tables.schemas import lowercase_names

_REWRITTEN: WeakKeyDictionary[Node, Node] = WeakKeyDictionary()
"""A cache of rewritten nodes, so that the datasets from one `split` share their plan nodes.

A query that uses several of those datasets then calls each function only once per row.
"""


@dataclass(frozen=True)
class OrderedAggregate(Aggregate):
    """An aggregation that sorts its input by value, to make order-dependent results repeatable."""

    def statement(self, engine: Engine, *schemas: pa.Schema) -> str:
        statement = super().statement(engine, *schemas)
        used = lowercase_names(self.reads(0))
        names = sorted(name for name in schemas[0].names if name.lower() in used)
        if not names:
            return statement
        return statement.replace(FIRST, f"(FROM {FIRST} ORDER BY {', '.join(map(quoted, names))})")


@dataclass(frozen=True)
class OrderedGroup(Group):
    """A grouping step that puts the rows within each group into a deterministic order."""

    ties: Ties

    def list_ties(self, schema: pa.Schema) -> list[str]:
        if self.ties is Ties.BY_VALUES:
            return [quoted(name) for name in sorted(schema.names)]
        return super().list_ties(schema)


def make_repeatable(root: Node) -> Node:
    """Rewrite a plan so that order-dependent steps see each group in a deterministic order."""

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        step = _ordered_step(node)
        if step is node.step and inputs == node.inputs:
            return node
        return _REWRITTEN.setdefault(node, replace(node, step=step, inputs=inputs))

    return rewrite_plan(root, rewrite)


def _depends_on_order(step: Aggregate) -> bool:
    division = split_aggregates(tuple(step.expressions))
    # The last digits of a variance depend on the order, even for integers.
    return division is None or isinstance(division, VarianceDivision)


def _ordered_step(node: Node) -> Step:
    step = node.step
    if type(step) is Group:
        is_ordered = has_order(node.inputs[0], step.keys)
        return OrderedGroup(step.keys, Ties.BY_PLACE if is_ordered else Ties.BY_VALUES)
    if type(step) is Aggregate and _depends_on_order(step):
        if has_order(node.inputs[0], step.keys):
            return step
        return OrderedAggregate(step.keys, step.results, None)
    return step
