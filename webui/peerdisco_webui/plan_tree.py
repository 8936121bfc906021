"""Lays out a query plan as the rows of a tree, in the order in which the data flows.

Pure: it does no I/O and reads no clock.

The main input of a join continues the current line. Its other input is indented, directly above
the join. A chain of many joins therefore stays narrow.
"""

from collections.abc import Sequence

import msgspec

from peerdisco_common.rest.jobs import PlanStepView


class TreeRow(msgspec.Struct, frozen=True):
    """One row of a query plan's tree, which shows one step.

    Attributes:
        depth: The indentation, which is the number of vertical lines to the left of this row.
        same_as: If the step was drawn before, the number of that row, counted from 1.
        ends_branch: Whether the step's rows flow into the line on its left.
    """

    step: PlanStepView
    depth: int
    same_as: int = 0
    ends_branch: bool = False


def draw_tree(steps: Sequence[PlanStepView]) -> list[TreeRow]:
    """Return a query plan's steps as the rows of a tree.

    Each step is listed below its inputs, and the last step is the root.
    """
    rows: list[TreeRow] = []
    drawn: dict[int, int] = {}
    # An iterative post-order walk: a step is pushed a second time, to be drawn after its inputs.
    pending = [(len(steps) - 1, 0, False, False)] if steps else []
    while pending:
        index, depth, ends_branch, has_inputs_drawn = pending.pop()
        if has_inputs_drawn or index in drawn:
            rows.append(TreeRow(steps[index], depth, drawn.get(index, 0), ends_branch))
            drawn.setdefault(index, len(rows))
            continue
        pending.append((index, depth, ends_branch, True))
        inputs = [child for child in steps[index].inputs if 0 <= child < index]
        pending += ((child, depth + 1, True, False) for child in reversed(inputs[1:]))
        pending += ((child, depth, False, False) for child in inputs[:1])
    return rows
