"""`Gate`: divides one function's concurrency, rate and number of calls among tasks. Pure.

Concurrency is divided into *shares*, by max-min fairness. A call also needs a *permit*. Under a
rate each permit has its own moment, and expires soon after. So a task that is cut off stops by
itself, and nothing has to be taken back from it. A new coordinator grants nothing until all grants
of its predecessor have expired.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Container
from dataclasses import dataclass

from peerdisco.coordination.limits.health import Health
from peerdisco.coordination.limits.throttle import Throttle
from peerdisco.spec.call_limits import (
    HORIZON_S,
    LEASE_S,
    CallCounts,
    CallGrant,
    CallLimits,
    CallRequest,
)

CONFIRMED_S = 0.5
"""A coordinator grants only if it has known this recently that it has no successor."""
TAKEOVER_S = CONFIRMED_S + LEASE_S
RATE_SAMPLES = 10
"""The shown rates are means over this many calls of `counts`."""


@dataclass(slots=True)
class Account:
    """What one task has of the limits.

    Attributes:
        slots: The most calls that it may have in flight, whether or not it has got its grant.
        charge: The most calls that it may have begun before its next request.
        demand: How many calls it would like to have in flight.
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
    """The limits of one function, from what the log has `counted` so far.

    Attributes:
        spent: The calls that were made, or may have been.
        accounts: By attempt.
    """

    def __init__(
        self, limits: CallLimits, counted: CallCounts, now: float, *, is_successor: bool
    ) -> None:
        self.limits = limits
        self.tally, self.spent = counted.tally, max(counted.spent, limits.spent)
        self.accounts: dict[int, Account] = {}
        self.throttle = Throttle(limits.rate or math.inf, now, limits.batch_size or 1)
        self.health = Health()
        self.opens_at = now + TAKEOVER_S * is_successor
        self._next_at = self.opens_at + self._interval_s * is_successor
        """The next moment of the rate that no task has."""
        self._samples = deque([(now, self.tally)], RATE_SAMPLES)

    def is_outdated(self, attempt: int, request: CallRequest) -> bool:
        """Whether a later request of the task has arrived first."""
        return attempt in self.accounts and request.number < self.accounts[attempt].request.number

    def grant(self, attempt: int, request: CallRequest, ready: int, now: float) -> CallGrant:
        """Respond to a request that is not outdated, of a task that has `ready` items."""
        ready = math.ceil(ready / (self.limits.batch_size or 1))
        account = self._account(attempt, request, now)
        account.demand = request.in_flight + ready
        is_paused = now < max(self.opens_at, self.throttle.paused_until) or self.has_failed
        share = self._share(attempt) if now >= self.opens_at else 0
        first_at = max(self._next_at, now)
        permits = 0 if is_paused else self._permits(request, ready, share, first_at - now)
        self._next_at = first_at + permits * self._interval_s if permits else self._next_at
        account.slots = max(account.slots, share)
        self._charge(account, max(account.charge, request.tally.made + request.permits + permits))
        is_spent = not self._left and not any(one.has_permits for one in self.accounts.values())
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
        """Whether `max_failures` is reached. The job then ends as it does at `max_calls`."""
        return 0 < self.limits.max_failures <= self.tally.failed

    def _account(self, attempt: int, request: CallRequest, now: float) -> Account:
        """Bring a task's account up to date; what it has not used is free again."""
        slots = max(request.share, request.in_flight)
        charge = request.tally.made + request.permits
        # An unknown task has only what an earlier coordinator has counted as spent.
        account = self.accounts.setdefault(attempt, Account(request, now, slots, charge))
        account.heard_at = now
        news = request.tally.plus(account.request.tally, -1)
        self.tally = self.tally.plus(news)
        self.throttle.note(news, request.pause_s, now, is_binding=self._next_at > now)
        self.health.note(attempt, request, now, has_succeeded=news.returned > 0)
        if request.number > account.request.number:  # of a repeated one, either grant may arrive
            account.request, account.slots = request, slots
            self._charge(account, charge)
        return account

    def _charge(self, account: Account, charge: int) -> None:
        self.spent += charge - account.charge
        account.charge = charge

    def _share(self, attempt: int) -> int:
        if not (left := self.limits.concurrency):
            return 1
        free = left - sum(one.slots for key, one in self.accounts.items() if key != attempt)
        # What cannot be divided goes to the oldest tasks.
        order = sorted((min(one.demand, left), -key) for key, one in self.accounts.items())
        fair = {}
        for place, (demand, key) in enumerate(order):
            fair[-key] = min(demand, left // (len(order) - place))
            left -= fair[-key]
        return max(0, min(fair[attempt], free))

    def _permits(self, request: CallRequest, ready: int, share: int, first_s: float) -> int:
        wanted: float = min(ready - request.permits, self._left) if share else 0
        interval_s = self._interval_s
        if interval_s or self.limits.max_calls:  # a permit that is not used soon may be wasted
            rounds = HORIZON_S // request.call_s if request.call_s else 0
            wanted = min(wanted, share * (1 + rounds) - request.in_flight - request.permits)
        if interval_s:
            asking = sum(one.demand > one.request.in_flight for one in self.accounts.values())
            within_s = min(HORIZON_S - first_s, HORIZON_S / max(1, asking))
            wanted = min(wanted, math.ceil(within_s / interval_s))
        return max(0, int(wanted))

    @property
    def _interval_s(self) -> float:
        return 1 / min(self.limits.rate or math.inf, self.throttle.rate)

    @property
    def _left(self) -> float:
        if self.has_failed:
            return 0
        return max(0, self.limits.max_calls - self.spent) if self.limits.max_calls else math.inf

    def close_ended(self, running: Container[int], now: float) -> list[int]:
        """Forget and return the attempts that can begin no call any more; permits stay spent."""
        ended = [
            attempt
            for attempt, one in self.accounts.items()
            if attempt not in running and (one.request.is_last or now >= one.heard_at + LEASE_S)
        ]
        for attempt in ended:
            del self.accounts[attempt]
        return ended

    def sample(self, now: float) -> None:
        """Note the numbers so far, for the rates of `counts`."""
        self._samples.append((now, self.tally))

    def counts(self, spent: int, now: float) -> CallCounts:
        """The numbers to show."""
        then, before = self._samples[0]
        news, seconds = self.tally.plus(before, -1), max(now - then, 1.0)
        return CallCounts(
            self.limits.step,
            self.tally,
            spent,
            sum(one.request.in_flight for one in self.accounts.values()),
            news.made / seconds,
            news.finished / seconds,
            self.throttle.rate if self.throttle.rate < math.inf else 0.0,
            server_message=self.health.server_message,
            paused_s=max(0.0, self.throttle.paused_until - now),
            has_paused_hosts=bool(self.health.host_pauses),
        )
