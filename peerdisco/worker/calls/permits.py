"""`Permits`: when a task may begin its next call, by the grants that it has got. Pure.

A grant was made at an unknown time between a request and its response. So its moments begin as if
it was made at the latest, and expire as if at the earliest.
"""

from __future__ import annotations

import math
from collections import deque
from itertools import repeat

from peerdisco.spec.call_limits import LEASE_S, SLACK_S, CallGrant

_ANY_TIME = -math.inf, math.inf


class Permits:
    """A task's part of the limits.

    Attributes:
        share: How many calls may be in flight.
        are_paced: Whether each permit has its moment.
    """

    def __init__(self) -> None:
        self._spans: deque[tuple[float, float]] = deque()
        self._leased_until = -math.inf
        self.share, self.are_paced = 0, False

    def add(self, grant: CallGrant, asked_at: float, now: float) -> None:
        made_at = min(asked_at + grant.age_s, now)
        self.share, self._leased_until = grant.share, made_at + LEASE_S
        if grant.is_paused or (grant.interval_s and not self.are_paced):
            self.void()
        self.are_paced = bool(grant.interval_s)
        if not self.are_paced:
            self._spans += repeat(_ANY_TIME, grant.permits)
            return
        for number in range(grant.permits):
            after_s = grant.first_s + number * grant.interval_s
            self._spans.append((now + after_s, made_at + after_s + SLACK_S))

    def void(self) -> None:
        self._spans.clear()

    def keep(self, most: int, now: float) -> int:
        """Give up the permits that have expired or are not needed; return how many are left."""
        self.next_at(now)
        while len(self._spans) > most:
            self._spans.pop()
        return len(self._spans)

    def next_at(self, now: float) -> float:
        """From when on a call may begin; infinity if that takes another grant."""
        spans = self._spans
        while spans and spans[0][1] < now:
            spans.popleft()
        return spans[0][0] if spans and now <= self._leased_until else math.inf

    def use(self) -> None:
        self._spans.popleft()
