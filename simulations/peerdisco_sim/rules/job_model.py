"""The sequential specification of one job: the model for R7. Pure.

A job is submitted once, ends once, by itself or because it is killed, and may be purged then.
Its own end is not a client's operation. The checker adds it as one that lasts from the submission
until the end is committed and the results are stored.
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
    """The job ended in this phase by itself, without being killed."""

    phase: str


@dataclass(frozen=True, slots=True)
class Kill:
    """Kill the job; one that has ended is unchanged."""


@dataclass(frozen=True, slots=True)
class Purge:
    """Delete the job if it has ended; a client's purge is modelled as `Kill`, then `Purge`."""


@dataclass(frozen=True, slots=True)
class GetStatus:
    """Read the job's state, which may be UNKNOWN."""


class JobModel:
    """A `linearizability.Model` whose states are the constants above."""

    def initial(self) -> Hashable:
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
