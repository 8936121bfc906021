"""The valid responses about one job, one operation after the other: the model for R7. Pure.

A job is submitted once, ends once, by itself or because it is killed, and may be purged then.
Its end by itself is no client's operation; the checker adds it, from when the job was
submitted to when its end was committed and its results were stored.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass

from peerdisco_sim.rules.linearizability import Operation

ABSENT, ACTIVE, READY, DEAD, PURGED = "absent", "active", "ready", "dead", "purged"
UNKNOWN = "unknown"
"""The response for a job that does not exist."""


@dataclass(frozen=True, slots=True)
class Submit:
    """Submit the job; repeating it changes nothing."""


@dataclass(frozen=True, slots=True)
class Finish:
    """The job ended like this by itself, without having been killed."""

    phase: str


@dataclass(frozen=True, slots=True)
class Kill:
    """End it; one that has ended stays as it is."""


@dataclass(frozen=True, slots=True)
class Purge:
    """Delete it, after its end: purging a job kills it first."""


@dataclass(frozen=True, slots=True)
class GetStatus:
    """Read its state, which may be UNKNOWN."""


class JobModel:
    """See linearizability.Model. States are the words above."""

    def initial(self) -> Hashable:
        """It does not exist yet."""
        return ABSENT

    def step(self, state: Hashable, operation: Operation) -> Hashable | None:
        match operation.action:
            case Submit():
                return ACTIVE if state == ABSENT else state
            case Finish(phase):
                return phase if state == ACTIVE else None
            case Kill():
                return DEAD if state == ACTIVE else state
            case Purge():
                return PURGED if state in (READY, DEAD) else state
            case GetStatus():
                reported = UNKNOWN if state in (ABSENT, PURGED) else state
                return state if reported == operation.result else None
        raise AssertionError(f"a job cannot {operation.action}")
