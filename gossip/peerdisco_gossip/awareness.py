"""Lifeguard's local health (section IV.A): how well this node hears.

A node that misses answers may have the trouble itself. Its score rises, and it gives all others
more time.
"""

from __future__ import annotations


class Awareness:
    """A score from 0 (healthy) to `limit - 1`; probes are stretched by one more."""

    def __init__(self, limit: int) -> None:
        assert limit >= 1
        self._limit = limit
        self.score = 0

    @property
    def multiplier(self) -> int:
        """By how much probe intervals and timeouts are stretched."""
        return self.score + 1

    def improve(self) -> None:
        """An answer arrived in time."""
        self.score = max(0, self.score - 1)

    def worsen(self, by: int = 1) -> None:
        """An answer did not arrive, or this node stalled."""
        assert by >= 0
        self.score = min(self._limit - 1, self.score + by)
