"""`Call`: one item on its way through a task, and `Callee`: how the function is called for it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import AsyncIterable, Callable, Iterator, Mapping, Sequence, Sized
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from sys import getsizeof
from typing import Any

from peerdisco.dataflow.remembered import Pickled
from peerdisco.dataflow.snapshot_records import copied
from peerdisco.program.per_process import built
from peerdisco.spec.asynchrony import defined, is_async, is_per_process
from peerdisco.spec.call_limits import RESULT_BYTES_MAX
from peerdisco.spec.counters import Counters
from peerdisco.spec.running_task import CALL_COUNTS, CallHost
from peerdisco.worker.calls.hosts import hosts_in
from peerdisco.worker.calls.keys import identify
from peerdisco.worker.failure import add_note
from peerdisco.worker.items.results import ResultPickles

CALL_BYTES = 400
"""What a call takes in memory beside its arguments and its result."""
WEIGHED_DEPTH, WEIGHED_PARTS = 3, 32
ARGUMENT_BYTES_MAX = 1 << 20
"""Larger arguments are not stored beside their result; they are only there to be looked at."""


class BadBatch(ValueError):
    """A function with `batch_size` has not returned one result for each item."""


@dataclass(slots=True, eq=False)
class Call:
    """An item. When it `is_done`, it has an `error`, or else a `value` or `pickled`.

    Attributes:
        arguments: Returns the arguments, which a try may change.
        renewed: Returns them for a retry, unless `arguments` makes them anew.
        context: Whatever its task needs with the result.
        function: Replaces the task's function, as when the arguments are a part of that.
        key: The hash of the arguments, if results are remembered.
        versions, files: See `Identity`.
        equals: Later items with the same key, which get this one's outcome.
        tries, refusals: How often the function was called, and a server has refused that.
        retries: How often the call was repeated after a transient error.
        hosts: The hosts that the arguments name.
        batch_size_max: Limits the item's next batch, after a larger one has failed.
        is_repeated: Whether its value is from this job's call for an equal item.
        has_begun: Whether it has left the queue of items that wait for their first try.
        is_bad_record: Whether a server's error is the item's fault; None for any other error.
        is_failure: Whether its value stands for a failure, as that of a shell command may.
    """

    arguments: Callable[[], tuple[Any, ...]]
    context: Any = None
    function: Callable[..., Any] | None = None
    renewed: Callable[[], tuple[Any, ...]] | None = None
    size: int = CALL_BYTES
    key: bytes = b""
    versions: dict[str, str] = field(default_factory=dict)
    files: dict[str, str] = field(default_factory=dict)
    stored_arguments: bytes = b""
    equals: list[Call] = field(default_factory=list)
    tries: int = 0
    refusals: int = 0
    retries: int = 0
    first_try_at: float = 0.0
    hosts: tuple[str, ...] = ()
    batch_size_max: int | None = None
    is_repeated: bool = False
    has_begun: bool = False
    is_bad_record: bool | None = None
    is_done: bool = False
    error: BaseException | None = None
    is_failure: bool = False
    value: Any = None
    value_bytes: int = 0
    pickled: Pickled | None = None
    counters: Counters = ()

    @property
    def has_failed(self) -> bool:
        return self.error is not None or self.is_failure

    @property
    def result_bytes(self) -> int:
        return len(self.pickled.data) if self.pickled else self.value_bytes

    def arguments_for_try(self) -> tuple[Any, ...]:
        return self.renewed() if self.renewed and self.tries > 1 else self.arguments()

    def result(self) -> Any:
        """The value. Raises the error, or what unpickling does."""
        if self.error is not None:
            raise self.error
        return self.value if self.pickled is None else self.pickled.loaded()


@dataclass(slots=True)
class Callee:
    """A function, and what its task does about it.

    Attributes:
        pickles: Whether the task needs results as pickles, and not as objects.
        lists: Whether a generator that it returns is read to its end, as a part of the call.
        takes_batches: Whether it takes a list for each argument, and returns a list.
    """

    function: Callable[..., Any]
    host: CallHost
    remembers: bool
    pickles: bool = False
    lists: bool = False
    timeout_s: float = 0.0
    takes_batches: bool = False
    _built: Any = None
    _is_async: bool = False
    _results: ResultPickles = field(default_factory=ResultPickles)
    _arguments: ResultPickles = field(default_factory=ResultPickles)

    def prepare(self, call: Call) -> None:
        """Weigh an item and give it its key, or else an error. It runs in the task's thread."""
        try:
            arguments = call.arguments()
            call.size += weight(arguments)
            call.hosts = hosts_in(arguments)
            if self.remembers:
                call.key, call.versions, call.files = identify(arguments)
        except Exception as error:
            add_note(error, "The arguments cannot be compared with those of remembered results.")
            call.error, call.is_done = error, True
        else:
            if self.remembers and call.size <= ARGUMENT_BYTES_MAX:
                call.stored_arguments = self._shown(arguments)

    def _shown(self, arguments: tuple[Any, ...]) -> bytes:
        try:
            return Pickled(*self._arguments.of(arguments)).encoded()
        except Exception:
            return b""

    async def build(self) -> None:
        """Build a `per_process` where it is called: a session of aiohttp needs its loop."""
        if self._built is not None:
            return
        made = function = self.function
        if is_per_process(function) and defined(function) and not is_async(function):
            made = await self.host.in_thread(partial(built, function))
        elif is_per_process(function):
            made = built(function)
            await self.host.enter(made.func if isinstance(made, partial) else made)
        self._built, self._is_async = made, is_async(made)

    async def run(self, batch: Sequence[Call]) -> list[bytes]:
        """Call the function once; return what to remember for each item. Raises what it raises."""
        counts: dict[str, int] = {}
        CALL_COUNTS.set(counts)
        for call in batch:
            call.error = None
            call.counters = ()
        try:
            if not self.timeout_s:
                returned = await self._value(batch)
            else:
                returned = await self._value_in_time(batch)
        finally:
            batch[0].counters = tuple(counts.copy().items())
        values = _split_results(returned, len(batch)) if self.takes_batches else [returned]
        stored = []
        for call, value in zip(batch, values, strict=True):
            try:
                stored.append(self._keep(call, value))
            except Exception as error:  # the other results of the batch are paid for
                call.error = error
                stored.append(b"")
        return stored

    def _keep(self, call: Call, value: Any) -> bytes:
        """Give an item its value, and return what is to be remembered."""
        if not (self.remembers or self.pickles):
            with suppress(Exception):  # the next call may change it; what has no copy is passed on
                value = copied(value)
            call.value, call.value_bytes = value, weight(value)
            return b""
        try:
            call.pickled = Pickled(
                *self._results.of(value), call.counters, tuple(call.files.items())
            )
        except Exception as error:
            add_note(error, f"The result, a {type(value).__qualname__}, cannot be pickled.")
            raise
        judge = getattr(type(self._built), "is_failed_outcome", None)
        call.is_failure = judge is not None and judge(value)
        stored = call.pickled.encoded() if self.remembers and not call.is_failure else b""
        if len(stored) > RESULT_BYTES_MAX:
            raise ValueError(
                f"a remembered result takes at most {RESULT_BYTES_MAX >> 20} MiB: write it to a "
                "file or a tag, and return the name"
            )
        return stored

    async def _value_in_time(self, batch: Sequence[Call]) -> Any:
        try:
            async with asyncio.timeout(self.timeout_s) as limit:
                return await self._value(batch)
        except TimeoutError as error:
            if not limit.expired():
                raise
            late = TimeoutError(f"the call exceeded its time limit of {self.timeout_s:g} s")
            raise late from error.__cause__  # which says where it was

    async def _value(self, batch: Sequence[Call]) -> Any:
        function = batch[0].function or self._built
        if self.takes_batches:
            rows = [call.arguments_for_try() for call in batch]
            arguments = tuple(list(column) for column in zip(*rows, strict=True))
        else:
            arguments = batch[0].arguments_for_try()
        if self._is_async:
            value = function(*arguments)
        else:
            value = await self.host.in_thread(lambda: self._listed(function(*arguments)))
        if inspect.isawaitable(value):
            value = await value
        if self.lists and isinstance(value, AsyncIterable):
            return [one async for one in value]
        return self._listed(value)

    def _listed(self, value: Any) -> Any:
        return list(value) if self.lists and isinstance(value, Iterator) else value


def _split_results(returned: Any, count: int) -> list[Any]:
    """Return the results of a batch, which may also be the rows of an array. Raises BadBatch."""
    is_list = isinstance(returned, Sized) and not isinstance(returned, str | bytes | Mapping | set)
    if not is_list or hasattr(returned, "columns"):  # iterating a table yields its columns
        found = f"a value of type {type(returned).__qualname__}"
    elif len(returned) != count:
        found = f"a list of length {len(returned)}"
    else:
        return list(returned)
    raise BadBatch(
        "with batch_size, the function must return a list with one result for each item, in the "
        f"same order; for a batch of {count} it returned {found}"
    )


def weight(value: Any, depth: int = WEIGHED_DEPTH) -> int:
    """Roughly the bytes that a value takes."""
    kind = type(value)
    if kind is str or kind is bytes:
        return len(value)
    if kind not in (dict, list, tuple):
        inner = getattr(value, "__dict__", None) if depth else None
        return getsizeof(value, 0) + (weight(inner, depth - 1) if type(inner) is dict else 0)
    parts = list(value.values()) if kind is dict else value
    some = parts[:: 1 + len(parts) // WEIGHED_PARTS] if depth else ()
    inside = sum(weight(one, depth - 1) for one in some) * len(parts) // max(1, len(some))
    return getsizeof(value) + inside
