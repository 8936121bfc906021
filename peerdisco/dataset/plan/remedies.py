"""Finds out how a user could divide the work of each step among more tasks.

The coordinator knows which step was slow, and words the advice (`details/advice.py`).
"""

from __future__ import annotations

from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.exchanges import Exchange, Ranges
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import Function, RowFunction
from peerdisco.dataset.plan.repartitioning import RoundRobin
from peerdisco.dataset.plan.stages import PhysicalPlan
from peerdisco.spec.messages.stage_messages import Remedy


def find_remedy(node: Operator, plan: PhysicalPlan) -> str:
    """Return a step's `Remedy`, or "" if the step simply runs in the tasks of its input."""
    step = node.step
    read = plan.reads.get(node.name)
    if read and read.source:
        if not read.source.is_files:
            return Remedy.REPARTITION_SOURCE
        return Remedy.MORE_FILES if read.source.stored is None else Remedy.SPLIT_SIZE
    if isinstance(step, Function) and step.method != "map_groups":
        has_limits = isinstance(step, RowFunction) and step.number
        if step.parallel or has_limits:  # More tasks do not raise a call limit.
            return Remedy.NONE
        return Remedy.REPARTITION if step.is_serial else Remedy.PARALLEL
    return ""


def find_remedy_after(node: Operator) -> str:
    """Return the `Remedy` for the steps after an exchange, or "" if it keeps the tasks."""
    step = node.step
    if isinstance(step, Divide):
        return Remedy.NONE
    if isinstance(step, RoundRobin):
        return Remedy.LARGER_REPARTITION
    if not isinstance(step, Exchange) or step.keys is None:
        return ""
    return Remedy.PARTITIONS if step.keys or isinstance(step, Ranges) else Remedy.FEWER_ROWS
