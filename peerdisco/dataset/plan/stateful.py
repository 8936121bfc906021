"""Finds the parts of a plan that must stay as they are, because a function may keep state.

A Python function can remember earlier rows of its task, so its results may depend on which rows
share a task. Each function here protects that division from one kind of optimization.
"""

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Function, Limit
from peerdisco.dataset.plan.sql_steps import Aggregate, Group, Sort, Step


def may_keep_state(step: Step) -> bool:
    """Return True for a Python function, unless `parallel=True` declares its calls independent."""
    return isinstance(step, Function) and not step.parallel


def find_nodes_before_state(root: Node) -> set[Node]:
    """Return the nodes that may run before or beside a function that may keep state.

    The planner must add no stage there. Even a new stage in a neighbouring branch could change
    which rows the function receives in each task.
    """
    upstream: dict[Node, set[Node]] = {}
    for node in walk(root):
        upstream[node] = set().union(*(upstream[child] for child in node.inputs))
        if may_keep_state(node.step):
            upstream[node].add(node)
    return {node for node, functions in upstream.items() if functions != upstream[root]}


def find_fixed_nodes(root: Node) -> set[Node]:
    """Return the nodes whose partitions must not be divided, even if a key is frequent."""
    fixed = set()
    for node in reversed(walk(root)):
        step = node.step
        if may_keep_state(step):
            fixed.add(node)
        if node in fixed and (isinstance(step, Join) or not step.shuffle_keys(0)):
            fixed.update(node.inputs)
    return fixed


def find_unsplittable_nodes(root: Node) -> set[Node]:
    """Return the nodes whose text files must not be read in byte ranges.

    That includes the nodes before most shuffles: each range sends its own partial aggregates, and
    more bytes lead to more tasks. It excludes the nodes before a step that has only one task, and
    before `map_groups`, whose tasks already vary with the cluster's size.
    """
    found = set()
    for node in reversed(walk(root)):
        step = node.step
        if may_keep_state(step):
            found.add(node)
        has_one_task = isinstance(step, Aggregate | Sort | Limit) and step.shuffle_keys(0) == ()
        if node in found and not (has_one_task or isinstance(step, Group)):
            found.update(node.inputs)
    return found


def find_uncombinable_nodes(root: Node) -> set[Node]:
    """Return the nodes whose small files must not be combined into one task.

    This also applies before a parallel function, whose files `parallel.py` groups instead.
    """
    return set(walk(*(node for node in walk(root) if isinstance(node.step, Function))))
