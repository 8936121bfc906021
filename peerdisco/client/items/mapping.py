"""`peerdisco.map`, which runs the built-in `map` as a job, and `Map`, which reads the results.

A `Map` holds the list of finished batches, but the values of only one batch at a time. Everything
else stays in the cluster, so any program can read the results again, even after the job was killed.
"""

import operator
import sys
import threading
import time
from bisect import bisect_right, insort
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable, Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from functools import partial
from http import HTTPStatus
from typing import Any, Literal, NoReturn, SupportsIndex, Unpack, overload

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import (
    BadJob,
    NoCluster,
    NotFound,
    PeerdiscoError,
    Unavailable,
)
from peerdisco.client.items.echo import Echo
from peerdisco.client.items.item_job import Failure, ItemJob
from peerdisco.client.items.iterators import Counted, in_threads
from peerdisco.client.items.resumption import Resumed
from peerdisco.client.job import Job
from peerdisco.client.jobs import left_running
from peerdisco.client.jobs.future import VERSION_NEVER
from peerdisco.client.jobs.links import link_to_job
from peerdisco.client.jobs.plain_names import ask_for_full_name
from peerdisco.client.jobs.progress import Show, is_interactive, new_display
from peerdisco.client.option_types import MapOptions
from peerdisco.client.resolve import Peer, connect
from peerdisco.client.steps.current import Steps, peeking
from peerdisco.client.transport.forking import at_exit
from peerdisco.client.waiting import wait_for_result
from peerdisco.items.blocks import ITEMS_MAX
from peerdisco.spec.calls.asynchrony import is_async
from peerdisco_common.plural import plural
from peerdisco_common.rest.jobs import DoneBatch, JobView
from peerdisco_common.urls import BLOB, blob_id

POLL_S = 1.0
"""The duration of a long poll for batches, after which progress and warnings are refreshed."""
FRAME_S = 0.2
"""Minimum time between two updates of the progress."""
STATUS_TIMEOUT_S = 2.0
"""Timeout of the status request for the display, which must not delay results."""
READ_AHEAD_MAX = 8
"""How many batches are downloaded at once; a large cluster finishes many in a round trip."""
READ_AHEAD_BYTES_MAX = 4 << 20
"""A batch above this size is not read ahead."""


_FIRST = operator.attrgetter("first")


def map[T](  # noqa: A001 - it stands for the builtin
    function: Callable[..., Awaitable[T]] | Callable[..., T],
    /,
    *iterables: Iterable[Any],
    name: str | None = None,
    peer: Peer = None,
    return_exceptions: bool = False,
    show: Show = None,
    show_output: bool | None = None,
    resume: Map[Any] | Job | str | None = None,
    concurrency: int | None = None,
    rate: str | None = None,
    remember: str | None = None,
    max_calls: int | None = None,
    accept_remembered: bool | Literal["pay_again"] = False,
    wait_for_remembered: bool = True,
    batch_size: int | None = None,
    max_failures: int | None = None,
    scratch_files: bool | None = None,
    **options: Unpack[MapOptions],
) -> Map[T]:
    """Call a function on each item in parallel on the cluster, like the built-in `map`.

    Args:
        function: A function or `async def` that takes one argument from each iterable.
        iterables: The items, which must be picklable. The iterables are consumed immediately, until
            the shortest one ends.
        name: The prefix of the job's name. The default is `map`.
        peer: The `host:port` of any node, or a client string. See `connect` for the default.
        return_exceptions: Whether to return a failed item's exception instead of raising it.
        show: Whether to show progress. The default comes from `PEERDISCO_SHOW`. If that variable is
            unset, progress is shown in terminals and notebooks.
        show_output: Whether to show what the function prints. By default, the output is shown in
            terminals and notebooks.
        resume: An earlier map, or its name. The call waits for that map to end. Items that
            succeeded there with the same arguments keep their results, even if the function has
            changed.
        concurrency: The maximum number of simultaneous calls across the whole job. Plain functions
            then run in threads. The default is 100 for an `async def`, and otherwise one call per
            worker process.
        rate: A rate limit for the whole job, such as `"500/min"`.
        remember: The name of a tag in which to memoize results by their arguments, for this job and
            for later jobs.
        max_calls: The maximum number of calls, including those of a resumed map. The job fails
            instead of exceeding this number.
        accept_remembered: Whether to use memoized results even though the function has changed.
            `"pay_again"` also allows calls whose results an upgrade may have made unfindable.
        wait_for_remembered: Whether to wait for running jobs with the same `remember` name first.
        batch_size: If set, the function receives a list of up to this many items from each
            iterable, and must return a list of the same length. Limits count each batch as one
            call, but results are memoized per item.
        max_failures: The number of failed items after which the job stops making calls and fails.
        scratch_files: Whether to discard the files that the function leaves in its working
            directory. By default, they are kept with the job.
        options: Further options of `Job.run`, such as `timeout`, `cpus` or `memory`.

    Returns:
        A `Map` of the results, as soon as the cluster has stored all items.

    Raises:
        BadInput, BadJob, TypeError: An item or an option is invalid. Nothing was submitted.
        NoCluster, Unavailable, Refused: The cluster is unreachable or rejected the job.

    Example:
        >>> import peerdisco
        >>> list(peerdisco.map(pow, [2, 3, 4], [2, 2, 2]))
        [4, 9, 16]
    """
    if not (callable(function) and iterables):
        raise TypeError("map() takes a callable, and then at least one iterable of its arguments")
    _check_length(iterables)
    resumed_name = None
    if resume is not None:
        peer, resumed_name = _resolve_resume(resume, peer)
    given = {
        **options,
        "show_output": show_output,
        "concurrency": concurrency,
        "rate": rate,
        "remember": remember,
        "max_calls": max_calls,
        "batch_size": batch_size,
        "max_failures": max_failures,
        "scratch_files": scratch_files,
        "accept_remembered": accept_remembered,
        "wait_for_remembered": wait_for_remembered,
    }
    arguments = zip(*iterables, strict=False)
    items = ItemJob.of_items(function, arguments, name, peer, given, resumed_name, iterables)
    if resumed_name is not None:
        Steps.current.work.excuse_job(resumed_name)
    if items.resumed is not None:
        sys.stderr.write(f"peerdisco: resuming {resumed_name}: {items.resumed}\n")
    if items.has_other_function:
        sys.stderr.write(
            "peerdisco: the function may have changed, and its earlier results are kept. To "
            "compute all results with the new function, leave out `resume`\n"
        )
    results: Map[T] = Map.__new__(Map)
    results._begin(items, items.count, True, return_exceptions, show)  # noqa: SLF001 - it is a constructor
    if rate or max_calls or remember or concurrency or is_async(function):
        results._is_paid = True  # noqa: SLF001
        left_running.watch(items.job.cluster, items.job.name)
    return results


def _check_length(iterables: Iterable[Iterable[Any]]) -> None:
    """Raise BadJob without reading any item if the iterables are known to be too long."""

    def is_too_long(items: Iterable[Any]) -> bool:
        # Other types may compute their length, or count other things than they yield.
        return isinstance(items, range | list | tuple) and bool(items[ITEMS_MAX : ITEMS_MAX + 1])

    if all(is_too_long(items) for items in iterables):
        raise BadJob(
            f"a map takes at most {ITEMS_MAX:,} items, and this one has more: split it into "
            "several maps, or pass ranges or file names as items"
        )


class Map[T]:
    """The results of `peerdisco.map`, in the order of the items. This class is thread-safe.

    You can iterate with `for` or `async for`, or read `results[index]`, as often as you like. Each
    access waits for the items that it needs. Reading a failed item raises the item's exception, but
    does not stop the job. If the job ended before an item ran, reading that item raises the same
    error as `Job.result`.

    Construct a `Map` yourself to read the results of a map that another program started.

    Args:
        name: The job's full name, or the `name` that was passed to `map` if that name is unique.
        peer: The `host:port` of any node, or a client string. See `connect` for the default.
        trusted: Whether to unpickle objects that could run code, as for `result_iterator`.
        return_exceptions: Whether to return a failed item's exception instead of raising it.
        show: Whether to show progress while waiting, as for `peerdisco.map`.
        show_output: Whether to copy what the function prints to standard error while waiting. By
            default, up to 1,000 lines are shown in terminals and notebooks.

    Attributes:
        name: The job's full name.
        job: The underlying `Job`, which reports the status and events.
        return_exceptions: Whether exceptions are returned as values. You can change this at any
            time.
        resumed: None unless the map was started with `resume`. Otherwise, the number of items
            `taken` from the earlier map, and the numbers that run because they `failed`, were
            `unfinished` or are `new`.

    Example:
        >>> import peerdisco
        >>> results = peerdisco.map(int, ["1", "two"], return_exceptions=True)
        >>> results[0]
        1
        >>> results[1]
        ValueError("invalid literal for int() with base 10: 'two'")
    """

    def __init__(
        self,
        name: str,
        peer: Peer = None,
        trusted: bool = False,
        *,
        return_exceptions: bool = False,
        show: Show = None,
        show_output: bool | None = None,
    ) -> None:
        if not isinstance(name, str):
            raise TypeError(
                f"Map() finds a map by its name, a string; got {name!r:.100}. To run a function, "
                "call peerdisco.map(), in lower case"
            )
        cluster = connect(peer)
        items = ItemJob.named(
            name if "@" in name else _find_unique_map(cluster, name), cluster, trusted
        )
        count = items.poll(0.0, after=0).items  # it refuses a job of another kind
        items.echo = Echo(items.job.name, show_output)
        self._begin(items, count, trusted, return_exceptions, show)

    def _begin(
        self, items: ItemJob, count: int, trusted: bool, return_exceptions: bool, show: Show
    ) -> None:
        self.job, self.name = items.job, items.job.name
        self.return_exceptions = return_exceptions
        if return_exceptions:
            Steps.current.work.excuse_items(self.name)
        self.resumed: Resumed | None = items.resumed
        self._items = items
        self._count = count
        self._is_trusted = trusted
        self._progress = _Progress(items.job, show)
        self._lock = threading.Lock()
        self._done: list[DoneBatch] = []
        """The finished batches, in the order in which they finished."""
        self._sorted: list[DoneBatch] = []
        self._missing = count
        self._has_ended = self._is_purged = self._is_paid = False
        self._latest: tuple[int, list[Any]] = (0, [])
        """The first index and the results of the batch that was last read by indexing."""

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[T]:
        with self._reporting_early_end():
            for first, results in self._read(self._in_order()):
                for index, result in enumerate(results, first):
                    yield (
                        self._raise_or_return(index, result) if type(result) is Failure else result
                    )

    async def __aiter__(self) -> AsyncIterator[T]:
        async for first, results in in_threads(self._read(self._in_order())):
            for index, result in enumerate(results, first):
                yield self._raise_or_return(index, result) if type(result) is Failure else result

    def __reversed__(self) -> Iterator[T]:
        # Python's default would take an item's IndexError for the end of the sequence.
        return (self._get(index, is_alone=False) for index in reversed(range(self._count)))

    @overload
    def __getitem__(self, index: SupportsIndex) -> T: ...

    @overload
    def __getitem__(self, index: slice) -> list[T]: ...

    def __getitem__(self, index: SupportsIndex | slice) -> T | list[T]:
        if isinstance(index, slice):
            return [self._get(number, is_alone=False) for number in range(self._count)[index]]
        return self._get(index, is_alone=True)

    def _get(self, index: SupportsIndex, *, is_alone: bool) -> T:
        number = operator.index(index)
        if not -self._count <= number < self._count:
            raise IndexError(f"map {self.name} has no item {number}: it has {self._count}")
        number %= self._count
        first, results = self._latest
        if not first <= number < first + len(results):
            with closing(self._read(self._in_order(number, number + 1))) as batches:
                first, results = self._latest = next(batches)
        result = results[number - first]
        value: T = (
            self._raise_or_return(number, result, is_alone) if type(result) is Failure else result
        )
        return value

    def as_completed(self) -> Iterator[tuple[int, T]]:
        """Yield `(index, value)` for each item as soon as the item finishes.

        The iterator supports `len`, so progress bars such as tqdm can show the total.
        """
        return Counted(self._as_completed(), self._count)

    def _as_completed(self) -> Generator[tuple[int, T]]:
        with self._reporting_early_end():
            for first, results in self._read(self._in_completion_order()):
                for index, result in enumerate(results, first):
                    yield (
                        index,
                        self._raise_or_return(index, result) if type(result) is Failure else result,
                    )

    @contextmanager
    def _reporting_early_end(self) -> Iterator[None]:
        """Warn if the caller stops iterating while the job is still making calls that cost money.

        This happens, for example, after an exception in the body of a `for` loop.
        """
        try:
            yield
        except GeneratorExit:
            if self._is_paid and self._missing and not (self._has_ended or sys.is_finalizing()):
                left_running.report_if_running(self.job.cluster, self.name)
            raise

    def finished(self) -> Iterator[tuple[int, T]]:
        """Yield `(index, value)` in order for the items that have finished so far, without waiting.

        This also works after the job was killed. Failed items are skipped unless
        `return_exceptions` is set.
        """
        self._catch_up()
        done = [batch for batch in self._done if batch.first < self._count]
        for first, results in self._read(iter(sorted(done, key=_FIRST))):
            for index, result in enumerate(results, first):
                if type(result) is not Failure:
                    yield index, result
                elif self.return_exceptions:
                    yield index, self._raise_or_return(index, result)

    def _catch_up(self) -> None:
        with self._waiting():
            while self._missing and not self._has_ended and self._poll(len(self._done), 0.0):
                pass

    def done(self) -> bool:
        """Return True if all items have finished or the job has ended."""
        is_done = self._has_ended or not self._missing or self.job.done()
        if is_done:
            if (
                self.job.cluster.ends_with_us
            ):  # The map may have files, which nobody can fetch later.
                self._catch_up()
            Steps.current.note_ended(self.name)
        return is_done

    def cancel(self) -> bool:
        """Stop the job and return True, or return False if it has already succeeded or failed.

        The results of finished items remain readable.
        """
        return self.job.cancel()

    def purge(self) -> None:
        """Stop the job, and delete it with its items and results."""
        self.job.purge()
        self._is_purged, self._latest = True, (0, [])

    def __repr__(self) -> str:
        return f"<Map {self.name} of {plural(self._count, 'item')}>"

    def _repr_html_(self) -> str:
        return link_to_job(repr(self), self.name, self.job.cluster)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle only the map's name and options.

        As with a `Job`, the unpickled copy connects to the default cluster.
        """
        again = partial(Map, return_exceptions=self.return_exceptions, show=self._progress.show)
        if (show_output := self._items.echo.show_output) is not None:
            again = partial(again, show_output=show_output)
        return again, (self.name, None, self._is_trusted)

    def _in_order(self, index: int = 0, stop: int | None = None) -> Iterator[DoneBatch | int]:
        """Yield finished batches in item order, starting with the batch that contains `index`.

        While the next batch is unfinished, this yields the number of finished batches. See `_read`.
        """
        while index < (self._count if stop is None else stop):
            known = len(self._done)
            position = bisect_right(self._sorted, index, key=_FIRST)
            batch = self._sorted[position - 1] if position else None
            if batch is not None and batch.first <= index < batch.first + batch.count:
                index = batch.first + batch.count
                yield batch
            else:
                yield known

    def _in_completion_order(self) -> Iterator[DoneBatch | int]:
        """Yield the job's batches in the order in which they finish.

        While no new batch is available, this yields the number of finished batches. See `_read`.
        """
        position = 0
        remaining = self._count
        while remaining:
            if position == len(self._done):
                yield position
                continue
            batch = self._done[position]
            position += 1
            if batch.first < self._count:  # the job of an Executor may have grown
                remaining -= batch.count
                yield batch

    def _read(self, batches: Iterator[DoneBatch | int]) -> Generator[tuple[int, list[Any]]]:
        """Download each batch, and yield `(index of its first item, list of results)`.

        While the next batch is not done, `batches` yields how many done batches it has seen.
        """
        ahead: deque[tuple[DoneBatch, Future[bytes | None]]] = deque()
        while True:
            if self._is_purged:  # its blobs could still be read, until the nodes collect them
                raise NotFound(
                    HTTPStatus.NOT_FOUND, f"map {self.name} was purged, with its results"
                )
            with self._waiting():
                if ahead:
                    batch, download = ahead.popleft()
                elif (awaited := self._await_next(batches)) is not None:
                    batch = awaited
                    download = None
                else:
                    return
                while len(ahead) < READ_AHEAD_MAX:
                    following = next(batches, 0)
                    if type(following) is not DoneBatch:
                        break
                    ahead.append((following, _download(self.job.cluster, following)))
                results = self._items.read(batch, wait_for_result(download) if download else None)
            yield batch.first, results

    def _await_next(self, batches: Iterator[DoneBatch | int]) -> DoneBatch | None:
        """Wait for the next batch to finish and return it, or return None if no batches remain.

        Raises the job's error if the job has ended without finishing that batch.
        """
        while isinstance(batch := next(batches, None), int):
            has_ended = self._has_ended  # read first: another thread may be adding batches
            if batch < len(self._done):
                continue
            if has_ended:
                self._raise_job_error()
            with self._progress.frame():
                self._poll(batch, POLL_S)
                if self._has_ended or not self._missing:
                    self._progress.finish()
        return batch

    def _poll(self, seen: int, wait_s: float) -> bool:
        """Ask the cluster for newly finished batches, and return True if there are any.

        `seen` is the number of finished batches that the caller already knows.
        """
        had_files = self._items.has_files
        page = self._items.poll(wait_s, after=seen)
        with self._lock:
            for batch in page.batches[len(self._done) - seen :]:
                if batch.first < self._count:
                    insort(self._sorted, batch, key=_FIRST)
                    self._missing -= batch.count
                self._done.append(batch)
            self._has_ended |= page.is_last
            is_complete = self._has_ended or not self._missing
            if self._items.has_files and (is_complete or not had_files):
                if is_complete or not self.job.cluster.ends_with_us:
                    self._report_files()
                else:  # The program may stop reading before the map is complete.
                    at_exit(self._report_files)
        return bool(page.batches)

    def _report_files(self) -> None:
        self._progress.hide()
        with suppress(NotFound):  # The program has purged the map.
            self.job._report_files()  # noqa: SLF001 - A map does not wait for its job.

    @contextmanager
    def _waiting(self) -> Iterator[None]:
        """Wrap code that waits for results, and hide the progress display afterwards.

        Progress is shown only during such waits, so it never mixes with the program's output.
        """
        try:
            yield
        except KeyboardInterrupt as interrupt:
            if advice := self._how_to_stop():
                interrupt.add_note(advice)
                left_running.announce_interrupt(interrupt)
            raise
        except NotFound:
            self.job.status()  # if the job was purged, that is the clearer error
            raise
        finally:
            self._progress.hide()

    def _raise_or_return(self, index: int, failure: Failure, is_alone: bool = False) -> Any:
        """Raise a failed item's exception, or return it if `return_exceptions` is set.

        Unless the item is read alone, its exception also ends the reading of the other items, and
        so tells a scheduled program that the map as a whole has failed.
        """
        error = failure.exception
        if self.return_exceptions:
            Steps.current.work.excuse_items(self.name)
            return error
        if is_alone:
            Steps.current.work.excuse_items(self.name, index)
        else:
            Steps.current.work.excuse_job(self.name)
        heading = f"Map {self.name} has failed for item "
        notes = [*vars(error).get("__notes__", ())]
        # The same exception may have been raised before: drop the note that it got then.
        notes = [note for note in notes if not str(note).startswith(heading)]
        others = (
            "With return_exceptions=True, exceptions are returned as values, and the other "
            "results can be read."
        )
        new_note = "\n".join(
            filter(
                None, [f"{heading}{index}. {others}", self._how_to_stop(), self._how_to_resume()]
            )
        )
        vars(error)["__notes__"] = [*notes, new_note]
        raise error

    def _how_to_stop(self) -> str:
        """Return a message that explains how to stop the job and how to read its results later.

        Returns "" if the job has nothing left to do.
        """
        if self._has_ended or not self._missing:
            return ""
        stopping = left_running.how_to_stop(self.name, is_embedded=self.job.cluster.ends_with_us)
        return f'{stopping}, and peerdisco.Map("{self.name}") has its results.'

    def _how_to_resume(self) -> str:
        when = "While this program runs" if self.job.cluster.ends_with_us else "After a fix"
        return (
            f'{when}, peerdisco.map(function, items, resume="{self.name}") runs only the items '
            "that have no value."
        )

    def _raise_job_error(self) -> NoReturn:
        """Raise the error that ended the job early, noting how many items had finished."""
        try:
            self.job.result(show=False)
        except Exception as error:
            if done := self._count - self._missing:
                error.add_note(
                    f"{done} of {self._count} items were done; "
                    f'peerdisco.Map("{self.name}").finished() has their results.\n'
                    + self._how_to_resume()
                )
            raise
        raise PeerdiscoError(
            f"job {self.name} has finished, but lacks {self._missing} of its results"
        )


class _Progress:
    def __init__(self, job: Job, show: Show) -> None:
        self.show = show
        self._job = job
        self._display = new_display(show, job.cluster, default=is_interactive())
        self._status: JobView | None = None
        self._drawing = threading.Lock()

    @contextmanager
    def frame(self) -> Iterator[None]:
        """Show the progress display while the `with` block runs.

        The display stays for at least `FRAME_S` seconds, so that it can be read.
        """
        began = time.monotonic()
        if self._display is not None:
            self._draw(self._status)  # at once, so that it hardly flickers
            self._draw(self._refresh())
        yield
        if self._display is not None:
            time.sleep(max(began + FRAME_S - time.monotonic(), 0))  # noqa: TID251 - a client

    def hide(self) -> None:
        """Remove the progress display from the terminal until the next frame."""
        with self._drawing:
            if self._display is not None:
                self._display.stop(erase=True)

    def finish(self) -> None:
        """Leave the last status on the screen."""
        if self._display is not None:
            self._draw(self._refresh(POLL_S))
        with self._drawing:
            display = self._display
            self._display = None
            if display is not None:
                display.stop()

    def _draw(self, status: JobView | None) -> None:
        with self._drawing:
            if self._display is not None and status is not None:
                self._display.update(status)

    def _refresh(self, wait_s: float = 0.0) -> JobView | None:
        """Fetch the job's status, or return None if the cluster is unavailable.

        The request waits up to `wait_s` seconds for the job to end.
        """
        try:
            with peeking():
                self._status = self._job.cluster.job(
                    self._job.name, since=VERSION_NEVER, wait_s=wait_s, patience_s=STATUS_TIMEOUT_S
                )
        except NoCluster, Unavailable:
            return None
        return self._status


def _download(cluster: Cluster, batch: DoneBatch) -> Future[bytes | None]:
    """Start downloading a batch's results in the background, and return a future of the bytes.

    The future's result is None if the blob is large or cannot be read.

    The blob is not unpickled yet: that may import a module which is waiting for these results. The
    thread is in no pool, since the program's exit would wait for a pool.
    """
    data: Future[bytes | None] = Future()

    def download() -> None:
        content = None
        with suppress(Exception), cluster.open_blob(blob_id(batch.url)) as blob:
            content = blob.read() if len(blob) <= READ_AHEAD_BYTES_MAX else None
        data.set_result(content)

    if batch.url.startswith(BLOB):
        with suppress(RuntimeError):  # no thread starts while the program exits
            threading.Thread(target=download, name="peerdisco-read", daemon=True).start()
            return data
    data.set_result(None)
    return data


def _resolve_resume(resume: object, peer: Peer) -> tuple[Cluster, str]:
    """Resolve the `resume` argument to a cluster and the name of the job to resume.

    Without `peer`, a `Map` or `Job` object is resumed on its own cluster.
    """
    job = resume.job if isinstance(resume, Map) else resume
    if isinstance(job, Job):
        return job.cluster if peer is None else connect(peer), job.name
    if not (isinstance(job, str) and job):
        raise TypeError(f"resume takes an earlier Map or its name; got {resume!r:.100}")
    cluster = connect(peer)
    try:
        return cluster, job if "@" in job else _find_unique_map(cluster, job)
    except NotFound as error:
        raise BadJob(f"cannot resume: {error}") from None


def _find_unique_map(cluster: Cluster, name: str) -> str:
    """Resolve a map's short name to its full job name.

    Raises NotFound if no job matches. Raises BadJob if several match, because a guess could read
    the wrong map's results.
    """
    jobs = list(cluster.all_jobs(f"{name}@"))
    if not jobs:
        hint = "`peerdisco job list` shows all jobs"
        if cluster.ends_with_us:
            hint = "an embedded node has only the maps of the program that started it"
        raise NotFound(HTTPStatus.NOT_FOUND, f"no map is named {name!r}; {hint}")
    if len(jobs) == 1:
        return jobs[0].name
    raise BadJob(ask_for_full_name(name, jobs))
