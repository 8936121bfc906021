"""Finds *chains*, which are sequences of consecutive row functions in a task.

The calls of a chain move to other worker slots together.

Each function receives the operators that run in the task, and how many operators read each of them.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence

from peerdisco.dataset.plan.nodes import walk
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import Limit, RowFunction, Tabulate


def count_chains(running: Collection[Operator], readers: Mapping[Operator, int]) -> int:
    """Return an upper bound for the number of chains in a task.

    A function with call limits is a chain of its own.
    """
    functions = {node: node.step for node in running if isinstance(node.step, RowFunction)}
    plain = {node for node, step in functions.items() if not step.number}
    followers = (node for node in plain if node.gives_rows and node.inputs[0] in plain)
    return len(functions) - sum(readers[node.inputs[0]] == 1 for node in followers)


def count_wanted_rows(
    chain: Sequence[Operator], running: Collection[Operator], readers: Mapping[Operator, int]
) -> float:
    """Return how many rows a chain of functions can process without doing needless work.

    That is infinity if no `limit` follows, and 0 if any row might be the last that it needs.
    """
    node = chain[-1]
    if not any(isinstance(other.step, Limit) and node in walk(other) for other in running):
        return math.inf
    if any(isinstance(one.step, RowFunction) and one.step.method == "flat_map" for one in chain):
        return 0
    while readers[node] == 1:
        reader = next((other for other in running if node in other.inputs), None)
        if reader is None:
            break
        node = reader
        if isinstance(node.step, Limit):
            return node.step.offset + node.step.count
        if not isinstance(node.step, Tabulate):
            break
    return 0
