"""The sequential model of one job, for the linearizability check.

See rule R7 in `simulations/RULES.md`. Pure: it does no I/O and reads no clock.

A job is submitted once. It ends once, by itself or because it is killed, and may then be purged.
Ending by itself is not a client's operation, so the checker adds an operation for it. That
operation lasts from the submission until the end is committed and the results are stored.
"""

from collections.abc import Hashable
from dataclasses import dataclass

from peerdisco_sim.rules.linearizability import Operation

ABSENT = "absent"
ACTIVE = "active"
READY = "ready"
DEAD = "dead"
PURGED = "purged"
UNKNOWN = "unknown"
"""The response for a job that does not exist."""


@dataclass(frozen=True, slots=True)
class Submit:
    """The operation that submits the job. Repeating it changes nothing."""


@dataclass(frozen=True, slots=True)
class Finish:
    """The operation by which the job ends in `phase` by itself, without being killed."""

    phase: str


@dataclass(frozen=True, slots=True)
class Kill:
    """The operation that kills the job. It does not change a job that has already ended."""


@dataclass(frozen=True, slots=True)
class Purge:
    """The operation that deletes a finished job.

    A client's purge is a `Kill` and then a `Purge`.
    """


@dataclass(frozen=True, slots=True)
class GetStatus:
    """The operation that reads the job's state, which may be `UNKNOWN`."""


class JobModel:
    """A `linearizability.Model` of a job that is absent, active, ready, dead or purged."""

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
