"""Blocking waits that Ctrl-C can interrupt on every platform.

On Windows, Python handles a signal only after a wait for a lock, queue or future has ended. Long
waits are therefore split into short ones there.
"""

import math
import sys
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any

SLICE_S = 0.2 if sys.platform == "win32" else None
"""The longest single wait, or None on platforms where a signal interrupts any wait."""


def slice_timeout(timeout_s: float | None = None) -> Iterator[float | None]:
    """Split a timeout into short consecutive waits, and yield the length of each.

    The waits add up to `timeout_s`. If `timeout_s` is None, the total wait is unlimited.
    """
    if SLICE_S is None:
        yield timeout_s
        return
    deadline = time.monotonic() + (math.inf if timeout_s is None else timeout_s)
    while (left_s := deadline - time.monotonic()) > SLICE_S:
        yield SLICE_S
    yield max(0.0, left_s)


def wait_until_done[T](future: Future[T], timeout_s: float | None = None) -> None:
    """Wait for a future. Raises TimeoutError and CancelledError, but not the future's own error."""
    for slice_s in slice_timeout(timeout_s):
        with suppress(TimeoutError):
            Future.exception(future, slice_s)
            return
    raise TimeoutError


def wait_for_result[T](future: Future[T]) -> T:
    """Return the result of a future, or raise its error."""
    wait_until_done(future)
    return future.result()


class InterruptibleFuture[T](Future[T]):
    """A future that waits in short slices, so that Ctrl-C works on Windows."""

    def exception(self, timeout: float | None = None) -> BaseException | None:
        wait_until_done(self, timeout)
        return super().exception()

    def result(self, timeout: float | None = None) -> T:
        wait_until_done(self, timeout)
        return super().result()


def create_future() -> Future[Any]:
    """Return a future whose `result` the user can interrupt with Ctrl-C on this platform."""
    return Future() if SLICE_S is None else InterruptibleFuture()


def take_next[T](queue: SimpleQueue[T], timeout_s: float | None) -> T:
    """Remove and return the next item of a queue. Raises Empty after the timeout."""
    for slice_s in slice_timeout(timeout_s):
        with suppress(Empty):
            return queue.get(timeout=slice_s)
    raise Empty
