"""Tracking of the call permits that the coordinator has granted to a task.

A grant was made at an unknown time between the request and the response. To stay within the rate
limit, a permit becomes valid as if the grant was made at the latest possible time, and expires as
if it was made at the earliest.
"""

import math
from collections import deque
from itertools import repeat

from peerdisco.spec.calls.call_limits import LEASE_S, SLACK_S, CallGrant

_ANY_TIME = -math.inf, math.inf


class Permits:
    """One task's allocation of the job's concurrency and rate limits.

    Attributes:
        share: The maximum number of concurrent calls in this task.
        are_paced: Whether each permit has a scheduled start time, as it does under a rate limit.
    """

    def __init__(self) -> None:
        self._spans: deque[tuple[float, float]] = deque()
        self._leased_until = -math.inf
        self.share = 0
        self.are_paced = False

    def add(self, grant: CallGrant, asked_at: float, now: float) -> None:
        made_at = min(asked_at + grant.age_s, now)
        self.share = grant.share
        self._leased_until = made_at + LEASE_S
        if grant.is_paused or (grant.interval_s and not self.are_paced):
            self.discard_all()
        self.are_paced = bool(grant.interval_s)
        if not self.are_paced:
            self._spans += repeat(_ANY_TIME, grant.permits)
            return
        for number in range(grant.permits):
            after_s = grant.first_s + number * grant.interval_s
            self._spans.append((now + after_s, made_at + after_s + SLACK_S))

    def discard_all(self) -> None:
        self._spans.clear()

    def keep(self, most: int, now: float) -> int:
        """Discard expired permits and any beyond the first `most`, and return how many remain."""
        self.next_at(now)
        while len(self._spans) > most:
            self._spans.pop()
        return len(self._spans)

    def next_at(self, now: float) -> float:
        """Return the earliest start time of the next call, or infinity without a valid permit."""
        spans = self._spans
        while spans and spans[0][1] < now:
            spans.popleft()
        return spans[0][0] if spans and now <= self._leased_until else math.inf

    def use(self) -> None:
        self._spans.popleft()
