"""The state of one item in a task (`Call`), and the wrapper that calls the function (`Callee`)."""

import asyncio
import inspect
from collections.abc import AsyncIterable, Callable, Iterator, Mapping, Sequence, Sized
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from sys import getsizeof
from typing import Any

from peerdisco.dataflow.remembered import Pickled
from peerdisco.dataflow.snapshot_records import deep_copy
from peerdisco.program.generators import find_drawn
from peerdisco.program.per_process import resolve_per_process
from peerdisco.spec.calls.asynchrony import is_async, is_per_process, unwrap_callable
from peerdisco.spec.calls.call_limits import RESULT_BYTES_MAX
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.running_task import CALL_COUNTS, CallHost
from peerdisco.worker.calls.hosts import hosts_in
from peerdisco.worker.calls.keys import identify
from peerdisco.worker.failure import add_note
from peerdisco.worker.items.results import ResultPickles

CALL_BYTES = 400
"""The estimated memory overhead of a call, excluding its arguments and result."""
SIZE_DEPTH_MAX = 3
SIZE_SAMPLES = 32
ARGUMENT_BYTES_MAX = 1 << 20
"""The maximum size of the arguments that are stored, for inspection, with a memoized result."""


class BadBatch(ValueError):
    """Raised if a function with `batch_size` does not return exactly one result per item."""


@dataclass(slots=True, eq=False)
class Call:
    """The state of one input item, from its first attempt to its outcome.

    Once `is_done` is set, the outcome is in `error`, `value` or `pickled`.

    Attributes:
        arguments: Returns the arguments, which the function may mutate.
        renewed: Returns fresh arguments for a retry, if `arguments` does not already do so.
        context: Any data that the task needs together with the result.
        function: Overrides the task's function, for example if the arguments are a part of it.
        key: The hash of the arguments, if results are memoized.
        versions, files: See `Identity`.
        equals: Later items with the same key, which receive this item's outcome.
        tries: The number of times that the function was called for this item.
        refusals: The number of throttled responses, such as HTTP 429.
        retries: The number of retries after transient errors.
        hosts: The host names that occur in the arguments.
        batch_size_max: The maximum size of the item's next batch, after a larger batch failed.
        is_repeated: Whether the value comes from a call for an equal item in the same job.
        has_begun: Whether the item has left the queue of items awaiting their first attempt.
        is_bad_record: Whether a server error was the item's fault, or None for any other error.
        is_failure: Whether the returned value represents a failure, such as a failed shell command.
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
        """Return the call's value, unpickling it if necessary, or raise the call's error."""
        if self.error is not None:
            raise self.error
        return self.value if self.pickled is None else self.pickled.loaded()


@dataclass(slots=True)
class Callee:
    """Calls the user's function, handling async code, batches, timeouts and result pickling.

    Attributes:
        remembers: Whether results are memoized.
        pickles: Whether the task needs the results as pickles instead of objects.
        lists: Whether a returned generator is exhausted as part of the call.
        takes_batches: Whether the function takes a list for each argument, and returns a list.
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
        """Compute an item's size, hosts and memoization key, on the task's own thread.

        If that fails, the item is marked as done, with the error.
        """
        try:
            arguments = call.arguments()
            call.size += estimate_size(arguments)
            call.hosts = hosts_in(arguments)
            if self.remembers:
                call.key, call.versions, call.files, _ = identify(arguments)
        except Exception as error:
            add_note(error, "The arguments cannot be compared with those of remembered results.")
            call.error = error
            call.is_done = True
        else:
            if self.remembers and call.size <= ARGUMENT_BYTES_MAX:
                call.stored_arguments = self._pickle_arguments(arguments)

    def _pickle_arguments(self, arguments: tuple[Any, ...]) -> bytes:
        try:
            return Pickled(*self._arguments.of(arguments)).encoded()
        except Exception:
            return b""

    async def build(self) -> None:
        """Construct a `per_process` function on the thread or event loop that will call it.

        For example, an aiohttp session must be created on its own event loop.
        """
        if self._built is not None:
            return
        instance = function = self.function
        if is_per_process(function) and unwrap_callable(function) and not is_async(function):
            instance = await self.host.in_thread(partial(resolve_per_process, function))
        elif is_per_process(function):
            instance = resolve_per_process(function)
            await self.host.enter(instance.func if isinstance(instance, partial) else instance)
        self._is_async = is_async(instance)
        self._built = instance

    async def run(self, batch: Sequence[Call]) -> list[bytes]:
        """Call the function once for a batch, and return the bytes to memoize for each item.

        Exceptions from the function propagate.
        """
        counts: dict[str, int] = {}
        CALL_COUNTS.set(counts)
        for call in batch:
            call.error = None
            call.counters = ()
        try:
            if not self.timeout_s:
                returned = await self._invoke(batch)
            else:
                returned = await self._invoke_with_timeout(batch)
        finally:
            batch[0].counters = tuple(counts.copy().items())
        values = _split_results(returned, len(batch)) if self.takes_batches else [returned]
        stored = []
        for call, value in zip(batch, values, strict=True):
            try:
                stored.append(self._set_result(call, value))
            # Keep the batch's other results, which are already paid for.
            except Exception as error:
                call.error = error
                stored.append(b"")
        return stored

    def _set_result(self, call: Call, value: Any) -> bytes:
        """Store a result in its item, and return the bytes to memoize (empty if there are none)."""
        if not (self.remembers or self.pickles):
            # Copy the value if possible, because the next call may mutate it.
            with suppress(Exception):
                value = deep_copy(value)
            call.value_bytes = estimate_size(value)
            call.value = value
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
        # A task that has drawn from a copied generator will fail, and must leave no results.
        is_kept = self.remembers and not call.is_failure and not find_drawn()
        stored = call.pickled.encoded() if is_kept else b""
        if len(stored) > RESULT_BYTES_MAX:
            raise ValueError(
                f"a remembered result can be at most {RESULT_BYTES_MAX >> 20} MiB: write it to a "
                "file or a tag, and return the name"
            )
        return stored

    async def _invoke_with_timeout(self, batch: Sequence[Call]) -> Any:
        try:
            async with asyncio.timeout(self.timeout_s) as limit:
                return await self._invoke(batch)
        except TimeoutError as error:
            if not limit.expired():
                raise
            late = TimeoutError(f"the call exceeded its time limit of {self.timeout_s:g} s")
            raise late from error.__cause__  # The cause shows where the call was waiting.

    async def _invoke(self, batch: Sequence[Call]) -> Any:
        function = batch[0].function or self._built
        if self.takes_batches:
            rows = [call.arguments_for_try() for call in batch]
            arguments = tuple(list(column) for column in zip(*rows, strict=True))
        else:
            arguments = batch[0].arguments_for_try()
        if self._is_async:
            value = function(*arguments)
        else:
            value = await self.host.in_thread(lambda: self._drain(function(*arguments)))
        if inspect.isawaitable(value):
            value = await value
        if self.lists and isinstance(value, AsyncIterable):
            return [row async for row in value]
        return self._drain(value)

    def _drain(self, value: Any) -> Any:
        return list(value) if self.lists and isinstance(value, Iterator) else value


def _split_results(returned: Any, count: int) -> list[Any]:
    """Convert a batch function's result to a list, raising BadBatch unless it has `count` items."""
    is_list = isinstance(returned, Sized) and not isinstance(returned, str | bytes | Mapping | set)
    if not is_list or hasattr(returned, "columns"):  # iterating a table yields its columns
        description = f"a value of type {type(returned).__qualname__}"
    elif len(returned) != count:
        description = f"a list of length {len(returned)}"
    else:
        return list(returned)
    raise BadBatch(
        "with batch_size, the function must return a list with one result for each item, in the "
        f"same order; for a batch of {count} it returned {description}"
    )


def estimate_size(value: Any, depth: int = SIZE_DEPTH_MAX) -> int:
    """Estimate the memory size of a value in bytes, sampling large containers."""
    kind = type(value)
    if kind is str or kind is bytes:
        return len(value)
    if kind not in (dict, list, tuple):
        inner = getattr(value, "__dict__", None) if depth else None
        return getsizeof(value, 0) + (estimate_size(inner, depth - 1) if type(inner) is dict else 0)
    parts = list(value.values()) if kind is dict else value
    sample = parts[:: 1 + len(parts) // SIZE_SAMPLES] if depth else ()
    inside = (
        sum(estimate_size(part, depth - 1) for part in sample) * len(parts) // max(1, len(sample))
    )
    return getsizeof(value) + inside
