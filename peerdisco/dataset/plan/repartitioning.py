"""The step and the exchange of `Dataset.repartition`."""

from dataclasses import dataclass

from peerdisco.dataset.plan.exchanges import Exchange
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


@dataclass(frozen=True, kw_only=True)
class RoundRobin(Exchange):
    """A shuffle that assigns rows to `tasks` partitions round-robin."""

    tasks: int

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None
