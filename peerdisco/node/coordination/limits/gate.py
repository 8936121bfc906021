"""The call limiter, which divides a function's `concurrency`, `rate` and `max_calls` among tasks.

Each task receives a *share*, its quota of concurrent calls, by max-min fairness. For example, with
`concurrency=10`, three tasks that could run 2, 20 and 20 calls receive the shares 2, 4 and 4. A
task's share grows only after the other tasks have reported that they no longer use that capacity.

Each call also needs a *permit*, which counts towards `max_calls`. Under a rate limit, every permit
has its own start time. With `rate="10/s"`, two tasks that ask at time 0 might receive:

    task A    permits=2, first_s=0.0, interval_s=0.1    calls start at 0.0 and 0.1
    task B    permits=2, first_s=0.2, interval_s=0.1    calls start at 0.2 and 0.3

Permits expire quickly, so a disconnected task stops by itself, and nothing has to be revoked. After
a failover, the new coordinator grants nothing until all its predecessor's permits have expired.

This module is pure.
"""

import math
from collections import deque
from collections.abc import Container

import msgspec

from peerdisco.node.coordination.limits.health import Health
from peerdisco.node.coordination.limits.throttle import Throttle
from peerdisco.spec.calls.call_limits import (
    HORIZON_S,
    LEASE_S,
    CallCounts,
    CallGrant,
    CallLimits,
    CallRequest,
)

CONFIRMED_S = 0.5
"""A coordinator grants permits only if it confirmed its leadership within this many seconds."""
TAKEOVER_S = CONFIRMED_S + LEASE_S
RATE_SAMPLES = 10
"""The number of samples over which the displayed call rates are averaged."""


class Account(msgspec.Struct):
    """The share of a function's concurrency limit and call budget that one task holds.

    Attributes:
        slots: The most calls that the task may be running at once.
        charge: The most calls that the task may have started before it next asks for permission.
        demand: How many calls the task could run at once if there were no limits.
    """

    request: CallRequest
    heard_at: float
    slots: int
    charge: int
    demand: int = 0

    @property
    def has_permits(self) -> bool:
        return self.charge > self.request.tally.made


class Gate:
    """Enforces one function's concurrency, rate and call budget across all tasks of a job.

    `counted` contains the totals from the job's log, from which a new coordinator continues.

    Attributes:
        spent: The number of calls that have been made, or may have been.
        accounts: The allocation of each task, keyed by attempt number.
    """

    def __init__(
        self, limits: CallLimits, counted: CallCounts, now: float, *, is_successor: bool
    ) -> None:
        self.limits = limits
        self.tally = counted.tally
        self.spent = max(counted.spent, limits.spent)
        self.accounts: dict[int, Account] = {}
        self.throttle = Throttle(limits.rate or math.inf, now, limits.batch_size or 1)
        self.health = Health()
        self.opens_at = now + TAKEOVER_S if is_successor else now
        self._next_at = self.opens_at + self._interval_s if is_successor else self.opens_at
        """The earliest start time under the rate limit that has not been granted to a task."""
        self._samples = deque([(now, self.tally)], RATE_SAMPLES)

    def is_outdated(self, attempt: int, request: CallRequest) -> bool:
        """Return True if a newer request from the same task attempt has already arrived."""
        return attempt in self.accounts and request.number < self.accounts[attempt].request.number

    def grant(self, attempt: int, request: CallRequest, ready: int, now: float) -> CallGrant:
        """Decide how many calls a task may start, and how many it may run at once.

        `ready` is the number of calls that the task has waiting. Call this only if `is_outdated`
        returns False for the request.
        """
        ready = math.ceil(ready / (self.limits.batch_size or 1))
        account = self._update_account(attempt, request, now)
        account.demand = request.in_flight + ready
        is_paused = now < max(self.opens_at, self.throttle.paused_until) or self.has_failed
        share = self._fair_share(attempt) if now >= self.opens_at else 0
        first_at = max(self._next_at, now)
        permits = 0 if is_paused else self._count_permits(request, ready, share, first_at - now)
        if permits:
            self._next_at = first_at + permits * self._interval_s
        account.slots = max(account.slots, share)
        self._charge(account, max(account.charge, request.tally.made + request.permits + permits))
        is_spent = not self._calls_left and not any(
            other.has_permits for other in self.accounts.values()
        )
        return CallGrant(
            share=share,
            permits=permits,
            first_s=first_at - now,
            interval_s=self._interval_s,
            is_paused=is_paused,
            is_spent=is_spent,
            host_pauses=self.health.host_pauses.remaining(now),
            success_age_s=self.health.success_age_s(now),
            suspects=self.health.count_suspects() if request.suspects else 0,
            has_values=bool(self.tally.returned or self.tally.remembered),
            is_busy=not is_spent and any(other.demand for other in self.accounts.values()),
        )

    @property
    def has_failed(self) -> bool:
        """Whether the number of failed calls has reached `max_failures`.

        The job then ends in the same way as when it reaches `max_calls`.
        """
        return 0 < self.limits.max_failures <= self.tally.failed

    def _update_account(self, attempt: int, request: CallRequest, now: float) -> Account:
        """Update a task's allocation from its request, releasing what the task has not used."""
        slots = max(request.share, request.in_flight)
        charge = request.tally.made + request.permits
        # Any permits of an unknown task were already counted by a previous coordinator.
        account = self.accounts.setdefault(attempt, Account(request, now, slots, charge))
        account.heard_at = now
        delta = request.tally.plus(account.request.tally, -1)
        self.tally = self.tally.plus(delta)
        self.throttle.note(delta, request.pause_s, now, is_binding=self._next_at > now)
        self.health.note(attempt, request, now, has_succeeded=delta.returned > 0)
        # For a repeated request, release nothing: the task may receive either response.
        if request.number > account.request.number:
            account.request = request
            account.slots = slots
            self._charge(account, charge)
        return account

    def _charge(self, account: Account, charge: int) -> None:
        self.spent += charge - account.charge
        account.charge = charge

    def _fair_share(self, attempt: int) -> int:
        """Return how many concurrent calls a task may run, using max-min fairness.

        The share is capped at the concurrency that other tasks leave unused.
        """
        left = self.limits.concurrency
        if not left:
            return 1
        free = left - sum(account.slots for key, account in self.accounts.items() if key != attempt)
        # The remainder of the division goes to the oldest tasks.
        order = sorted((min(account.demand, left), -key) for key, account in self.accounts.items())
        fair = {}
        for index, (demand, key) in enumerate(order):
            fair[-key] = min(demand, left // (len(order) - index))
            left -= fair[-key]
        return max(0, min(fair[attempt], free))

    def _count_permits(self, request: CallRequest, ready: int, share: int, first_s: float) -> int:
        """Return how many more calls a task is permitted to start.

        `first_s` is the number of seconds until the first of these calls can start.
        """
        wanted: float = min(ready - request.permits, self._calls_left) if share else 0
        interval_s = self._interval_s
        # A permit that is not used soon may be wasted, so grant only as many as the task can use
        # within HORIZON_S.
        if interval_s or self.limits.max_calls:
            rounds = HORIZON_S // request.call_s if request.call_s else 0
            wanted = min(wanted, share * (1 + rounds) - request.in_flight - request.permits)
        if interval_s:
            asking = sum(
                account.demand > account.request.in_flight for account in self.accounts.values()
            )
            within_s = min(HORIZON_S - first_s, HORIZON_S / max(1, asking))
            wanted = min(wanted, math.ceil(within_s / interval_s))
        return max(0, int(wanted))

    @property
    def _interval_s(self) -> float:
        return 1 / min(self.limits.rate or math.inf, self.throttle.rate)

    @property
    def _calls_left(self) -> float:
        if self.has_failed:
            return 0
        return max(0, self.limits.max_calls - self.spent) if self.limits.max_calls else math.inf

    def close_ended(self, running: Container[int], now: float) -> list[int]:
        """Remove and return the task attempts that can no longer start calls.

        The calls that they were allowed to start still count against the budget, because those
        calls may have been made.
        """
        ended = [
            attempt
            for attempt, account in self.accounts.items()
            if attempt not in running
            and (account.request.is_last or now >= account.heard_at + LEASE_S)
        ]
        for attempt in ended:
            del self.accounts[attempt]
        return ended

    def sample(self, now: float) -> None:
        """Record the current totals, from which the displayed call rates are computed."""
        self._samples.append((now, self.tally))

    def counts(self, spent: int, now: float) -> CallCounts:
        """Return the call statistics to display in the job's status."""
        then, before = self._samples[0]
        delta = self.tally.plus(before, -1)
        seconds = max(now - then, 1.0)
        return CallCounts(
            step=self.limits.step,
            tally=self.tally,
            spent=spent,
            in_flight=sum(account.request.in_flight for account in self.accounts.values()),
            rate=delta.made / seconds,
            finishing=delta.finished / seconds,
            slowed_to=self.throttle.rate if self.throttle.rate < math.inf else 0.0,
            server_message=self.health.server_message,
            paused_s=max(0.0, self.throttle.paused_until - now),
            has_paused_hosts=bool(self.health.host_pauses),
        )
