"""The correctness rules for rate limits, `max_calls` and memoization.

They are checked from the viewpoint of the server that a job calls. Pure: it does no I/O and reads
no clock.

    J17  in any T seconds a job begins at most `rate * (T + 1) + 1` calls
    J18  a job makes at most `max_calls`, and is stopped only when these are made or lost
    J19  with `remember`, what has returned a value is asked again only if it was not stored when
         something was lost; and it is stored within two seconds, or its task begins no more calls
    J20  at most `concurrency` calls are in flight, beside those of tasks that are out of reach

`workloads/provider.py` feeds them.
"""

import math
from bisect import bisect_right
from collections.abc import Callable
from dataclasses import dataclass, field

from peerdisco.spec.calls.call_limits import LEASE_S, CallLimits

BURST_S, UNSTORED_S = 1.0, 2.0
"""The documented limits: the seconds of burst above the rate, and of results not yet stored."""
DRIFT = 1.001
"""An upper bound on the factor by which a node's clock runs faster or slower than the world's."""


@dataclass(slots=True, eq=False)
class Job:
    """The limits and the calls of one job.

    Attributes:
        has_lost: Whether it has lost an attempt or a coordinator, or was ended amid its work.
        burst: How many calls it is ahead of its rate, at `burst_at`.
        most_in_flight: With the calls of tasks that were out of reach.
    """

    name: str
    limits: CallLimits
    has_lost: bool = False
    made: int = 0
    burst: float = 0.0
    burst_at: float = 0.0
    in_flight: dict[Call, None] = field(default_factory=dict)
    most_in_flight: int = 0

    @property
    def is_spent(self) -> bool:
        """Whether the job may have used up its `max_calls`.

        Calls that may have been lost in a failure count as used.
        """
        most = self.limits.max_calls
        return bool(most) and (self.has_lost or self.limits.spent + self.made >= most)


@dataclass(slots=True, eq=False)
class Attempt:
    """One attempt of a task that makes calls.

    Attributes:
        heard_at: When it made the last request that was granted.
        back_at: When it got a grant after it had been out of reach.
        stored: Pairs of times, both growing: the results from before the first had to be stored
            at the second.
    """

    job: Job
    node: str
    heard_at: float
    back_at: float = -math.inf
    stored: list[tuple[float, float]] = field(default_factory=list)

    def granted(self, asked_at: float, now: float, *, is_last: bool) -> None:
        if self.is_out_of_reach(now):
            self.back_at = now
        self.heard_at = asked_at
        self.has_stored(now if is_last else asked_at - UNSTORED_S * DRIFT, now)

    def is_out_of_reach(self, now: float) -> bool:
        return now > self.heard_at + LEASE_S / DRIFT

    def has_stored(self, until: float, now: float) -> None:
        if not self.stored or until > self.stored[-1][0]:
            self.stored.append((until, now))

    def stored_at(self, ended: float) -> float:
        """Return the time by which a call's result must have been stored.

        `ended` is the time at which the call ended. The result is infinity if there is no such
        deadline.
        """
        place = bisect_right(self.stored, (ended, -math.inf))
        return self.stored[place][1] if place < len(self.stored) else math.inf


@dataclass(slots=True, eq=False)
class Call:
    """One call of the user's function, with its start and end times."""

    attempt: Attempt
    argument: str
    began: float
    ended: float = math.inf
    has_value: bool = False


class CallRules:
    """Checks that the calls of all jobs obey their limits.

    For each violation, `fail` is called with the rule, the details and the node.

    Jobs that run at the same time must not have arguments in common.
    """

    def __init__(self, fail: Callable[[str, str, str], None]) -> None:
        self._fail = fail
        self._remembered: dict[tuple[str, str], list[Call]] = {}

    def began(self, attempt: Attempt, argument: str, now: float) -> Call:
        """Record a new call, and check the job's rate limit, call cap and concurrency limit."""
        job, limits, call = attempt.job, attempt.job.limits, Call(attempt, argument, now)
        job.made += 1
        job.in_flight[call] = None
        job.most_in_flight = max(job.most_in_flight, len(job.in_flight))
        job.burst = max(0.0, job.burst - (now - job.burst_at) * limits.rate * DRIFT) + 1
        job.burst_at = now
        attempt.has_stored(now - UNSTORED_S * DRIFT, now)
        if limits.remember:
            self._remembered.setdefault((limits.remember, argument), []).append(call)
        if limits.rate and job.burst > limits.rate * BURST_S + 1:
            self._wrong("J17 rate exceeded", call, f"{job.burst:.1f} ahead of {limits.rate}/s")
        if limits.max_calls and limits.spent + job.made > limits.max_calls:
            self._wrong("J18 cap exceeded", call, f"{limits.spent} + {job.made} calls")
        if 0 < limits.concurrency < len(job.in_flight):
            known = [other for other in job.in_flight if _is_known(other, now)]
            if len(known) > limits.concurrency:
                self._wrong("J20 too many at once", call, f"{len(known)} of {limits.concurrency}")
        return call

    def ended(self, call: Call, now: float, *, has_value: bool) -> None:
        call.ended = now
        call.has_value = has_value
        call.attempt.job.in_flight.pop(call, None)

    def job_ended(self, job: Job, *, is_capped: bool) -> None:
        """Check a finished job's calls against its `max_calls` and concurrency limits.

        Call this only once `job.has_lost` is known.
        """
        limits = job.limits
        if is_capped and not job.is_spent:
            detail = f"{job.name}: after {limits.spent} + {job.made} of {limits.max_calls} calls"
            self._fail("J18 stopped below the cap", detail, "")
        if 0 < limits.concurrency < job.most_in_flight and not job.has_lost:
            detail = f"{job.name}: {job.most_in_flight} of {limits.concurrency}"
            self._fail("J20 too many at once", detail, "")

    def check_bill(self, job: Job) -> int:
        """Check that a finished job has not needlessly repeated any memoized call.

        Return the number of repeats.
        """
        repeats = 0
        for calls in self._remembered.values():
            for number, call in enumerate(calls):
                if call.attempt.job is not job:
                    continue
                paid = [earlier for earlier in calls[:number] if earlier.has_value]
                for first in paid:
                    # A claim from before the result was stored is good for one more lease.
                    due = first.attempt.stored_at(first.ended) + LEASE_S * DRIFT
                    if call.began > due or not first.attempt.job.has_lost:
                        detail = (
                            f"{call.argument} at {call.began:.3f}, which {first.attempt.job.name} "
                            f"got on {first.attempt.node} at {first.ended:.3f}"
                        )
                        self._wrong("J19 paid twice", call, detail)
                    repeats += 1
        return repeats

    def _wrong(self, rule: str, call: Call, detail: str) -> None:
        self._fail(rule, f"{call.attempt.job.name}: {detail}", call.attempt.node)


def _is_known(call: Call, now: float) -> bool:
    """Return True if all of a job's coordinators must have known that a call was running.

    This concerns every coordinator since the call began.
    """
    return call.began >= call.attempt.back_at and not call.attempt.is_out_of_reach(now)
