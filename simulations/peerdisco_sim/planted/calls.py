"""Planted bugs in rate limits, call caps and memoization."""

import math
from typing import Any

from msgspec.structs import replace

from peerdisco.messages import WIRE
from peerdisco.node.coordination.limits.gate import Gate
from peerdisco.spec.calls.call_limits import CallCounts, CallGrant, CallLimits, CallRequest, Result
from peerdisco.worker.calls import core
from peerdisco.worker.calls.core import DispatcherCore, State
from peerdisco_sim.planted.bug import NO_FAULTS, bug, focus_schedule, put, replaces
from peerdisco_sim.run.schedule import Fault, Schedule

DURATION_S = 20
KILL_EVERY_S = 4


def _dying_coordinators(seed: int, cap_chance: float = 0.0) -> Schedule:
    faults = [
        Fault(float(at), "kill", "coordinator", {"back_s": 1.0})
        for at in range(KILL_EVERY_S - 1, DURATION_S, KILL_EVERY_S)
    ]
    return focus_schedule(
        seed,
        work={"limited": {"users": 4, "pause_s": 0.1, "cap_chance": cap_chance}},
        kinds=NO_FAULTS,
        faults=faults,
        knobs={"coordination.wire": WIRE, "execution.slots": 4},
        nodes=3,
        duration_s=DURATION_S,
    )


@bug("J17", schedule=_dying_coordinators)
def moments_given_twice() -> None:
    """Plant a bug that makes a coordinator grant the same rate limit capacity more than once."""
    original = Gate.grant

    @replaces(Gate, "grant")
    def grant(self: Gate, attempt: int, request: CallRequest, ready: int, now: float) -> CallGrant:
        self._next_at = now
        return original(self, attempt, request, ready, now)


@bug("J18 cap exceeded", schedule=lambda seed: _dying_coordinators(seed, 1.0))
def spent_calls_forgotten() -> None:
    """Plant a bug that makes a new coordinator count only reported calls, not all granted calls."""
    original = Gate.__init__

    @replaces(Gate, "__init__")
    def init(self: Gate, limits: CallLimits, counted: CallCounts, *args: Any, **more: Any) -> None:
        reported = replace(counted, spent=limits.spent + counted.tally.made)
        original(self, limits, reported, *args, **more)


@bug("J19", schedule=_dying_coordinators)
def results_stored_at_the_end() -> None:
    """Plant a bug that makes a task store its memoized results only after its last call."""
    original = DispatcherCore._results_to_store

    @replaces(DispatcherCore, "_results_to_store")
    def results_to_store(self: DispatcherCore, now: float) -> tuple[Result, ...]:
        return original(self, now) if self.state is State.STORING else ()

    put(core, "UNSTORED_S_MAX", math.inf)
