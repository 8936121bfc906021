"""Lifeguard's local health score (section IV.A), which estimates how reliable this node is.

A node that misses responses may itself be the faulty one, for example because its CPU is
overloaded. Its score then rises, and it waits longer for responses. Without the score, one slow
node would accuse many healthy ones.

This module is pure.
"""


class Awareness:
    """This node's health score, from 0 (healthy) to `limit - 1` (very unhealthy).

    Probe intervals and probe timeouts are multiplied by the score plus one.
    """

    def __init__(self, limit: int) -> None:
        assert limit >= 1
        self._limit = limit
        self.score = 0

    @property
    def multiplier(self) -> int:
        """The factor by which an unhealthy node lengthens its probe intervals and timeouts."""
        return self.score + 1

    def improve(self) -> None:
        """Move the health score one step towards healthy, because a probe was answered in time."""
        self.score = max(0, self.score - 1)

    def worsen(self, by: int = 1) -> None:
        """Move the health score `by` steps towards unhealthy, up to its limit."""
        assert by >= 0
        self.score = min(self._limit - 1, self.score + by)
