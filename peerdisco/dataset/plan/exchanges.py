"""Exchanges: the steps that bring rows from one stage to a later one.

Only the planner makes them (`fragments.py`). Stages in between *carry* their rows, and the last of
these partitions them. Next: `execution/sending.py`.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass

from peerdisco.dataset.plan.sql_steps import Keys, Partitioning, Step
from peerdisco.dataset.tables.schemas import lowered


class Sharing(enum.Enum):
    """Which rows of an exchange each of the tasks takes that share a heavy partition."""

    FIRST = "the first task takes all"
    PART = "each task takes a part"
    ALL = "each task takes all"


@dataclass(frozen=True)
class Exchange(Step):
    """A shuffle by keys; without any, rows go to whichever task.

    Attributes:
        name: That of the tables between the stages.
        keys: As `Step.shuffle_keys` returns them.
        drops_nulls: Whether rows with a null key are not needed, since they join nothing.
        arrival: The number of the stage in which it ends.
        keeps_order: Whether rows with equal keys must stay in their order while they are carried.
    """

    name: str
    keys: Keys | None
    drops_nulls: bool = False
    arrival: int = 0
    sharing: Sharing = Sharing.FIRST
    keeps_order: bool = False

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None if self.keys is None else tuple(lowered([key]) for key in self.keys)


@dataclass(frozen=True)
class Result(Exchange):
    """Brings rows to the job's results. It arrives after the last stage."""


@dataclass(frozen=True)
class Ranges(Exchange):
    """A shuffle by ranges of a sort's key. A stage in between cuts them, by samples."""

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None


@dataclass(frozen=True)
class Limits:
    """What becomes of the small side of a join at which size, in bytes; None for never.

    Attributes:
        name: Tells this join's contributions from those of others.
        rows: Up to this size the side is broadcast.
        keys: Else, up to this size of its keys, it thins the large side.
        task: The most that one task contributes; with more, the side counts as too large.
        expects_broadcast: Whether the side is estimated to be within `rows`.
    """

    name: str
    rows: int | None
    keys: int | None
    task: int
    expects_broadcast: bool

    @property
    def rows_name(self) -> str:
        return f"rows-{self.name}"

    @property
    def keys_name(self) -> str:
        return f"keys-{self.name}"


@dataclass(frozen=True, kw_only=True)
class JoinSide(Exchange):
    """A side of a join whose small side is measured first. Unless that is broadcast, a shuffle."""

    limits: Limits

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None


@dataclass(frozen=True, kw_only=True)
class SmallSide(JoinSide):
    """Its tasks contribute their rows, or at least their keys, as far as the limits allow."""


@dataclass(frozen=True, kw_only=True)
class LargeSide(JoinSide):
    """If the small side is broadcast, its tasks *bypass* it: they join at once, and go on.

    Attributes:
        other_keys: Those of the small side.
        measured: The number of the stage after which the size of the small side is known.
    """

    other_keys: Keys
    measured: int = 0
