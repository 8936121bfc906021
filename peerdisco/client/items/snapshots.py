"""`Snapshots`: pickles the calls of an Executor at once, in the threads that make them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import Any, NamedTuple

from peerdisco.client.errors import BadJob
from peerdisco.client.items.dispatcher import Dispatcher, Promise
from peerdisco.client.items.function_names import function_name
from peerdisco.client.items.window import kind_of
from peerdisco.client.transport.forking import renew_in_children
from peerdisco.items.blocks import CallMaker, Function
from peerdisco.items.iterables import runs_code
from peerdisco.items.sharing import Pinned
from peerdisco.jobpack import Unpicklable


class NamedFunction(NamedTuple):
    """The function of a `map` as pickled at its start, or itself if it cannot be pickled."""

    function: Function | Pinned
    kind: Hashable
    name: str


class Snapshots:
    """Pickles calls for a dispatcher. A call that cannot be pickled fails without the others."""

    def __init__(self, calls: CallMaker, dispatcher: Dispatcher) -> None:
        self._calls, self._dispatcher = calls, dispatcher
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Make a new lock, since no other thread is pickling in a forked child."""
        self._lock = threading.RLock()

    def pinned(self, function: Function) -> NamedFunction:
        """Pickle a function now, for later calls of `submit_all`."""
        with self._lock:
            self._calls.sharer.next_instant()
            try:
                return _named(self._calls.sharer.pinned(function), function)
            except Exception:  # each call will report the error
                return _named(function, function)

    def submit(
        self,
        promise: Promise,
        function: Function,
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any],
    ) -> None:
        """Pickle and queue one call. Raises what `Dispatcher.put` raises."""
        self._submit(promise, _named(function, function), arguments, keywords, is_alone=True)

    def submit_all(
        self,
        function: NamedFunction,
        items: Iterator[tuple[Any, ...]],
        promise: Callable[[], Promise],
    ) -> None:
        """Pickle and queue a call for each tuple of arguments. Raises like `submit` and `items`."""
        is_alone = runs_code(items)
        self._next_instant()
        try:
            for arguments in items:
                self._submit(promise(), function, arguments, {}, is_alone=is_alone)
        finally:
            self._next_instant()

    def _submit(
        self,
        promise: Promise,
        pinned: NamedFunction,
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any],
        *,
        is_alone: bool,
    ) -> None:
        """Pickle and queue a call; `is_alone` if values may change just before and after it."""
        self._dispatcher.check()
        try:
            with self._lock:
                if is_alone:
                    self._calls.sharer.next_instant()
                try:
                    call = self._calls.pickled(pinned.function, arguments, keywords, pinned.name)
                finally:
                    if is_alone:
                        self._calls.sharer.next_instant()
        except Exception as error:
            if promise.set_running_or_notify_cancel():
                promise.set_exception(_for_future(error))
        else:
            self._dispatcher.put(promise, pinned.kind, call)

    def _next_instant(self) -> None:
        with self._lock:
            self._calls.sharer.next_instant()


def _named(sent: Function | Pinned, function: Function) -> NamedFunction:
    return NamedFunction(sent, kind_of(function), function_name(function))


def _for_future(error: Exception) -> Exception:
    """Prepare an error for a future: drop its frames, which would keep the arguments alive."""
    if not isinstance(error, Unpicklable):
        return error.with_traceback(None)
    refusal = BadJob(str(error))
    refusal.__cause__ = error.__cause__
    return refusal
