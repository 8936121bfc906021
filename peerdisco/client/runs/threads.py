"""Detects job errors that end one thread of a scheduled program while the program continues.

Raising a job's error normally excuses the job (`unawaited.py`), because the program either handles
the error or fails. In a thread, neither has to happen: Python only prints an uncaught exception,
and a thread pool keeps the exception in a future that nobody may read.
"""

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from peerdisco.client.errors import JobError
from peerdisco.client.items.watched_calls import ExcusingFuture, WatchedCalls


def watch_threads() -> None:
    """Start watching threads for job errors that the program never receives, and report them."""
    print_exception = threading.excepthook
    submit = ThreadPoolExecutor.submit

    def report_and_print(uncaught: threading.ExceptHookArgs) -> None:
        if uncaught.exc_value is not None and _is_from_job(uncaught.exc_value):
            WatchedCalls("a thread's function").note_failure(uncaught.exc_value)
        print_exception(uncaught)

    def submit_and_watch(
        pool: ThreadPoolExecutor, function: Callable[..., Any], /, *arguments: Any, **keywords: Any
    ) -> Future[Any]:
        future = submit(pool, function, *arguments, **keywords)
        _watch_future(future, WatchedCalls(getattr(function, "__name__", "a function")))
        return future

    threading.excepthook = report_and_print
    setattr(ThreadPoolExecutor, "submit", submit_and_watch)  # noqa: B010 - mypy forbids assignment


def _watch_future(future: Future[Any], call: WatchedCalls) -> None:
    """Count a job error in a future as unhandled until the program reads the future's outcome."""

    def note_outcome(ended: Future[Any]) -> None:
        error = None if ended.cancelled() else Future.exception(ended)
        if error is not None and _is_from_job(error):
            call.note_failure(error)

    future.__class__ = ExcusingFuture
    vars(future)["_calls"] = call
    future.add_done_callback(note_outcome)


def _is_from_job(error: BaseException) -> bool:
    """Return True if an exception comes from a failed job.

    It is either a JobError, or an exception from a user's function that has a JobError as its
    cause.
    """
    return isinstance(error, JobError) or isinstance(error.__cause__, JobError)
