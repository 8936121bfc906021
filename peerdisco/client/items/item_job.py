"""`ItemJob`, the kind of job behind `peerdisco.map` and `Executor`, which runs numbered items.

This module uploads the items, submits the job and downloads the results. `peerdisco/items/` pickles
the items, and `peerdisco/dataflow/values/item_results.py` pickles the results.
"""

import io
import os
import sys
import time
import weakref
from bisect import bisect_right
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from http import HTTPStatus
from inspect import isasyncgenfunction
from itertools import accumulate
from typing import Any

from msgspec.structs import replace

from peerdisco.client.call_limits import limits_of, spent_by, with_code, with_env
from peerdisco.client.errors import (
    BadJob,
    JobError,
    NotFound,
    PeerdiscoError,
    Refused,
)
from peerdisco.client.items.echo import Echo
from peerdisco.client.items.function_names import function_name
from peerdisco.client.items.resumed_map import load_resumption
from peerdisco.client.items.resumption import Resumed
from peerdisco.client.job import REFUSALS, Job
from peerdisco.client.jobs.future import Outages
from peerdisco.client.jobs.progress import show_new
from peerdisco.client.jobs.traits import HASH_BYTES
from peerdisco.client.leaks import check_secrets
from peerdisco.client.names import input_tag, owner, unique_job_name
from peerdisco.client.opening import read_any
from peerdisco.client.packages.submitting import Packages
from peerdisco.client.resolve import Peer
from peerdisco.client.steps.current import Parts, Steps, current_run, has_interval
from peerdisco.client.transport.forking import PICKLING
from peerdisco.client.warnings import did_you_mean, warn
from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.record_stream import item_results
from peerdisco.dataflow.values.item_results import Failure as Failure
from peerdisco.items.blocks import BlockMaker, Call, CallMaker, Function
from peerdisco.items.parcels import Part
from peerdisco.items.sharing import Sharer
from peerdisco.jobpack import PACK_BYTES_MAX, BadPack, Unpicklable
from peerdisco.messages import Block, Library
from peerdisco.program.by_value import ByValue
from peerdisco.program.decimals import describe_context
from peerdisco.program.libraries import Imports, libraries_of
from peerdisco.program.modules import as_libraries
from peerdisco.spec.calls.asynchrony import unwrap_callable
from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco.spec.calls.call_options import CALL_OPTIONS, MAP_OPTIONS
from peerdisco.spec.job_options import OPTIONS, BadOption, Scope, accepted_by, checked
from peerdisco.spec.limits import OverLimit
from peerdisco.spec.option_checks import check_not_async
from peerdisco.worker.process.main_shim import is_in_task
from peerdisco.worker.process.waits import WAITS
from peerdisco_common.range_file import RangeFile
from peerdisco_common.rest.jobs import DoneBatch, DoneBatches, ErrorView
from peerdisco_common.urls import HIDDEN_URL

ITEM_OPTIONS = accepted_by(Scope.ITEMS)

HASHED_FUNCTION_BYTES_MAX = 1 << 20
UNLISTED_BLOBS_MAX = 256
"""The maximum number of blobs that are added to the job's input tag at a time."""


class Closed(PeerdiscoError):
    """Raised when calls cannot be added to a job because it no longer accepts any."""


def check_item_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Validate the options of an item job, and return those that are set.

    Raises TypeError or BadJob.
    """
    for name in options:
        if name in ("cache", "resume"):
            raise TypeError(
                f"the option {name!r} does not apply here. To reuse the results of an earlier map, "
                "pass that map as resume= to peerdisco.map"
            )
        if name in MAP_OPTIONS:
            raise TypeError(f"the option {name!r} is for peerdisco.map, not for an Executor")
        if name in CALL_OPTIONS:
            raise TypeError(f"the option {name!r} is only for peerdisco.map and datasets")
        if name not in ITEM_OPTIONS:
            kind = "is only for MapReduce jobs" if name in OPTIONS else "does not exist"
            hint = did_you_mean(name, (*ITEM_OPTIONS, *CALL_OPTIONS, *MAP_OPTIONS))
            hint = hint or f": use one of {', '.join(ITEM_OPTIONS)}"
            raise TypeError(f"the option {name!r} {kind}{hint}")
    options = {**options, "decimal_context": describe_context()}
    try:
        return {"owner": os.environ.get("DISCO_JOB_OWNER") or owner(), **checked(options)}
    except BadOption as error:
        raise BadJob(str(error)) from error.__cause__


class ItemJob:
    """A job that calls a function once for each item, and identifies the items by number.

    One thread may call `add` while another thread calls `poll` and `read`.

    Attributes:
        job: The `Job`, for its name and status, and to kill or purge it.
        count: The number of items that this object has submitted.
        outages: Retries requests while no node responds, once the job exists.
        echo: Shows the warnings and printed lines of the job's calls.
        calls: Pickles the calls for `add`. Only a job created by `for_calls` has this attribute.
        resumed: How many results were reused, if this object has resumed a map.
        has_other_function: Whether another function may have computed those results.
        has_files: Whether the calls that `poll` has reported have left files.
        bytes_sent, bytes_read: The total sizes of the uploaded blobs and of the results read.
    """

    def __init__(self, name: str, peer: Peer, *, trusted: bool) -> None:
        self.job = Job(name, peer)
        self.count = self.bytes_sent = self.bytes_read = 0
        self.outages = Outages(name)
        self.resumed: Resumed | None = None
        self.has_other_function = self.has_files = False
        self._traits: tuple[tuple[int, str, str], ...] = ()
        self.echo = Echo(name)
        self._function_name = ""
        """The values of the job's `env`."""
        self._shown_warnings: set[str] = set()
        self._is_trusted = trusted
        self._maker: BlockMaker | None = None
        """Builds the blocks for further calls, or None if the job accepts no more calls."""
        self.calls: CallMaker
        self._packages: Packages
        self._libraries: Callable[[], Sequence[Library]]
        """Returns the libraries that the function and the items so far need; set by `_new`."""
        self._exists = self._may_exist = self._has_tag = False
        self._untagged: list[str] = []
        self._warnings: dict[str, None] = {}
        self._limits: CallLimits | None = None
        self._generation = 0
        self._after = 0
        self._imports: Imports = {}

    @classmethod
    def of_items(
        cls,
        function: Function,
        items: Iterable[tuple[Any, ...]],
        name: str | None,
        peer: Peer,
        options: Mapping[str, Any],
        resume: str | None = None,
        iterables: Sequence[object] = (),
    ) -> ItemJob:
        """Submit a job that calls a function with each tuple of arguments in `items`.

        The job reuses the results of the map whose full name is `resume`. `iterables` are the
        sources of the items, which a run inspects to name an item in an error message. Raises
        TypeError, BadJob, the errors of `Job.run`, and any exception from iterating over `items`.
        """
        if isasyncgenfunction(unwrap_callable(function)):
            raise BadJob("the function passed to map cannot yield. Make it return a list instead")
        limits = limits_of(function, options)
        options = {
            key: value for key, value in options.items() if key not in CALL_OPTIONS + MAP_OPTIONS
        }
        self, maker = cls._new(name or "map", peer, options, resumes=resume is not None)
        self._function_name = function_name(function)
        ignored = getattr(type(function), "uncompared_arguments", 0)
        earlier = None if resume is None else load_resumption(self.job.cluster, resume, ignored)
        if limits is not None:
            self._limits = self._complete_limits(limits, function, maker, resume)
        with self._submitting():
            blocks = maker.of_items(function, items)
            pieces = blocks
            self._traits = _describe_function(function, maker)
            if earlier is not None:
                pieces, self.resumed = earlier.plan(
                    blocks, maker.setup, self._store, self._retain_blobs
                )
                is_same = earlier.traits == self._traits != ()
                self.has_other_function = bool(self.resumed.taken) and not is_same

            def describe() -> Parts:
                from peerdisco.client.jobs.job_requests import describe_map  # only runs load it

                values = {**maker.values, "function": function, "limits": limits, "resume": resume}
                return describe_map(self.job.cluster, values, maker, blocks, iterables)

            submit = partial(self._submit, maker, pieces)
            name = Steps.current.submit_job(self.job.name, describe, submit, self.job.cluster)
        if name != self.job.name:
            self._reattach(name, maker.count)
        return self

    def _reattach(self, name: str, count: int) -> None:
        """Attach to the job that this program already submitted before it was restarted.

        That job has the same items, so no new job is needed.
        """
        if self._has_tag:
            self.job.cluster.delete_tag(input_tag(self.job.name), now=True)
        self.job.name = name
        self.count = count
        self.outages = Outages(name, is_known=True)
        self.echo = Echo(name, self.echo.show_output)
        self._exists = True

    def _complete_limits(
        self, limits: CallLimits, function: Function, maker: BlockMaker, resume: str | None
    ) -> CallLimits:
        """Return a map's call limits, completed with its code hash and the calls already made.

        This also limits the number of concurrent tasks to the map's `concurrency`.
        """
        cluster = self.job.cluster
        values = maker.values
        if concurrency := limits.concurrency:
            maker.values = {
                **values,
                "max_cores": min(concurrency, values.get("max_cores", concurrency)),
            }
            limits = replace(limits, implies_max_cores="max_cores" not in values)
        files = with_env(values.get("required_files"), values.get("env"))
        limits = with_code(limits, function, cluster, files, trusted=True)
        return replace(limits, spent=spent_by(cluster, resume).get(0, 0)) if resume else limits

    @classmethod
    def for_calls(
        cls,
        initializer: Function | None,
        initargs: Sequence[Any],
        name: str | None,
        peer: Peer,
        options: Mapping[str, Any],
        calls: CallMaker | None = None,
    ) -> ItemJob:
        """Create a job that accepts calls through `add`. Raises TypeError or BadJob.

        The job is submitted together with its first calls. `calls` is the `CallMaker` of the
        executor's earlier jobs, if there were any.
        """
        if initializer is not None:
            _check_function("initializer", initializer)
        self, maker = cls._new(name or "calls", peer, options, calls=calls, is_open=True)
        self.calls = calls or CallMaker(maker.sharer, maker.values, initializer, initargs)
        self._maker = maker
        return self

    @classmethod
    def named(cls, name: str, peer: Peer, trusted: bool) -> ItemJob:
        """Return an `ItemJob` for an existing job, given the job's name.

        The job may have been submitted by another program. No request is sent.
        """
        return cls(name, peer, trusted=trusted)

    @classmethod
    def _new(
        cls,
        name: str,
        peer: Peer,
        options: Mapping[str, Any],
        *,
        resumes: bool = False,
        is_open: bool = False,
        calls: CallMaker | None = None,
    ) -> tuple[ItemJob, BlockMaker]:
        given = {key: value for key, value in options.items() if key != "show_output"}
        # An Executor's later jobs are created in another thread, with another `decimal` context.
        values = check_item_options(given) if calls is None else dict(calls.values)
        self = cls(unique_job_name(name), peer, trusted=True)
        self.echo = Echo(self.job.name, options.get("show_output"))
        self._packages = Packages(self.job.cluster, values)
        if calls is None:
            by_value = ByValue(PICKLING, resumes=resumes, provided=self._packages.provided)
            sharer = Sharer(by_value, copies=is_open, warn=lambda text: sys.stderr.write(text))
        else:
            sharer = calls.sharer
        self._warnings = sharer.by_value.warnings
        maker = BlockMaker(self._store, values, sharer, self._check_secrets)
        weak_maker = weakref.proxy(maker)  # a Map keeps this job, but must not keep its pickles
        self._libraries = lambda: libraries_of(weak_maker.imports(), values)
        return self, maker

    def add(self, calls: Sequence[Call], alone: Container[int] = ()) -> range:
        """Add calls to the job, and return their numbers.

        All of the calls must use the same version (generation) of the program's code.

        Each call at a position in `alone` gets its own task. Raises Closed, or the errors of
        `of_items`. After any error, the job accepts no more calls, because their numbers would be
        uncertain.
        """
        if (maker := self._maker) is None:
            raise Closed(f"job {self.job.name} accepts no more calls")
        if self._exists and calls[0].generation != self._generation:
            raise Closed(
                f"the worker processes of job {self.job.name} have an outdated version of code "
                "that was since redefined"
            )
        first = self.count
        self._generation = calls[0].generation
        with self._submitting():
            try:
                blocks = maker.of_calls(calls, alone)
            finally:
                self._maker = None
            self._check_libraries(maker)
            if blocks and self._exists:
                self._add(maker, blocks)
            elif blocks:
                self._function_name = calls[0].function
                self._submit(maker, blocks)
        self._maker = maker
        return range(first, self.count)

    def _check_libraries(self, maker: BlockMaker) -> None:
        """Raise Closed if new calls need a library that the job's earlier calls did not.

        Nodes check a job's libraries only once, so such calls need a new job.
        """
        before = self._imports
        self._imports = maker.imports()
        if self._imports == before:
            return
        if self._exists and not set(libraries_of(self._imports)) <= set(libraries_of(before)):
            raise Closed(f"job {self.job.name} does not have the libraries that the new calls need")

    def close(self) -> None:
        """Stop accepting calls, and let the job end when the existing calls have finished."""
        maker = self._maker
        self._maker = None
        if maker is not None and self._exists:
            with suppress(Refused):  # the job has ended, or was purged
                self.job.cluster.add_items(self.job.name, self.count, (), close=True)

    def poll(self, wait_s: float, *, after: int | None = None) -> DoneBatches:
        """Wait up to `wait_s` seconds for finished batches, and return them.

        The first `after` batches are skipped. By default, those are the batches of earlier polls.
        Raises NotFound if the job does not exist. Raises NoCluster or Unavailable only if the job
        has never been seen.
        """
        name = self.job.name
        skipped = self._after if after is None else after
        ask = partial(self.job.cluster.done_batches, name, after=skipped, wait_s=wait_s)
        done = self.outages.retry(
            partial(ask, said_after=self.echo.after, lines=self.echo.wants_lines)
        )
        self._after = done.next
        self.has_files |= any(batch.has_files for batch in done.batches)
        self._exists = self.outages.is_known = True
        self.echo.show(done)
        show_new(name, done.warnings, self._shown_warnings)
        self._shown_warnings.update(done.warnings)
        return done

    def read(self, batch: DoneBatch, blob: bytes | None = None) -> list[Any]:
        """Read the results of a batch: values, and a `Failure` for each item that has failed.

        `blob` is the batch's data, if it was read ahead. Raises PeerdiscoError if the results are
        gone or damaged.
        """
        name = self.job.name
        if (error := batch.error) is not None:
            numbers = range(batch.first, batch.first + batch.count)
            return [Failure(ItemLost(name, number, error)) for number in numbers]

        def load(file: Any, size: int, _url: str) -> Iterator[list[Any]]:
            self.bytes_read += size
            yield item_results(file, trusted=self._is_trusted)

        if batch.url == HIDDEN_URL:  # The token is read-only, and a call has failed.
            blob = self.outages.retry(lambda: self.job.cluster.read_safe_batch(name, batch.first))
        values = None
        if blob is not None:
            with suppress(CorruptRecords):  # read again below, with a proper error
                values = item_results(io.BytesIO(blob), trusted=self._is_trusted)
        if values is None:
            (values,) = self.outages.retry(
                lambda: list(read_any(self.job.cluster, [batch.url], load))
            )
        if len(values) != batch.count:
            raise PeerdiscoError(
                f"job {name} returned {len(values)} results for a batch of {batch.count} items "
                f"starting at item {batch.first}"
            )
        results: list[Any] = values
        return results

    @contextmanager
    def _submitting(self) -> Iterator[None]:
        """Clean up if the submission in the `with` block fails.

        The tag with the uploaded inputs is deleted, unless the job may exist despite the error.
        """
        self._may_exist = self._exists
        try:
            yield
        except BaseException as error:
            if self._has_tag and not self._may_exist:
                with suppress(PeerdiscoError):
                    self.job.cluster.delete_tag(input_tag(self.job.name), now=True)
            if isinstance(error, Unpicklable | BadPack | OverLimit):
                raise BadJob(str(error)) from error.__cause__
            raise

    def _submit(self, maker: BlockMaker, blocks: Sequence[Block]) -> None:
        name = self.job.name
        with PICKLING, as_libraries(self._packages.provided):
            now = time.time_ns() / 1e9
            # The calls of an open job may need the tag later.
            has_tag = self._has_tag or bool(self._untagged) or maker.is_open
            tag = input_tag(name) if has_tag else ""
            pack = maker.pack(
                name,
                blocks,
                self._limits,
                is_nested=is_in_task(),
                parent_run=current_run(),
                parent_has_interval=has_interval(),
                submitted_at=now,
                temporary_tag=tag,
                function=self._function_name,
                traits=self._traits,
            )
        if len(pack) > PACK_BYTES_MAX:
            raise BadJob(f"the required_files take up more than {PACK_BYTES_MAX >> 20} MiB")
        self._show_warnings()
        self._tag_new_blobs()
        self._may_exist = True
        try:
            self.outages.retry(lambda: self._packages.submit(pack))  # the same pack is the same job
        except Refused as error:
            self._may_exist = error.status not in REFUSALS
            raise
        except BadJob:  # no node fits
            self._may_exist = False
            raise
        self.count = maker.count
        self._exists = self.outages.is_known = True
        WAITS.submitted(name)

    def _add(self, maker: BlockMaker, blocks: Sequence[Block]) -> None:
        name = self.job.name
        self._show_warnings()
        self._tag_new_blobs()
        try:
            self.outages.retry(lambda: self.job.cluster.add_items(name, self.count, blocks))
        except Refused as error:
            if not isinstance(error, NotFound) and error.status != HTTPStatus.CONFLICT:
                raise
            self._may_exist = not isinstance(error, NotFound)
            raise Closed(f"job {name} accepts no more calls: {error}") from None
        self.count = maker.count

    def _check_secrets(self, pieces: Iterable[Part]) -> None:
        check_secrets(f"the job {self.job.name.partition('@')[0]}", pieces)

    def _show_warnings(self) -> None:
        for message in list(self._warnings):  # another thread may add some
            del self._warnings[message]
            warn(message)

    def _store(self, parts: Sequence[Part]) -> str:
        # Refuse before the upload, or the next job would have to be sent the blob again.
        if self._maker is not None and self._exists:
            self._check_libraries(self._maker)
        if self._packages.are_asked_for and not self.bytes_sent and not self._exists:
            self._packages.prepare(self._libraries())  # it may refuse the job
        self._check_secrets(parts)
        name = self.job.name
        first = parts[0]
        body: Any = first if len(parts) == 1 else partial(_PartsFile, parts)
        blob = self.outages.retry(
            lambda: self.job.cluster.put_blob(body, owner=name, tag=input_tag(name))
        )
        self._untagged.append(blob.url)
        self.bytes_sent += sum(map(len, parts))
        if len(self._untagged) >= UNLISTED_BLOBS_MAX:
            self._tag_new_blobs()
        return blob.url

    def _retain_blobs(self, urls: list[str]) -> list[str]:
        """Protect another job's blobs from deletion, by adding them to this job's input tag.

        Returns the URLs of the blobs that no longer exist.
        """
        self._tag_new_blobs()
        lost = []
        for start in range(0, len(urls), UNLISTED_BLOBS_MAX):
            batch = urls[start : start + UNLISTED_BLOBS_MAX]
            self._untagged = batch
            try:
                self._tag_new_blobs()
            except NotFound:
                if len(batch) == 1:
                    lost += batch
                else:  # Try each blob separately, to find out which are lost.
                    for url in batch:
                        lost += self._retain_blobs([url])
        return lost

    def _tag_new_blobs(self) -> None:
        if self._untagged:
            name = self.job.name
            urls = [(url,) for url in self._untagged]
            self._has_tag = True
            self._untagged = []
            self.outages.retry(
                lambda: self.job.cluster.append(input_tag(name), urls, owner=name, brief=True)
            )


class ItemLost(JobError):
    """An item has no result, because its process crashed or timed out in every attempt.

    The job continued with its other items.
    """

    def __init__(self, job: str, number: int, error: ErrorView) -> None:
        super().__init__(job, error.message, error)
        self.args = job, number, error
        self.number = number

    def _text(self) -> str:
        assert self.error is not None
        heading = f"item {self.number} of job {self.job} has no result: {self.message}"
        return "\n".join((heading, self.error.traceback)).rstrip()


def _describe_function(function: Function, maker: BlockMaker) -> tuple[tuple[int, str, str], ...]:
    """Return the trait by which a resumed map notices that its function has changed.

    For a function with large values, hashing them once more would be slow, so it has no trait.
    """
    if maker.function_bytes > HASHED_FUNCTION_BYTES_MAX:
        return ()
    from peerdisco.program.fingerprint import Fingerprint

    with suppress(Exception), maker.sharer.by_value.active():  # The map must not fail for this.
        return ((0, "function", Fingerprint(function).digest[:HASH_BYTES].hex()),)
    return ()


def _check_function(what: str, function: object) -> None:
    if not callable(function):
        raise TypeError(f"the {what} must be callable; got {function!r:.100}")
    try:
        check_not_async(f"the {what}", function)
    except BadOption as error:
        raise BadJob(str(error)) from None


class _PartsFile(RangeFile):
    """Presents several buffers as one file, so that large arrays are uploaded without copying."""

    def __init__(self, parts: Sequence[Part]) -> None:
        self._parts = [memoryview(part) for part in parts if len(part)]
        self._starts = [0, *accumulate(map(len, self._parts))]
        self.size = self._starts[-1]

    def read_at(self, offset: int, size: int) -> bytes | memoryview:
        if offset >= self.size:
            return b""
        number = bisect_right(self._starts, offset) - 1
        return self._parts[number][offset - self._starts[number] :][:size]

    def read(self, size: int = -1, /) -> Any:
        """Return a view of the next bytes, at most up to the end of the current part."""
        piece = self.read_at(self.position, size if size >= 0 else self.size)
        self.position += len(piece)
        return piece

    def readall(self) -> bytes:
        return b"".join(iter(self.read, b""))
