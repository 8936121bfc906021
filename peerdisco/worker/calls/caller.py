"""The interface through which a task makes concurrent calls within the job's limits.

The task's own thread adds items and takes results, in order. Everything else happens on the
process's event loop (see `dispatcher.py`), so calls continue and results are stored while the
task's thread is busy with other steps.
"""

from collections.abc import Generator, Iterable, Iterator

from peerdisco.functions.counters import increment_counter
from peerdisco.spec.calls.call_limits import ASK_S, CallLimits
from peerdisco.worker.calls.call import Call, Callee
from peerdisco.worker.calls.core import DispatcherCore, State
from peerdisco.worker.calls.dispatcher import Dispatcher
from peerdisco.worker.calls.retries import RetryPolicy
from peerdisco.worker.calls.window import HELD_BYTES_MAX

AHEAD_MAX = 1024
"""The maximum number of items to read ahead, in addition to one batch per concurrent call."""


class Caller:
    """Runs one function over a task's items concurrently, and returns the results in order.

    Args:
        wanted: The number of results that the task expects to need, or 0 for all results.
        slice_s: If nonzero, the task stops starting new items after about this many seconds.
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
        self._callee = callee
        self._wanted = wanted
        self._batch_size = limits.batch_size or 1
        self._core = DispatcherCore(limits, policy, slice_s)
        self._dispatcher = Dispatcher(callee, self._core)
        self._added = self._taken = self._held_bytes = 0
        callee.host.start(self._dispatcher.run())

    def results(self, items: Iterable[Call]) -> Iterator[Call | None]:
        """Yield finished items in input order, and yield None periodically while waiting."""
        dispatcher = self._dispatcher
        unread = iter(items)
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
        """Stop starting calls, and yield periodically until all finished results are stored."""
        dispatcher = self._dispatcher
        if not dispatcher.is_over:
            self._callee.host.soon(dispatcher.abandon)
        while not dispatcher.is_over:
            dispatcher.news.wait(ASK_S)
            dispatcher.news.clear()
            yield

    def cut(self) -> None:
        """End the task's time slice early, so that it returns its unstarted items to the job."""
        self._callee.host.soon(self._dispatcher.end_slice)

    def _has_room(self) -> bool:
        window = self._core.window
        share = self._core.permits.share
        held = self._added - self._taken
        if self._core.state is not State.READING or (self._wanted and held >= self._still_wanted()):
            return False
        is_small = self._held_bytes < HELD_BYTES_MAX
        ahead_max = max(AHEAD_MAX, self._batch_size) + share * self._batch_size
        return held <= share or (is_small and self._added - window.begun < ahead_max)

    def _still_wanted(self) -> int:
        """Return the maximum number of items to process at once for a query with a row limit.

        If the task needs more results than expected, as after a filter, the number grows again.
        """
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
