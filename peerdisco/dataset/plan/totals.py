"""Windows over all rows, such as `sum(x) over ()`, computed without a shuffle.

Each task passes its rows on, and publishes its partial aggregates. Each task of the next stage
merges those aggregates, and appends the totals to its rows, which so keep their order.
`execution/window_totals.py` does both. A task that runs several stages has all rows, and runs the
window.

Job packs name this module, which keeps them off nodes that cannot run its steps.
"""

from dataclasses import dataclass, replace

import pyarrow as pa

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Node, rewrite_plan
from peerdisco.dataset.plan.python_steps import Settle
from peerdisco.dataset.plan.sql_steps import Aggregate, Keys, Window
from peerdisco.dataset.plan.stateful import find_nodes_before_state
from peerdisco.dataset.sql import expressions
from peerdisco.dataset.tables.schemas import find_field

_WHOLE_FRAME = " OVER ()"


@dataclass(frozen=True, kw_only=True)
class TotalsWindow(Window):
    """A window step whose results are those of `aggregate` in every row."""

    aggregate: Aggregate

    def __str__(self) -> str:
        return super().__str__().partition(", without partitions")[0] + ", from broadcast totals"

    def shuffle_keys(self, _side: int) -> Keys | None:
        return None


@dataclass(frozen=True, kw_only=True)
class Totals(Exchange):
    """An exchange whose senders also publish the partial results of `aggregate`."""

    aggregate: Aggregate


def broadcast_totals(root: Node) -> Node:
    """Compute the aggregates of a window over all rows without sending all rows to one task.

    before: read -> one task: window sum(x) over ()
    after:  read, and publish sum(x) of each task -> append the total
    """
    fixed = find_nodes_before_state(root)

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        step = node.step
        if type(step) is not Window or node in fixed:
            return node.over(*inputs)
        aggregate = _as_aggregate(step, node.schema)
        if aggregate is None:
            return node.over(*inputs)
        if inputs[0].is_inferring:
            inputs = (Node(Settle(), inputs),)
        return replace(node, step=TotalsWindow(**vars(step), aggregate=aggregate), inputs=inputs)

    return rewrite_plan(root, rewrite)


def _as_aggregate(step: Window, schema: pa.Schema | None) -> Aggregate | None:
    results = {}
    for name, call in step.results.items():
        function = call.text.partition("(")[0].lower()
        is_total = function in expressions.DIVISIBLE and call.text.endswith(_WHOLE_FRAME)
        if not is_total or call.is_random:
            return None
        # An average of timestamps has no partial results.
        is_number = schema is not None and find_field(schema, name).type == pa.float64()
        if function in ("avg", "mean") and not is_number:
            return None
        total = expressions.expression(call.text.removesuffix(_WHOLE_FRAME), aggregates=True)
        results[name] = replace(total, shown=call.shown)
    division = expressions.split_aggregates(tuple(results.values()))
    return None if division is None else Aggregate((), results, division)
