"""Exponential backoff: the pauses between the retries of an operation.

Pure: it does no I/O and reads no clock.
"""


class Backoff:
    """A sequence of delays that starts at `first_s` and doubles up to `maximum_s`."""

    def __init__(self, first_s: float, maximum_s: float) -> None:
        self._first_s = first_s
        self._maximum_s = maximum_s
        self.pause_s = first_s

    def next(self) -> float:
        """Return the seconds to wait now, and double the next delay, up to the maximum."""
        pause_s, self.pause_s = self.pause_s, min(2 * self.pause_s, self._maximum_s)
        return pause_s

    def reset(self) -> None:
        """Go back to the first, shortest delay. Call this after a success."""
        self.pause_s = self._first_s
