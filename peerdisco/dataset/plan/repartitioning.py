"""`Dataset.repartition`, and the cases in which the user has chosen the number of tasks."""

from __future__ import annotations

from dataclasses import dataclass

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.sql_steps import Keys, Partitioning, Step

TASKS_MAX = 10_000


@dataclass(frozen=True)
class Repartition(Step):
    """A plan step that receives its rows evenly divided among `tasks` tasks."""

    tasks: int

    def __str__(self) -> str:
        return f"repartition into {self.tasks}"

    def shuffle_keys(self, _side: int) -> Keys | None:
        return ()

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None


@dataclass(frozen=True, kw_only=True)
class RoundRobin(Exchange):
    """A shuffle that assigns rows to `tasks` partitions round-robin."""

    tasks: int

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None


def has_chosen_tasks(rows: Node) -> bool:
    """Return True if the user has chosen how these rows are divided among tasks.

    That is the case after `repartition` or `tasks=`, until the next shuffle.
    """
    reached = {rows}
    for node in reversed(walk(rows)):
        if node not in reached:
            continue
        if isinstance(node.step, Repartition) or (node.source and node.source.has_chosen_tasks):
            return True
        sides = enumerate(node.inputs)
        reached.update(child for side, child in sides if node.step.shuffle_keys(side) is None)
    return False
