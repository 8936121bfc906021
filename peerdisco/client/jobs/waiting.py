"""What `wait` and `as_completed` of `concurrent.futures` read of a future beside its methods.

They hold the `_condition` of all futures while they look at each `_state` and add themselves to its
`_waiters`, which a future calls when it ends. The names have been the same since Python 3.2.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures._base import FINISHED, RUNNING
from contextlib import suppress
from typing import Any

from peerdisco.errors import PeerdiscoError

_creating = threading.Lock()


class Waitable:
    """A future whose end others learn by asking: its state is looked up when it is locked."""

    name: str
    done: Callable[[], bool]
    exception: Callable[[], Exception | None]
    add_done_callback: Callable[[Callable[[Any], object]], None]
    _end: _End | None = None

    @property
    def _condition(self) -> _End:
        with _creating:
            if self._end is None or self._end.name != self.name:  # it has been submitted again
                self._end = _End(self)
            return self._end

    @property
    def _state(self) -> str:
        return self._condition.state

    @property
    def _waiters(self) -> list[Any]:
        return self._condition.waiters


class _End:
    """The lock of a future, its state as far as others have been told, and who waits for it."""

    def __init__(self, future: Waitable) -> None:
        self.name = future.name
        self.state = RUNNING
        self.waiters: list[Any] = []
        self._future = future
        self._lock = threading.RLock()
        self._is_watched = False

    def acquire(self) -> None:
        """Lock the state, after a look whether it has changed."""
        self._lock.acquire()
        if self.state != FINISHED:
            with suppress(PeerdiscoError):
                if self._future.done():
                    self._finish()
        if self.state != FINISHED and not self._is_watched:
            self._is_watched = True
            self._future.add_done_callback(lambda _: self._on_end())

    def release(self) -> None:
        """Let the state change again."""
        self._lock.release()

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def _on_end(self) -> None:
        with self._lock:
            if self.state != FINISHED:
                self._finish()

    def _finish(self) -> None:
        self.state = FINISHED
        if not self.waiters:
            return
        try:
            has_failed = self._future.exception() is not None
        except PeerdiscoError:
            has_failed = True
        for waiter in self.waiters:
            (waiter.add_exception if has_failed else waiter.add_result)(self._future)
