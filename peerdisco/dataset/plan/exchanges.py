"""Exchanges: the plan steps that move rows from one stage to a later stage.

`fragments.py` inserts exchanges, and `execution/sending.py` executes them. If an exchange spans
several stages, the stages in between forward (*carry*) its rows, and the last of them partitions
the rows.
"""

import enum
from dataclasses import dataclass

from peerdisco.dataset.plan.sql_steps import Keys, Partitioning, Step
from peerdisco.dataset.tables.schemas import lowercase_names


class Sharing(enum.Enum):
    """How an exchange's rows are distributed when several tasks split a skewed partition."""

    FIRST = "the first task takes all"
    PART = "each task takes a part"
    ALL = "each task takes all"


@dataclass(frozen=True)
class Exchange(Step):
    """A plan step that moves rows to a later stage, usually by hash partitioning.

    Attributes:
        name: The name that identifies this exchange's tables between stages.
        keys: The columns to partition by. An empty tuple sends all rows to one task, and None lets
            any task receive any row.
        drops_nulls: Whether to drop rows with a null key, because they cannot match in a join.
        arrival: The number of the receiving stage.
        sharing: How the rows of a skewed partition are distributed among tasks.
        keeps_order: Whether rows with equal keys must stay in order.
    """

    name: str
    keys: Keys | None
    drops_nulls: bool = False
    arrival: int = 0
    sharing: Sharing = Sharing.FIRST
    keeps_order: bool = False

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None if self.keys is None else tuple(lowercase_names([key]) for key in self.keys)


@dataclass(frozen=True)
class Result(Exchange):
    """The final exchange of a plan, which sends rows to the job's results."""


@dataclass(frozen=True)
class Ranges(Exchange):
    """A range-partitioning shuffle for a sort, with boundaries chosen from sampled keys."""

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None


@dataclass(frozen=True)
class Limits:
    """The size thresholds, in bytes, that select a join's strategy at run time.

    Attributes:
        name: Identifies the join within its job.
        rows: The small side is broadcast up to this size. None disables the broadcast.
        keys: A runtime join filter is built if the small side's keys do not exceed this size. None
            disables the filter.
        task: If one task produces more than this, the whole side counts as too large.
        expects_broadcast: Whether the small side is expected to be broadcast.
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
    """An input of a join that chooses between a broadcast and a shuffle at run time."""

    limits: Limits

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None


@dataclass(frozen=True, kw_only=True)
class SmallSide(JoinSide):
    """The smaller input of a join, whose rows or keys are broadcast if they are small enough."""


@dataclass(frozen=True, kw_only=True)
class LargeSide(JoinSide):
    """The larger input of a join, which is shuffled only if the small side is not broadcast.

    After a broadcast, tasks *bypass* this exchange and join their rows locally.

    Attributes:
        other_keys: The join keys of the small side.
        measured: The number of the stage after which the size of the small side is known.
    """

    other_keys: Keys
    measured: int = 0
