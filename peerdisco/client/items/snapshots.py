"""Pickles each `Executor` call when it is submitted, so that later changes do not affect it."""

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
    """The function of an `Executor.map`, together with its display name.

    If possible, the function is pickled when the map starts.
    """

    function: Function | Pinned
    kind: Hashable
    name: str


class Snapshots:
    """Pickles calls and passes them to a dispatcher. A pickling error fails only that call."""

    def __init__(self, calls: CallMaker, dispatcher: Dispatcher) -> None:
        self._calls = calls
        self._dispatcher = dispatcher
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Create a new lock, because a forked child may inherit a lock that another thread held."""
        self._lock = threading.RLock()

    def pin(self, function: Function) -> NamedFunction:
        """Pickle a function in its current state, for use in later calls of `submit_all`."""
        with self._lock:
            self._calls.sharer.next_instant()
            try:
                return _name_function(self._calls.sharer.pinned(function), function)
            except Exception:  # each call will report the error
                return _name_function(function, function)

    def submit(
        self,
        promise: Promise,
        function: Function,
        arguments: tuple[Any, ...],
        keywords: Mapping[str, Any],
    ) -> None:
        """Pickle and queue one call. Raises the same errors as `Dispatcher.put`."""
        self._submit(
            promise, _name_function(function, function), arguments, keywords, is_alone=True
        )

    def submit_all(
        self,
        function: NamedFunction,
        items: Iterator[tuple[Any, ...]],
        promise: Callable[[], Promise],
    ) -> None:
        """Pickle and queue a call for each tuple of arguments, with a new `promise()` for each."""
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
        """Pickle one call, and queue it.

        Set `is_alone` if the user's code may modify the arguments before or after this call is
        pickled.
        """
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
                promise.set_exception(_prepare_error(error))
        else:
            self._dispatcher.put(promise, pinned.kind, call)

    def _next_instant(self) -> None:
        with self._lock:
            self._calls.sharer.next_instant()


def _name_function(sent: Function | Pinned, function: Function) -> NamedFunction:
    return NamedFunction(sent, kind_of(function), function_name(function))


def _prepare_error(error: Exception) -> Exception:
    """Return an error without its traceback, to be stored in a future.

    The traceback would keep the call's arguments in memory.
    """
    if not isinstance(error, Unpicklable):
        return error.with_traceback(None)
    refusal = BadJob(str(error))
    refusal.__cause__ = error.__cause__
    return refusal
