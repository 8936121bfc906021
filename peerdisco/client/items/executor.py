"""`Executor`, which implements the `concurrent.futures` interface on a cluster.

This module contains the public interface. `dispatcher.py` sends the calls and reads the results.
"""

import operator
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from concurrent import futures
from functools import partial
from itertools import islice
from queue import Empty, SimpleQueue
from types import TracebackType
from typing import Any, Literal, Unpack

from peerdisco.client.cluster import Cluster
from peerdisco.client.items.dispatcher import Dispatcher
from peerdisco.client.items.function_names import function_name
from peerdisco.client.items.item_job import ItemJob
from peerdisco.client.items.snapshots import NamedFunction, Snapshots
from peerdisco.client.items.watched_calls import WatchedCalls, WatchedFuture
from peerdisco.client.option_types import ExecutorOptions
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.steps.current import Steps
from peerdisco.client.submitting.stages import RESOURCES, check_resources
from peerdisco.client.waiting import create_future, take_next
from peerdisco.messages import Capacity, Resources
from peerdisco.spec.resources import tasks_at_once


class Executor(futures.Executor):
    """A `concurrent.futures.Executor` that runs calls on a cluster.

    Calls that are submitted close together share one job, which is deleted once their results have
    been read. A call can be cancelled until it has been sent to the cluster.

    Args:
        max_workers: The maximum number of simultaneous calls. The default is one per task slot.
        initializer: A function to run in each worker process before its first call. If the
            initializer fails, all futures and later `submit` calls raise `BrokenExecutor`.
        initargs: The arguments for `initializer`.
        peer: The `host:port` of any node, or a client string. See `connect` for the default.
        show_output: Whether to copy what the calls print to standard error, as for `Map`.
        options: Further options of `Job.run`, such as `timeout`, `cpus` or `memory`.

    Example:
        >>> import peerdisco
        >>> with peerdisco.Executor() as executor:
        ...     executor.submit(pow, 2, 10).result()
        1024
    """

    def __init__(
        self,
        max_workers: int | None = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        *,
        peer: Peer = None,
        show_output: bool | None = None,
        **options: Unpack[ExecutorOptions],
    ) -> None:
        if max_workers is not None:
            if operator.index(max_workers) <= 0:
                raise ValueError("max_workers must be greater than 0")
            if options.get("max_cores") is not None:
                raise TypeError("max_workers and max_cores are the same limit: pass only one")
            options["max_cores"] = operator.index(max_workers)
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        self._limit: int | None = options.get("max_cores")
        self._cluster = cluster = connect(peer)
        given = {**options, "show_output": show_output}
        new_job = partial(
            ItemJob.for_calls, initializer, tuple(initargs), "executor", cluster, given
        )
        calls = new_job().calls  # refuses bad options; a job is submitted only with its first calls
        self._resources_per_call = _resources_per_call(given)
        self._dispatcher = Dispatcher(
            cluster,
            partial(new_job, calls),
            partial(_count_workers, cluster, self._limit, self._resources_per_call),
            max_workers=self._limit,
            has_initializer=initializer is not None,
        )
        self._snapshots = Snapshots(calls, self._dispatcher)
        weakref.finalize(self, self._dispatcher.close).atexit = False

    @property
    def _max_workers(self) -> int:
        """The number of calls that can run at the same time.

        Dask and other libraries read this private attribute of executors.
        """
        return self._limit or _count_workers(self._cluster, None, self._resources_per_call)

    @property
    def _broken(self) -> str:
        return self._dispatcher.broken

    def submit[**P, T](
        self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> futures.Future[T]:
        """Schedule `fn(*args, **kwargs)` on the cluster, and return a future of the result.

        Changes that you make to the arguments afterwards do not affect the call.

        Raises:
            RuntimeError: The executor has been shut down.
            BrokenExecutor: The initializer has failed.
        """
        Steps.current.refuse_in_once("use an Executor")
        is_watched = Steps.current.work.is_watched
        future: futures.Future[T] = (
            WatchedFuture(function_name(fn)) if is_watched else create_future()
        )
        self._snapshots.submit(future, fn, args, kwargs)
        return future

    def map[T](
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Call `fn` on each item in parallel, and return an iterator over the results in order.

        If the iterator raises an exception or is closed, the pending calls are cancelled.

        Args:
            fn: A function that takes one argument from each iterable.
            *iterables: The items. The map ends with the shortest iterable.
            timeout: The number of seconds from now after which the iterator raises TimeoutError
                instead of waiting for a result.
            chunksize: Ignored, because calls are batched automatically by their measured duration.
            buffersize: The maximum number of submitted calls whose results have not been yielded.
                By default, all items are submitted immediately.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and not isinstance(buffersize, int):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        Steps.current.refuse_in_once("use an Executor")
        self._dispatcher.check()
        results = _Results(self._snapshots.pin(fn), zip(*iterables, strict=False), timeout)
        results.submit(self, buffersize)
        return results.in_order(self if buffersize else None)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: FBT001, FBT002, RUF100 - as in Python
        """Stop accepting new calls.

        Args:
            wait: Whether to wait until all calls have ended. Pressing Ctrl-C during the wait stops
                the calls.
            cancel_futures: Whether to cancel the calls that have not been sent to the cluster yet.
        """
        self._dispatcher.close(cancel=cancel_futures)
        if wait:
            self._dispatcher.join()

    def kill_workers(self) -> None:
        """Shut down immediately, cancelling pending calls and stopping running calls.

        The futures of stopped calls raise BrokenExecutor, as in Python 3.14's process pools.
        """
        self._dispatcher.interrupt()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> Literal[False]:
        """Wait for all calls to finish, or stop the calls if the user pressed Ctrl-C.

        This matches a local process pool, whose workers the terminal interrupts.
        """
        if isinstance(error, KeyboardInterrupt):
            self._dispatcher.interrupt()
        else:
            self.shutdown()
        return False


def _resources_per_call(options: dict[str, Any]) -> Resources:
    given = {name: value for name in RESOURCES if (value := options.get(name)) is not None}
    return Resources(**check_resources(given))


def _count_workers(cluster: Cluster, limit: int | None, need: Resources) -> int:
    """Return how many calls with the given resource needs the cluster can run at the same time."""
    if need == Resources():
        fitting = cluster.status().slots
    else:
        nodes = (
            member for member in cluster.members() if member.state == "alive" and not member.paused
        )
        capacities = [
            Capacity(member.slots, member.memory_bytes, member.gpus, member.labels)
            for member in nodes
        ]
        fitting = sum(tasks_at_once(need, capacity) for capacity in capacities)
    return max(1, min(fitting, limit or fitting))


class _Results:
    """Collects the results of one `Executor.map`, without the overhead of a future per call."""

    def __init__(
        self, function: NamedFunction, items: Iterator[tuple[Any, ...]], timeout: float | None
    ) -> None:
        self.is_cancelled = False
        self.calls = WatchedCalls(function.name)
        self.ended: SimpleQueue[tuple[int, Any, BaseException | None]] = SimpleQueue()
        self._function = function
        self._items = items
        self._count = 0
        self._deadline = None if timeout is None else time.monotonic() + timeout

    def submit(self, executor: Executor, limit: int | None) -> None:
        snapshots = executor._snapshots  # noqa: SLF001 - this is a part of the executor
        try:
            snapshots.submit_all(self._function, islice(self._items, limit), self._new_item)
        except BaseException:
            self.is_cancelled = True
            self.calls.excuse()
            raise

    def _new_item(self) -> _Item:
        self._count += 1
        return _Item(self, self._count - 1)

    def in_order(self, executor: Executor | None) -> Iterator[Any]:
        """Yield the results in the order of the items.

        If `executor` is given, one more item is submitted for each result.
        """
        received: dict[int, tuple[Any, BaseException | None]] = {}
        index = 0
        try:
            while index < self._count:
                if executor is not None:
                    self.submit(executor, 1)
                while index not in received:
                    self._receive(received)
                if (error := received[index][1]) is not None:
                    raise error  # noqa: TRY301 - the handler only takes note
                yield received.pop(index)[0]
                index += 1
        except Exception:
            self.calls.excuse()
            raise
        finally:
            self.is_cancelled = True

    def _receive(self, received: dict[int, tuple[Any, BaseException | None]]) -> None:
        left_s = None if self._deadline is None else max(0.0, self._deadline - time.monotonic())
        try:
            index, value, error = take_next(self.ended, left_s)
        except Empty:
            raise TimeoutError("map() timed out while waiting for the next result") from None
        received[index] = (value, error)


class _Item:
    """A lightweight stand-in for the future of one item of a `map`."""

    __slots__ = ("_index", "_results")

    def __init__(self, results: _Results, index: int) -> None:
        self._results = results
        self._index = index

    def cancel(self) -> bool:
        self.set_exception(futures.CancelledError())
        return True

    def set_running_or_notify_cancel(self) -> bool:
        return not self._results.is_cancelled

    def set_result(self, result: Any, /) -> None:
        self._results.ended.put((self._index, result, None))

    def set_exception(self, exception: BaseException, /) -> None:
        self._results.calls.note_failure(exception)
        self._results.ended.put((self._index, None, exception))
