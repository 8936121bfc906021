"""Distinguishes bad items from a server outage, in jobs that skip bad records.

Pure: it does no I/O and reads no clock.

A lost connection or a 401 does not say whether the item is at fault, as with a dead link, or
whether every call would fail. Such an item is a *suspect*, and is held back:

- As soon as a call that began after the suspect's first one has succeeded, in any task, the service
  works, and the suspect is a bad record.
- With SUSPECTS_MAX suspects, the task begins no new item.
- When no more evidence is to be expected, the number of suspects in the whole job decides
  (`coordination/limits/health.py`). A few are bad records, since some item has to be the last one.
  More are an outage, which fails the job.
- It is also an outage if the function's own API has recently failed for SUSPECTS_MAX more items
  than have succeeded: a function may return some values without asking the server. For the same
  reason, no success outweighs more than ACCOUNT_FAILURES_MAX refusals of the key or the quota.

A failed batch is one suspect. If it is judged bad, the core halves it instead of skipping it.
"""

import math
from collections import Counter
from itertools import islice

from peerdisco.spec.calls.call_limits import CallGrant
from peerdisco.worker.calls.call import Call
from peerdisco.worker.calls.classification import Cause

SUSPECTS_MAX = 50
"""The number of unexplained failures at which a task stops starting new items.

Items with the same host count once, so that a crawl can get past a site that is down.
"""
TOLERATED = 3
TOLERATED_FOR_ACCOUNT = 1
"""The number of final failures that still count as bad records instead of an outage.

The lower number applies to an invalid key or an exhausted quota, which are rarely an item's fault.
"""
ACCOUNT_FAILURES_MAX = 10
EVIDENCE_S = 2.0
"""How long an idle task waits for successes of other tasks."""
EVIDENCE_S_MAX = 120.0
"""The maximum time to wait for a success in another task while other tasks still have work."""
LATENCY_S = 0.25
"""The safety margin for network delay in times that the coordinator relays."""


class Suspects:
    """Holds a task's failed items until it is clear whether they are bad or the server is down.

    Attributes:
        success_began_at: The start time of the task's most recent successful call.
        working_hosts: Up to two hosts for which a call has succeeded.
    """

    def __init__(self) -> None:
        self._held: dict[Call, tuple[int, str, Cause]] = {}
        self._by_host: Counter[str] = Counter()
        self._added = 0
        self._worked_at = -math.inf
        """The start time of the most recent successful call in any task."""
        self._excess_failures = 0
        self._account_failures = 0
        self._idle_since: float | None = None
        self.success_began_at: float | None = None
        self.working_hosts: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return bool(self._held)

    @property
    def are_too_many(self) -> bool:
        return len(self._by_host) + max(0, self._by_host[""] - 1) >= SUSPECTS_MAX

    def report(self) -> tuple[tuple[int, str], ...]:
        """Return `(serial number, host)` for each item that failed since the last success."""
        undecided = (
            entry for call, entry in self._held.items() if call.first_try_at >= self._worked_at
        )
        return tuple(entry[:2] for entry in islice(undecided, SUSPECTS_MAX))

    def add(self, call: Call, host: str, cause: Cause) -> None:
        self._added += 1
        self._held[call] = self._added, host, cause
        self._by_host[host] += 1
        if _is_of_account(cause, host):
            self._account_failures += 1
        self._idle_since = None

    def note_api_failure(self) -> None:
        """Record that an item's first call to the job's API has failed.

        Failures of a host that is named in an item's arguments are not counted here.
        """
        self._excess_failures += 1

    def note_success(self, call: Call, began_at: float) -> None:
        self._excess_failures = max(0, self._excess_failures - 1)
        if self.success_began_at is None or began_at > self.success_began_at:
            self.success_began_at = began_at
        self._worked_at = max(self._worked_at, began_at)
        if call.hosts:
            self.working_hosts = tuple(dict.fromkeys((*self.working_hosts, call.hosts[0])))[:2]

    def judge(self, grant: CallGrant, asked_at: float, *, is_idle: bool) -> list[Call]:
        """Decide which failed items are bad records and which failed because of an outage.

        Returns the decided items, with `is_bad_record` set. Undecided items are still held.
        """
        if grant.success_age_s is not None:
            self._worked_at = max(self._worked_at, asked_at - grant.success_age_s - LATENCY_S)
        worked_at = self._worked_at
        if not is_idle:
            self._idle_since = None
        elif self._idle_since is None:
            self._idle_since = asked_at
        patience_s = EVIDENCE_S_MAX if grant.is_busy else EVIDENCE_S
        is_final = self._idle_since is not None and asked_at >= self._idle_since + patience_s
        judged = [call for call in self._held if is_final or call.first_try_at < worked_at]
        for call in judged:
            _, host, cause = self._held.pop(call)
            self._by_host[host] -= 1
            are_few = grant.has_values and grant.suspects <= _tolerated(cause, host, grant)
            mostly_fails = not host and (
                self._excess_failures >= SUSPECTS_MAX
                or self._account_failures > ACCOUNT_FAILURES_MAX
            )
            call.is_bad_record = not mostly_fails and (are_few or call.first_try_at < worked_at)
        self._by_host = +self._by_host
        return judged

    def clear(self) -> None:
        self._held.clear()
        self._by_host.clear()


def _is_of_account(cause: Cause, host: str) -> bool:
    return cause in (Cause.BAD_KEY, Cause.QUOTA) and not host


def _tolerated(cause: Cause, host: str, grant: CallGrant) -> int:
    """Return how many items may fail in a row before the server is assumed to be down.

    Up to this number, failures count as bad records even if no successful call follows.
    """
    if _is_of_account(cause, host):
        return TOLERATED_FOR_ACCOUNT
    # A rerun whose values are all remembered calls only for the rows that were forbidden before.
    is_rerun = grant.has_values and grant.success_age_s is None
    return SUSPECTS_MAX - 1 if is_rerun and cause is Cause.FORBIDDEN else TOLERATED
