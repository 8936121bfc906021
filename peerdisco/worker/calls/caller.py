"""`Caller`: makes a task's calls of one function, many at once and within the job's limits.

The task's own thread adds items and takes results, in order. Everything else happens on the
process's event loop (`dispatcher.py`), so calls go on and results are stored while that thread is
busy with other steps.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator

from peerdisco.functions.counters import increment_counter
from peerdisco.spec.call_limits import ASK_S, CallLimits
from peerdisco.worker.calls.call import Call, Callee
from peerdisco.worker.calls.core import DispatcherCore, State
from peerdisco.worker.calls.dispatcher import Dispatcher
from peerdisco.worker.calls.retries import RetryPolicy
from peerdisco.worker.calls.window import HELD_BYTES_MAX

AHEAD_MAX = 1024
"""How many items wait for their call, beside a batch for each call in flight."""


class Caller:
    """The calls of one function in one task.

    Args:
        wanted: The task is expected to need no more results than this; 0 if it needs all.
        slice_s: Unless 0, only the first items need a result: those begun within this time.
    """

    def __init__(
        self,
        callee: Callee,
        limits: CallLimits,
        policy: RetryPolicy,
        *,
        wanted: int = 0,
        slice_s: float = 0.0,
    ) -> None:
        self._callee, self._wanted = callee, wanted
        self._batch_size = limits.batch_size or 1
        self._core = DispatcherCore(limits, policy, slice_s)
        self._dispatcher = Dispatcher(callee, self._core)
        self._added = self._taken = self._held_bytes = 0
        callee.host.start(self._dispatcher.run())

    def results(self, items: Iterable[Call]) -> Iterator[Call | None]:
        """Yield the items when they are done, in order, and None after each wait."""
        dispatcher, unread = self._dispatcher, iter(items)
        is_reading = True
        while True:
            dispatcher.news.clear()
            is_over = dispatcher.is_over
            while self._core.window.done:
                yield self._take(self._core.window.done.popleft())
            if is_over:
                break
            if is_reading and self._has_room():
                is_reading = self._add(next(unread, None))
            else:
                dispatcher.news.wait(ASK_S)
                yield None
        if dispatcher.failure is not None:
            raise dispatcher.failure

    def closing(self) -> Generator[None]:
        """Begin no further call, and wait until all that was paid for is stored."""
        dispatcher = self._dispatcher
        if not dispatcher.is_over:
            self._callee.host.soon(dispatcher.abandon)
        while not dispatcher.is_over:
            dispatcher.news.wait(ASK_S)
            dispatcher.news.clear()
            yield

    def cut(self) -> None:
        """End the slice now."""
        self._callee.host.soon(self._dispatcher.end_slice)

    def _has_room(self) -> bool:
        window, share = self._core.window, self._core.permits.share
        held = self._added - self._taken
        if self._core.state is not State.READING or (self._wanted and held >= self._still_wanted()):
            return False
        is_small = self._held_bytes < HELD_BYTES_MAX
        ahead_max = max(AHEAD_MAX, self._batch_size) + share * self._batch_size
        return held <= share or (is_small and self._added - window.begun < ahead_max)

    def _still_wanted(self) -> int:
        """Beyond the wanted results, as after a filter, ever more items are begun at once."""
        return max(1, abs(self._wanted - self._taken))

    def _add(self, call: Call | None) -> bool:
        if call is not None:
            if not call.is_done:
                self._callee.prepare(call)
            self._added += 1
            self._held_bytes += call.size
        self._dispatcher.offer(call)
        return call is not None

    def _take(self, call: Call) -> Call:
        self._taken += 1
        self._held_bytes -= call.size
        self._core.window.taken_bytes += call.result_bytes
        for name, count in call.counters:
            increment_counter(name, count)
        return call
