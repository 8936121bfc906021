"""How many calls of an Executor may be in the cluster at a time.

A call that was sent cannot be cancelled, so the window is just large enough to keep the slots busy:
two calls per slot. Short calls need more, to form batches. As in TCP's slow start, each call that
ends widens the window, until it holds `AHEAD_S` of work; a slow batch narrows it at once.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Sequence
from functools import partial

CALLS_PER_WORKER = 2
"""One call runs, and the next waits at the node."""
AHEAD_S = 0.5
"""For how long the calls that were sent should keep the slots busy."""
AHEAD_CALLS_MAX = 50_000
GROWTH = 8
"""How many calls each short call adds to the window; a few calls predict little about the rest."""
KINDS_MAX = 1000
CALL_MIN_S = 1e-7


class Window:
    """Limits the calls in the cluster, separately for each function, as their durations differ."""

    def __init__(self, ahead_s: float = AHEAD_S) -> None:
        self._ahead_s = ahead_s
        self.workers = 1
        self._ahead: dict[Hashable, int] = {}

    def record(self, kinds: Sequence[Hashable], work_s: float) -> None:
        """Adjust the window to a finished batch, given each call's kind and their total time."""
        if len(self._ahead) > KINDS_MAX:
            self.reset()
        for kind, count in Counter(kinds).items():
            enough = int(self._ahead_s * self.workers / max(work_s / len(kinds), CALL_MIN_S))
            grown = self._ahead.get(kind, 0) + GROWTH * count
            self._ahead[kind] = min(grown, enough, AHEAD_CALLS_MAX)

    def reset(self) -> None:
        """Forget the measurements: after a pause, the same function may get other work."""
        self._ahead.clear()

    def size(self, kind: Hashable) -> int:
        """Return how many calls may be in the cluster after a call of this kind is sent."""
        return CALLS_PER_WORKER * self.workers + self._ahead.get(kind, 0)

    def is_short(self, kind: Hashable) -> bool:
        """Whether such calls may share a batch, where each waits for the results of all others."""
        return self._ahead.get(kind, 0) >= self.workers

    def needs_refill(self, kind: Hashable, sent: int) -> bool:
        """Whether to send more calls; waiting for room lets one request fill whole batches."""
        return 2 * sent < CALLS_PER_WORKER * self.workers + self.size(kind)


def kind_of(function: object) -> Hashable:
    """Return a key for calls of the same code; unlike the function, it keeps no data alive."""
    function = function.func if isinstance(function, partial) else function
    code = getattr(function, "__code__", None)
    return (str(getattr(function, "__qualname__", type(function))), id(code))
