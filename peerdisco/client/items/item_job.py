"""`ItemJob`: a job over numbered items, on which `peerdisco.map` and the Executor are built.

It uploads, submits and downloads. `peerdisco/items/` pickles the items, and
`peerdisco/dataflow/values/item_results.py` the results.
"""

from __future__ import annotations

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
from peerdisco.client.items.resumed_map import resumption_of
from peerdisco.client.items.resumption import Resumed
from peerdisco.client.job import REFUSALS, Job
from peerdisco.client.jobs.future import Outages
from peerdisco.client.jobs.progress import show_new
from peerdisco.client.names import input_tag, owner, unique_job_name
from peerdisco.client.opening import read_any
from peerdisco.client.packages.submitting import Packages
from peerdisco.client.resolve import Peer
from peerdisco.client.runs.current import Parts, Steps, current_run, has_interval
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
from peerdisco.program.libraries import Imports, libraries_of
from peerdisco.program.modules import as_libraries
from peerdisco.spec.asynchrony import unwrap_callable
from peerdisco.spec.call_limits import CallLimits
from peerdisco.spec.call_options import CALL_OPTIONS, MAP_OPTIONS
from peerdisco.spec.job_options import OPTIONS, BadOption, checked
from peerdisco.spec.limits import OverLimit
from peerdisco.spec.option_checks import check_not_async
from peerdisco.worker.process.main_shim import is_in_task
from peerdisco.worker.process.waits import WAITS
from peerdisco_common.range_file import RangeFile
from peerdisco_common.rest.jobs import DoneBatch, DoneBatches, ErrorView

ITEM_OPTIONS = (
    *("cpus", "memory", "gpus", "labels", "backups", "retries", "retry_on", "timeout"),
    *("max_cores", "priority", "required_files", "required_modules", "isolated", "owner"),
    *("packages", "wheels", "secrets", "env"),
)
"""The options of `Job.run` that a job over items takes."""

UNLISTED_BLOBS_MAX = 256
"""The maximum number of blobs that are added to the job's input tag at a time."""


class Closed(PeerdiscoError):
    """The job takes no more calls, and has not taken these."""


def checked_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Check options and return the values that are set. Raises TypeError and BadJob."""
    for name in options:
        if name in ("cache", "resume"):
            raise TypeError(
                f"the option {name!r} does not apply here: to take over the values of an earlier "
                "map, pass that as resume= to peerdisco.map"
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
    try:
        return {"owner": os.environ.get("DISCO_JOB_OWNER") or owner(), **checked(options)}
    except BadOption as error:
        raise BadJob(str(error)) from error.__cause__


class ItemJob:
    """A job over items. One thread may `add` while another one calls `poll` and `read`.

    Attributes:
        job: The `Job`, for its name and status, and to kill or purge it.
        count: The number of items that this object has submitted.
        outages: Repeats requests while no node responds, once the job exists.
        echo: Shows the warnings and printed lines of its calls.
        calls: Pickles the calls that `add` takes; only an open job has it.
        resumed: How many items were taken over, if this object has resumed a map.
        bytes_sent, bytes_read: The sizes of the blobs that it has stored and of the results read.
    """

    def __init__(self, name: str, peer: Peer, *, trusted: bool) -> None:
        self.job = Job(name, peer)
        self.count = self.bytes_sent = self.bytes_read = 0
        self.outages = Outages(name)
        self.resumed: Resumed | None = None
        self.echo, self._function_name = Echo(name), ""
        self._shown_warnings: set[str] = set()
        self._is_trusted = trusted
        self._maker: BlockMaker | None = None
        """Makes the blocks of further calls; None if the job takes no more."""
        self.calls: CallMaker
        self._packages: Packages
        self._libraries: Callable[[], Sequence[Library]]
        """Returns the libraries that the function and the items so far need; set by `_new`."""
        self._exists = self._may_exist = self._has_tag = False
        self._unlisted: list[str] = []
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
        """Submit a job that calls a function with each tuple of arguments.

        It takes over the values of the map whose full name is `resume`. A run looks into the
        `iterables` from which the items come, to name an item in a message.
        Raises TypeError, BadJob, the errors of `Job.run`, and what `items` raises.
        """
        if isasyncgenfunction(unwrap_callable(function)):
            raise BadJob("the function of a map cannot yield: let it return a list")
        limits = limits_of(function, options)
        options = {
            key: value for key, value in options.items() if key not in CALL_OPTIONS + MAP_OPTIONS
        }
        self, maker = cls._new(name or "map", peer, options, resumes=resume is not None)
        self._function_name = function_name(function)
        ignored = getattr(type(function), "uncompared_arguments", 0)
        old = None if resume is None else resumption_of(self.job.cluster, resume, ignored)
        if limits is not None:
            self._limits = self._settled(limits, function, maker, resume)
        with self._submitting():
            blocks = maker.of_items(function, items)
            pieces = blocks
            if old is not None:
                pieces, self.resumed = old.plan(blocks, maker.setup, self._store, self._keep)

            def describe() -> Parts:
                from peerdisco.client.runs.job_requests import describe_map  # only runs load it

                values = {**maker.values, "function": function, "limits": limits, "resume": resume}
                return describe_map(self.job.cluster, values, maker, blocks, iterables)

            submit = partial(self._submit, maker, pieces)
            name = Steps.current.submit_job(self.job.name, describe, submit, self.job.cluster)
        if name != self.job.name:
            self._reattach(name, maker.count)
        return self

    def _reattach(self, name: str, count: int) -> None:
        """Use the job that an earlier attempt of this run has submitted for the same items."""
        if self._has_tag:
            self.job.cluster.delete_tag(input_tag(self.job.name), now=True)
        self.job.name = name
        self.count = count
        self.outages = Outages(name, is_known=True)
        self.echo = Echo(name, self.echo.show_output)
        self._exists = True

    def _settled(
        self, limits: CallLimits, function: Function, maker: BlockMaker, resume: str | None
    ) -> CallLimits:
        """Complete a map's limits; it gets no more tasks than it may have calls in flight."""
        cluster, values = self.job.cluster, maker.values
        if most := limits.concurrency:
            maker.values = {**values, "max_cores": min(most, values.get("max_cores", most))}
            limits = replace(limits, implies_max_cores="max_cores" not in values)
        limits = with_code(
            limits, function, cluster, with_env(values.get("required_files"), values.get("env"))
        )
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
        """Make an open job, to be submitted with its first calls. Raises TypeError and BadJob.

        `calls` is the CallMaker of an Executor's earlier jobs, if there were any.
        """
        if initializer is not None:
            _check_function("initializer", initializer)
        self, maker = cls._new(name or "calls", peer, options, calls=calls, is_open=True)
        self.calls = calls or CallMaker(maker.sharer, maker.values, initializer, initargs)
        self._maker = maker
        return self

    @classmethod
    def named(cls, name: str, peer: Peer, trusted: bool) -> ItemJob:
        """Refer to an existing job, perhaps of another program, without sending a request."""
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
        values = checked_options({k: v for k, v in options.items() if k != "show_output"})
        self = cls(unique_job_name(name), peer, trusted=True)
        self.echo = Echo(self.job.name, options.get("show_output"))
        self._packages = Packages(self.job.cluster, values)
        if calls is None:
            by_value = ByValue(PICKLING, resumes=resumes, provided=self._packages.provided)
            sharer = Sharer(by_value, copies=is_open, warn=lambda text: sys.stderr.write(text))
        else:
            sharer = calls.sharer
        self._warnings = sharer.by_value.warnings
        maker = BlockMaker(self._store, values, sharer)
        known = weakref.proxy(maker)  # a Map keeps this job, but must not keep its pickles
        self._libraries = lambda: libraries_of(known.imports(), values)
        return self, maker

    def add(self, calls: Sequence[Call], alone: Container[int] = ()) -> range:
        """Add calls of one generation, and return their numbers.

        The calls at the positions in `alone` each get a task of their own. Raises Closed, and what
        `of_items` raises. After any error the job takes no more calls, since their numbers would be
        uncertain.
        """
        if (maker := self._maker) is None:
            raise Closed(f"job {self.job.name} takes no more calls")
        if self._exists and calls[0].generation != self._generation:
            raise Closed(f"the processes of job {self.job.name} have code that was redefined")
        first, self._generation = self.count, calls[0].generation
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
        """Raise Closed if new calls need a new library: nodes check a job's libraries only once."""
        before, self._imports = self._imports, maker.imports()
        if self._imports == before:
            return
        if self._exists and not set(libraries_of(self._imports)) <= set(libraries_of(before)):
            raise Closed(f"job {self.job.name} does not have the libraries of these calls")

    def close(self) -> None:
        """Let the job end when the calls so far are done."""
        maker, self._maker = self._maker, None
        if maker is not None and self._exists:
            with suppress(Refused):  # the job has ended, or was purged
                self.job.cluster.add_items(self.job.name, self.count, (), close=True)

    def poll(self, wait_s: float, *, after: int | None = None) -> DoneBatches:
        """Wait for batches that are done, skipping `after` of them; by default those seen.

        Raises NotFound; and NoCluster or Unavailable only before the job was ever seen.
        """
        name, skipped = self.job.name, self._after if after is None else after
        ask = partial(self.job.cluster.done_batches, name, after=skipped, wait_s=wait_s)
        done = self.outages.retry(
            partial(ask, said_after=self.echo.after, lines=self.echo.wants_lines)
        )
        self._after = done.next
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
            return [Failure(ItemLost(name, one, error)) for one in numbers]

        def load(file: Any, size: int, _url: str) -> Iterator[list[Any]]:
            self.bytes_read += size
            yield item_results(file, trusted=self._is_trusted)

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
                f"job {name} has {len(values)} results for {batch.count} items from {batch.first}"
            )
        results: list[Any] = values
        return results

    @contextmanager
    def _submitting(self) -> Iterator[None]:
        """On an error, delete the input tag unless a job may exist whose purge would delete it."""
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
            has_tag = self._has_tag or bool(self._unlisted) or maker.is_open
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
            )
        if len(pack) > PACK_BYTES_MAX:
            raise BadJob(f"the required_files take more than {PACK_BYTES_MAX >> 20} MiB")
        self._show_warnings()
        self._list_blobs()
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
        self._list_blobs()
        self._check_secrets(block.data for block in blocks)
        try:
            self.outages.retry(lambda: self.job.cluster.add_items(name, self.count, blocks))
        except Refused as error:
            if not isinstance(error, NotFound) and error.status != HTTPStatus.CONFLICT:
                raise
            self._may_exist = not isinstance(error, NotFound)
            raise Closed(f"job {name} takes no more calls: {error}") from None
        self.count = maker.count

    def _check_secrets(self, pieces: Iterable[Part]) -> None:
        Steps.current.check_secrets(f"the job {self.job.name.partition('@')[0]}", pieces)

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
        name, first = self.job.name, parts[0]
        body: Any = first if len(parts) == 1 else partial(_PartsFile, parts)
        blob = self.outages.retry(
            lambda: self.job.cluster.put_blob(body, owner=name, tag=input_tag(name))
        )
        self._unlisted.append(blob.url)
        self.bytes_sent += sum(map(len, parts))
        if len(self._unlisted) >= UNLISTED_BLOBS_MAX:
            self._list_blobs()
        return blob.url

    def _keep(self, urls: list[str]) -> list[str]:
        """Add another job's blobs to the input tag, so they outlive it; return the lost ones."""
        self._list_blobs()
        lost = []
        for start in range(0, len(urls), UNLISTED_BLOBS_MAX):
            self._unlisted = some = urls[start : start + UNLISTED_BLOBS_MAX]
            try:
                self._list_blobs()
            except NotFound:
                lost += some if len(some) == 1 else [u for one in some for u in self._keep([one])]
        return lost

    def _list_blobs(self) -> None:
        if self._unlisted:
            name, urls = self.job.name, [(url,) for url in self._unlisted]
            self._has_tag, self._unlisted = True, []
            self.outages.retry(
                lambda: self.job.cluster.append(input_tag(name), urls, owner=name, brief=True)
            )


class ItemLost(JobError):
    """The process of an item has crashed or timed out in every attempt. The job has gone on."""

    def __init__(self, job: str, number: int, error: ErrorView) -> None:
        super().__init__(job, error.message, error)
        self.args = job, number, error
        self.number = number

    def _text(self) -> str:
        assert self.error is not None
        heading = f"item {self.number} of job {self.job} has no result: {self.message}"
        return "\n".join((heading, self.error.traceback)).rstrip()


def _check_function(what: str, function: object) -> None:
    if not callable(function):
        raise TypeError(f"the {what} must be callable; got {function!r:.100}")
    try:
        check_not_async(f"the {what}", function)
    except BadOption as error:
        raise BadJob(str(error)) from None


class _PartsFile(RangeFile):
    """Parts of memory as one file, so that a large array is uploaded without a copy of it."""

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
