"""Spreads a join over several tasks if it produces far more rows than it reads.

The number of tasks usually follows the size of the input, so one task would do all the work.

    before: read visits ------------------------> join with visits on day
    after:  read visits -> repartition into 9 --> join with visits on day
"""

import math

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, rewrite_plan, walk
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.rules.estimates import Estimates
from peerdisco.dataset.plan.stateful import find_nodes_before_state

TASK_ROWS = 1_000_000
"""The number of joined rows that each task should produce."""
TASKS_MIN = 4
TASKS_MAX = 64
GROWTH_MIN = 16
"""A join is spread if it is estimated to multiply the rows of its larger side by this factor."""


def spread_growing_joins(root: Node) -> Node:
    """Deal out the rows of one side of each join that multiplies its small inputs."""
    if find_nodes_before_state(root) or any(
        isinstance(node.step, Repartition) for node in walk(root)
    ):
        return root
    estimates = Estimates()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        step = node.step
        if not isinstance(step, Join) or step.how == "full" or step.broadcast is False:
            return node.over(*inputs)
        sides = [estimates.of(child) for child in node.inputs]
        larger = max(side.rows for side in sides)
        rows = estimates.of(node).rows
        if larger > TASK_ROWS or rows < max(TASKS_MIN * TASK_ROWS, GROWTH_MIN * larger):
            return node.over(*inputs)
        # The other side is broadcast, which an outer join permits for only one side.
        is_free = step.how == "inner" and not step.broadcast
        side = int(sides[1].rows > sides[0].rows if is_free else step.how == "right")
        spread = list(inputs)
        tasks = min(TASKS_MAX, math.ceil(rows / TASK_ROWS))
        spread[side] = build_node(Repartition(tasks), inputs[side])
        return node.over(*spread)

    return rewrite_plan(root, rewrite)
