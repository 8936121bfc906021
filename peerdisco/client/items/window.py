"""Limits how many calls of an `Executor` are in the cluster at a time.

A call that has been sent cannot be cancelled, so the window is just large enough to keep the slots
busy: two calls per slot. Short calls need a larger window to form batches. As in TCP slow start,
each finished call widens the window, until it holds `AHEAD_S` seconds of work. A slow batch narrows
the window immediately.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from functools import partial

CALLS_PER_WORKER = 2
"""The base window per worker: one call runs while the next call waits at the node."""
AHEAD_S = 0.5
"""How many seconds of work the calls in flight should provide for the slots."""
AHEAD_CALLS_MAX = 50_000
GROWTH = 8
"""How much each finished short call widens the window.

A few calls predict little about the rest.
"""
KINDS_MAX = 1000
CALL_MIN_S = 1e-7


class Window:
    """Limits the number of calls that have been sent to the cluster but have not finished.

    Each function has its own limit, because the durations of functions differ.
    """

    def __init__(self, ahead_s: float = AHEAD_S) -> None:
        self._ahead_s = ahead_s
        self.workers = 1
        self._ahead: dict[Hashable, int] = {}

    def record(self, kinds: Sequence[Hashable], work_s: float) -> None:
        """Adjust the limits on calls in flight after a batch of calls has finished.

        `kinds` identifies the function of each call, and `work_s` is the batch's total run time.
        """
        if len(self._ahead) > KINDS_MAX:
            self.reset()
        for kind, count in Counter(kinds).items():
            enough = int(self._ahead_s * self.workers / max(work_s / len(kinds), CALL_MIN_S))
            grown = self._ahead.get(kind, 0) + GROWTH * count
            self._ahead[kind] = min(grown, enough, AHEAD_CALLS_MAX)

    def reset(self) -> None:
        """Forget the measured durations of calls.

        After a pause, the same function may be called with work that takes a different time.
        """
        self._ahead.clear()

    def size(self, kind: Hashable) -> int:
        """Return the maximum number of calls in flight when sending a call of this function."""
        return CALLS_PER_WORKER * self.workers + self._ahead.get(kind, 0)

    def is_short(self, kind: Hashable) -> bool:
        """Return True if calls of this kind are short enough to share a batch."""
        return self._ahead.get(kind, 0) >= self.workers

    def needs_refill(self, kind: Hashable, sent: int) -> bool:
        """Return True if so few calls are in flight that it is time to send more.

        Waiting until then lets one request fill whole batches.
        """
        return 2 * sent < CALLS_PER_WORKER * self.workers + self.size(kind)


def kind_of(function: object) -> Hashable:
    """Return a key that identifies a function's code without keeping the function's data alive."""
    function = function.func if isinstance(function, partial) else function
    code = getattr(function, "__code__", None)
    return (str(getattr(function, "__qualname__", type(function))), id(code))
