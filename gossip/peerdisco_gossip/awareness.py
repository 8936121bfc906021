"""Lifeguard's local health (section IV.A): how reliably this node receives. Pure.

A node that misses responses may itself be the faulty one. Its score rises, and it gives all other
nodes more time.
"""

from __future__ import annotations


class Awareness:
    """A score from 0 (healthy) to `limit - 1`; probe times are multiplied by the score plus one."""

    def __init__(self, limit: int) -> None:
        assert limit >= 1
        self._limit = limit
        self.score = 0

    @property
    def multiplier(self) -> int:
        """The factor by which probe intervals and timeouts are extended."""
        return self.score + 1

    def improve(self) -> None:
        """Lower the score, after a response that arrived in time."""
        self.score = max(0, self.score - 1)

    def worsen(self, by: int = 1) -> None:
        """Raise the score, after a missing response or a stall of this node."""
        assert by >= 0
        self.score = min(self._limit - 1, self.score + by)
