"""Tells a scheduled run which `Executor` calls failed, and whether the program saw the errors."""

from concurrent import futures
from typing import Any

from peerdisco.client.items.dispatcher import INTERRUPTED
from peerdisco.client.steps.current import Steps


class WatchedCalls:
    """Tracks the failures of a group of calls, such as those of one `Executor.map`.

    The program learns of the group's failure through a single exception.
    """

    def __init__(self, function: str) -> None:
        self._function = function
        self._is_excused = False

    def note_failure(self, error: BaseException) -> None:
        """Tell the scheduled run that a call has failed, unless the program cancelled the call."""
        is_stopped = isinstance(error, futures.BrokenExecutor) and error.args == (INTERRUPTED,)
        if not (is_stopped or isinstance(error, futures.CancelledError)):
            Steps.current.work.add_failed_call(self, self._function, error)
        if self._is_excused:  # This is checked last, because another thread may be in `excuse`.
            self.excuse()

    def excuse(self) -> None:
        """Mark the failure of these calls as handled, because the program has seen the error."""
        self._is_excused = True
        Steps.current.work.excuse_call(self)


class ExcusingFuture(futures.Future[Any]):
    """A future that notices when the program retrieves its result or exception.

    From then on, a failure of the call counts as handled.
    """

    _calls: WatchedCalls

    def exception(self, timeout: float | None = None) -> BaseException | None:
        error = super().exception(timeout)
        self._calls.excuse()
        return error

    def result(self, timeout: float | None = None) -> Any:
        self.exception(timeout)
        return super().result()


class WatchedFuture(ExcusingFuture):
    """An Executor's future, which also records the failure of its call."""

    def __init__(self, function: str) -> None:
        super().__init__()
        self._calls = WatchedCalls(function)

    def set_exception(self, exception: BaseException | None) -> None:
        if exception is not None and not self.done():
            self._calls.note_failure(exception)
        super().set_exception(exception)
