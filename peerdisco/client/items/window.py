"""How many calls of an Executor may be in the cluster at a time.

A call that was sent cannot be cancelled, so the window is as small as keeps the slots busy: two
calls for each. Short calls need more, to form batches. They get as many more as have just ended,
which doubles the window with each round trip until it holds `AHEAD_S` of work.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Hashable, Iterable
from functools import partial

CALLS_PER_WORKER = 2
"""One runs, and one is there when that ends."""
AHEAD_S = 0.5
"""For how long the calls that were sent should keep the slots busy."""
AHEAD_CALLS_MAX = 50_000


class Window:
    """Measures how fast calls end, for each function: short calls say nothing of other ones."""

    def __init__(self) -> None:
        self.workers = 1
        self._ended = Counter[Hashable]()
        """The calls that have ended within `AHEAD_S`, by their kind."""
        self._history: deque[tuple[float, Counter[Hashable]]] = deque()

    def record(self, kinds: Iterable[Hashable], now: float) -> None:
        """Note calls that have ended."""
        ended = Counter(kinds)
        self._history.append((now, ended))
        self._ended.update(ended)
        self._expire(now)

    def reset(self) -> None:
        """Forget the measurements: after a pause, the same function may get other work."""
        self._ended.clear()
        self._history.clear()

    def size(self, kind: Hashable) -> int:
        """A call of this kind may join those that are sent while there are fewer than this."""
        return CALLS_PER_WORKER * self.workers + min(self._ended[kind], AHEAD_CALLS_MAX)

    def needs_refill(self, kind: Hashable, sent: int, now: float) -> bool:
        """Whether to send again. A batch is cut from what is sent at once, so that must be much."""
        self._expire(now)
        return 2 * sent < CALLS_PER_WORKER * self.workers + self.size(kind)

    def _expire(self, now: float) -> None:
        while self._history and self._history[0][0] < now - AHEAD_S:
            self._ended -= self._history.popleft()[1]


def kind_of(function: object) -> Hashable:
    """What calls of the same code have in common; unlike the function, it keeps no data alive."""
    function = function.func if isinstance(function, partial) else function
    code = getattr(function, "__code__", None)
    return (str(getattr(function, "__qualname__", type(function))), id(code))
