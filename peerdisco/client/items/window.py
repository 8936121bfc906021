"""How many calls of an Executor may be in the cluster at a time.

A call that was sent cannot be cancelled, so the window is as small as keeps the slots busy: two
calls for each. Short calls need more, to form batches. As in TCP's slow start, each one that ends
widens the window, until that holds `AHEAD_S` of work; a slow batch narrows it at once.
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
"""How many calls each short one adds to the window: a few say little about those that follow."""
KINDS_MAX = 1000
CALL_MIN_S = 1e-7


class Window:
    """Has a size for each kind of call, since one function says nothing of another."""

    def __init__(self) -> None:
        self.workers = 1
        self._ahead: dict[Hashable, int] = {}

    def record(self, kinds: Sequence[Hashable], work_s: float) -> None:
        """Note a batch that has ended: the kind of each call, and their time together."""
        if len(self._ahead) > KINDS_MAX:
            self.reset()
        for kind, count in Counter(kinds).items():
            enough = int(AHEAD_S * self.workers / max(work_s / len(kinds), CALL_MIN_S))
            grown = self._ahead.get(kind, 0) + GROWTH * count
            self._ahead[kind] = min(grown, enough, AHEAD_CALLS_MAX)

    def reset(self) -> None:
        """Forget the measurements: after a pause, the same function may get other work."""
        self._ahead.clear()

    def size(self, kind: Hashable) -> int:
        """A call of this kind may be sent while fewer calls than this are in the cluster."""
        return CALLS_PER_WORKER * self.workers + self._ahead.get(kind, 0)

    def is_short(self, kind: Hashable) -> bool:
        """Whether such calls may share a batch, where each waits for the results of all others."""
        return self._ahead.get(kind, 0) >= self.workers

    def needs_refill(self, kind: Hashable, sent: int) -> bool:
        """Whether to send again. Batches are cut from one request, so it should have many calls."""
        return 2 * sent < CALLS_PER_WORKER * self.workers + self.size(kind)


def kind_of(function: object) -> Hashable:
    """What calls of the same code have in common; unlike the function, it keeps no data alive."""
    function = function.func if isinstance(function, partial) else function
    code = getattr(function, "__code__", None)
    return (str(getattr(function, "__qualname__", type(function))), id(code))
