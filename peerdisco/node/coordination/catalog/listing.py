"""`Listing`: lists and searches all jobs, both live (in Raft groups) and archived.

An ordinary request lists the names afresh, so that it does not show purged jobs. Periodic requests
may use the cache in `known_names.py` instead. An archived job never changes, so its summary and
size are cached.

A search may reach jobs that this node has not read yet. If they cannot be read in time, the page
ends there, and they are read in the background for as long as requests keep arriving.
"""

import asyncio
import bisect
import contextlib
import logging
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice

import msgspec

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.archive import Archive, named_at, newest_first
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.catalog.known_names import KnownNames
from peerdisco.node.coordination.catalog.quiet_nodes import NODES_MIN, QUIET, QuietNodes
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.record_messages import RecordState
from peerdisco.node.coordination.state.status_messages import JobSummaries, ListedJob
from peerdisco.node.coordination.state.view import job_summary
from peerdisco_common.background import AT_ONCE_MAX, each, loop_time, set_within
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage
from peerdisco_common.urls import INPUT_TAG, JOB_TAG
from peerdisco_dht.calls import NOTHING
from peerdisco_dht.pacing import in_steps

logger = logging.getLogger(__name__)

LIST_MAX = 1000
UNWATCHED_S = 10.0
"""Background reading stops when no request has arrived for this long."""
WANTED_MAX = 20_000
"""The maximum number of jobs queued for background reading. The latest request's go first."""
READ_AHEAD = 1000
"""How many jobs a search reads ahead of the job that it is waiting for."""
RECORDS_TIMEOUT_S = 0.5
SHARED_S = 0.3
"""How long periodic requests reuse the same reports from the nodes."""
SEARCHES_MAX = 8
"""How many periodic searches remember which archived jobs they have rejected."""
RETRY_S = 10.0
"""How long searches skip a job that could not be read, and report that they are incomplete."""
MISSING = "its archive is missing; `job purge` removes it"


class JobList(msgspec.Struct, frozen=True):
    """A list of jobs, or one page of a list.

    Attributes:
        jobs: The jobs, newest first.
        whole: Whether all nodes responded and the archive was read. If not, jobs may be missing.
        next: The value of `after` that requests the next page. Empty on the last page.
        unsearched: How many jobs were not searched because the page ended early.
        has_all_names: Whether no job is missing from the list. Unlike `whole`, this is true even if
            a job lacks its details because it is still being submitted.
    """

    jobs: Sequence[ListedJob]
    whole: bool
    next: str = ""
    unsearched: int = 0
    has_all_names: bool = False


@dataclass(frozen=True, slots=True)
class _Names:
    """Job names, newest first, and the summaries of the jobs that are not archived."""

    ordered: list[str]
    live: Mapping[str, ListedJob]
    whole: bool
    has_all: bool


class Listing:
    """Lists the jobs of the cluster.

    If a node or the storage fails, no error is raised. Instead, `JobList.whole` marks the list as
    incomplete.
    """

    def __init__(self, ports: Ports, archive: Archive, config: CoordinationConfig) -> None:
        self._ports = ports
        self._archive = archive
        self._config = config
        self._job_records = JobRecords(ports.registers, config.wire)
        self._summaries: BoundedDict[str, ListedJob] = BoundedDict(config.summaries_cached_max)
        self._sizes: BoundedDict[str, int] = BoundedDict(config.summaries_cached_max)
        self._failed_at: BoundedDict[str, float] = BoundedDict(WANTED_MAX)
        self._unreadable: BoundedDict[str, ListedJob | None] = BoundedDict(WANTED_MAX)
        """The row of each job whose archive was missing at its last read, or None if it is gone."""
        self._known_names = KnownNames()
        self._rejected: BoundedDict[Hashable, dict[str, None]] = BoundedDict(SEARCHES_MAX)
        self._reported: tuple[float, Sequence[JobSummaries]] = float("-inf"), ()
        self._periodic = asyncio.Lock()
        self._quiet = QuietNodes(ports, config.call_timeout_s)
        self._reader = _BackgroundReader(lambda names: each(names, self._read_ahead))
        self._measurer = _BackgroundReader(self._measure)
        caches = (self._summaries, self._sizes, self._failed_at, self._unreadable, self._rejected)
        for cache in (*caches, archive):
            ports.on_forgetting(cache.clear)

    async def run(self) -> None:
        """Run the background tasks that speed up job listings, until cancelled.

        They read archived jobs, measure their sizes, and watch idle nodes for new jobs.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._reader.run())
            group.create_task(self._measurer.run())
            group.create_task(self._quiet.run())

    async def page(
        self,
        prefix: str = "",
        *,
        text: str = "",
        after: str = "",
        limit: int = LIST_MAX,
        is_periodic: bool = False,
    ) -> JobList:
        """Return a page of the jobs whose names start with `prefix` and contain `text`.

        The timestamps in the names determine which jobs are on a page, so that only those jobs have
        to be read from the archive. Within the page, jobs are ordered by the time at which they
        were accepted, newest first.
        """
        names = await self._collect_names(prefix, text, after, is_periodic=is_periodic)
        page = names.ordered[:limit]
        found = {**names.live, **await self._read_summaries(page, names.live)}
        jobs = [found[name] for name in page if name in found]
        following = page[-1] if len(page) < len(names.ordered) else ""
        is_read = all(name in found or name in self._unreadable for name in page)
        whole = names.whole and is_read
        has_all = names.has_all and is_read
        return JobList(jobs=_sort_by_time(jobs), whole=whole, next=following, has_all_names=has_all)

    async def search(
        self,
        matches: Callable[[ListedJob], bool],
        prefix: str = "",
        *,
        text: str = "",
        after: str = "",
        limit: int = LIST_MAX,
        wait_s: float,
        periodic_as: Hashable = None,
    ) -> JobList:
        """Return a page of the jobs for which `matches` returns True.

        After `wait_s`, the page ends at the first job that has not been read yet. A page may
        therefore be short or empty although more pages follow.

        For a search that is repeated periodically, set `periodic_as` to a key that identifies the
        filter. Archived jobs that the filter has already rejected are then skipped.
        """
        is_periodic = periodic_as is not None
        names = await self._collect_names(prefix, text, after, is_periodic=is_periodic)
        rejected = self._rejected.setdefault(periodic_as, {}) if is_periodic else {}
        if rejected:
            names = replace(names, ordered=[name for name in names.ordered if name not in rejected])
        jobs: list[ListedJob] = []
        is_read = True
        deadline = loop_time() + wait_s
        asked_until = 0

        def page(following: str = "", unsearched: int = 0) -> JobList:
            whole = names.whole and is_read
            return JobList(
                jobs=_sort_by_time(jobs),
                whole=whole,
                next=following,
                unsearched=unsearched,
                has_all_names=names.has_all and is_read,
            )

        async for index, name in in_steps(enumerate(names.ordered)):
            if len(jobs) == limit:
                return page(names.ordered[index - 1])
            while (job := self._find_cached(name, names)) is None and not self._has_failed(name):
                if index >= asked_until or not self._reader.is_wanted(name):
                    asked_until = index + min(READ_AHEAD, self._summaries.maximum)
                    self._reader.want(await self._list_unread(names, index, asked_until))
                # Always read the first job, because the next page needs a name to start after.
                if not index:
                    await self._read_first(name)
                elif not await self._reader.progress(deadline - loop_time()):
                    unsearched = len(names.ordered) - index
                    return page(names.ordered[index - 1], unsearched)
            if job is None:
                is_read = is_read and name in self._unreadable
            elif matches(job):
                jobs.append(job)
            elif name not in names.live and job.reason != MISSING and len(rejected) < WANTED_MAX:
                # Only an archived job stays rejected. A live job may change and match later.
                rejected[name] = None
        return page()

    async def sizes(self, names: Sequence[str], *, wait_s: float) -> dict[str, int]:
        """Return the bytes that each of these ended jobs occupies in DDFS.

        Jobs whose size is still unknown after `wait_s` seconds are omitted.
        """
        deadline = loop_time() + wait_s
        missing = [name for name in names if self._sizes.use(name) is None]
        self._measurer.want(missing)
        while any(map(self._measurer.is_wanted, missing)):
            if not await self._measurer.progress(deadline - loop_time()):
                break
        return {name: self._sizes[name] for name in names if name in self._sizes}

    def forget(self, name: str) -> None:
        """Drop the cached summary and size of a purged job."""
        self._summaries.pop(name, None)
        self._sizes.pop(name, None)
        self._unreadable.pop(name, None)

    async def live(self) -> tuple[Sequence[ListedJob], bool]:
        """Return the jobs that are not archived, and whether the list is complete.

        Each job is normally reported by its coordinator. Otherwise its Raft voters report it, and
        its start time may be missing. If the voters are down too, only the job's stored record is
        used.
        """
        jobs, has_all = _merge_reports(await self._collect_reports())
        return jobs, has_all and _are_detailed(jobs)

    async def live_names(self) -> tuple[Sequence[str], bool]:
        """Return the names of the jobs that are not archived, and whether all nodes reported."""
        jobs, has_all = _merge_reports(await self._collect_reports())
        return [job.name for job in jobs], has_all

    async def _collect_reports(self, *, is_periodic: bool = False) -> Sequence[JobSummaries]:
        """Ask each usable, permanent node for its jobs. A failed call is an incomplete report."""
        rpc = self._ports.rpc
        timeout_s = self._config.call_timeout_s
        summaries = self._quiet.reports() if is_periodic else {}

        async def ask(node: str) -> None:
            try:
                summaries[node] = await calls.call(rpc, node, calls.LIST, NOTHING, timeout_s)
            except (OSError, BadMessage) as error:
                logger.debug("event=list_failed node=%s error=%s", node, error)

        nodes = self._ports.members.usable(self._ports.members.permanent())
        asked = [node for node in nodes if node not in summaries]
        await each(asked, ask)
        if is_periodic and len(nodes) >= NODES_MIN:
            self._quiet.watch(node for node in asked if summaries.get(node) == QUIET)
        return [summaries.get(node, JobSummaries(whole=False)) for node in nodes]

    async def _collect_names(
        self, prefix: str, text: str, after: str, *, is_periodic: bool
    ) -> _Names:
        """Merge the live and archived job names, and apply the filters of a request."""
        text = text.lower()
        known = self._known_names
        if is_periodic:
            jobs, whole = await self._poll_periodically()
            ended = known.ordered
            members = known.members
        else:
            jobs, whole = _merge_reports(await self._collect_reports())
            # Live jobs are listed first, so a job that ends meanwhile is in one of the two lists.
            ended, all_named = await self._list_archived_names(prefix)
            members = dict.fromkeys(ended)
            whole = whole and all_named
        live = {
            job.name: job for job in jobs if job.name.startswith(prefix) and job.name not in members
        }
        ordered = ended[:]
        await self._drop_purged(live)
        for name in live:
            bisect.insort(ordered, name, key=newest_first)
        if after:
            del ordered[: bisect.bisect_right(ordered, newest_first(after), key=newest_first)]
        if prefix and is_periodic:
            ordered = [name for name in ordered if name.startswith(prefix)]
        if text:
            ordered = [name for name in ordered if text in name.lower()]
        return _Names(
            ordered=ordered, live=live, whole=whole and _are_detailed(jobs), has_all=whole
        )

    async def _poll_periodically(self) -> tuple[Sequence[ListedJob], bool]:
        """Collect the unarchived jobs for a listing that is refreshed periodically.

        Returns those jobs, and whether the listing is complete. The cache of archived job names is
        updated too.
        """
        known = self._known_names
        async with self._periodic:
            if loop_time() >= self._reported[0]:
                began = loop_time()
                responses = await self._collect_reports(is_periodic=True)
                if not known.follow(responses, began):
                    names, is_whole = await self._list_archived_names("")
                    live = [job.name for response in responses for job in response.jobs]
                    known.reset(names, live, began, is_whole=is_whole)
                self._reported = loop_time() + SHARED_S, responses
        jobs, whole = _merge_reports(self._reported[1])
        return jobs, whole and known.is_whole

    async def _list_archived_names(self, prefix: str) -> tuple[list[str], bool]:
        """Return the names of archived jobs, newest first, and whether the list is complete."""
        try:
            names, is_whole = await self._archive.names(prefix)
        except STORAGE_ERRORS as error:
            logger.info("event=archive_unreadable error=%s", error)
            return [], False
        keys = [newest_first(name) async for name in in_steps(names)]
        await asyncio.sleep(0)
        return [key[-1] for key in sorted(keys)], is_whole

    async def _drop_purged(self, live: dict[str, ListedJob]) -> None:
        """Remove purged jobs from `live`.

        Nodes go on reporting a purged job until they have deleted its Raft group.
        """

        async def check(name: str) -> None:
            with contextlib.suppress(*STORAGE_ERRORS):
                record = await self._job_records.read(name)
                if record is None or record.state is RecordState.PURGED:
                    del live[name]

        candidates = [job.name for job in live.values() if job.ended or not job.coordinator]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RECORDS_TIMEOUT_S):
                await each(candidates, check)

    def _find_cached(self, name: str, names: _Names) -> ListedJob | None:
        job = names.live.get(name) or self._summaries.use(name)
        # A missing archive is looked for again after `RETRY_S`, because its file may be put back.
        return job or (self._unreadable.get(name) if self._has_failed(name) else None)

    def _has_failed(self, name: str) -> bool:
        failed_at = self._failed_at.get(name)
        return failed_at is not None and loop_time() < failed_at + RETRY_S

    async def _list_unread(self, names: _Names, first: int, end: int) -> list[str]:
        return [
            name
            async for name in in_steps(names.ordered[first:end])
            if not (self._find_cached(name, names) or self._has_failed(name))
        ]

    async def _read_first(self, name: str) -> None:
        if not await self._read_summaries([name], {}):
            self._failed_at.put(name, loop_time())

    async def _read_ahead(self, name: str) -> None:
        if name not in self._summaries:
            await self._read_first(name)

    async def _read_summaries(
        self, names: Sequence[str], live: Mapping[str, ListedJob]
    ) -> dict[str, ListedJob]:
        """Return the summaries of the archived jobs that can be read within `list_timeout_s`."""
        # A local copy is needed: new summaries may evict others of this list from the cache.
        known = {name: self._summaries[name] for name in names if name in self._summaries}

        async def summarise(name: str) -> None:
            summary = await self._read_summary(name)
            if summary is not None:
                known[name] = summary

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._config.list_timeout_s):
                unread = [name for name in names if name not in known and name not in live]
                await each(unread, summarise)
        return known

    async def _read_summary(self, name: str) -> ListedJob | None:
        self._unreadable.pop(name, None)
        try:
            try:
                job = await self._archive.read(name)
            except LookupError:
                row = self._unreadable[name] = await self._examine_missing_archive(name)
                self._failed_at.put(name, loop_time())
                return row
        except BadMessage as error:
            logger.warning("event=archived_job_unreadable job=%s error=%s", name, error)
            return None
        except STORAGE_ERRORS as error:
            logger.debug("event=archived_job_unavailable job=%s error=%s", name, error)
            return None
        summary = self._summaries[name] = job_summary(job.status, job.spec)
        return summary

    async def _examine_missing_archive(self, name: str) -> ListedJob | None:
        """Return a row for a job whose tag lists a missing blob, or None if the job was purged.

        Such a tag is deleted only if the job's record proves the purge. Otherwise the tag may be
        all that protects the job's results.
        """
        if not await self._archive.has_tag(name):
            return None
        record = await self._job_records.read(name)
        if record is not None and record.state is RecordState.PURGED:
            await self._archive.delete(name)
            logger.info("event=purged_job_tag_deleted job=%s", name)
            return None
        logger.warning("event=archived_job_missing job=%s", name)
        if record is None:
            return ListedJob(name, "", JobPhase.DEAD, named_at(name), reason=MISSING)
        return ListedJob(name, record.owner, JobPhase.DEAD, record.submitted, reason=MISSING)

    async def _measure(self, names: Sequence[str]) -> None:
        """Measure and cache the sizes of jobs. Skip any job that has a blob of unknown size."""
        blobs: dict[str, Sequence[str]] = {}

        async def read(name: str) -> None:
            blobs[name] = await blobs_of(self._ports, name)

        try:
            await each(names, read)
            sizes = await self._ports.usage.sizes([blob for name in names for blob in blobs[name]])
        except STORAGE_ERRORS as error:
            logger.debug("event=jobs_not_measured error=%s", error)
            return
        for name in names:
            if blobs[name] and all(blob in sizes for blob in blobs[name]):
                self._sizes[name] = sum(sizes[blob] for blob in blobs[name])


async def blobs_of(ports: Ports, job: str) -> Sequence[str]:
    """Return the ids of an archived job's blobs: its record, code, results and uploads.

    The result is empty if the job is not archived. Storage errors propagate.
    """
    archived = await ports.tags.contents(JOB_TAG + job)
    if archived is None:
        return ()
    _, uploaded = await ports.tags.contents(INPUT_TAG + job) or ("", ())
    return list(dict.fromkeys((*archived[1], *uploaded)))


class _BackgroundReader:
    """Reads information about jobs in the background, a few jobs at a time.

    It continues only for as long as requests keep arriving.
    """

    def __init__(self, read: Callable[[Sequence[str]], Awaitable[None]]) -> None:
        self._read = read
        self._wanted: dict[str, None] = {}
        self._asked = asyncio.Event()
        self._asked_at = 0.0
        self._progressed = asyncio.Event()

    def want(self, names: Sequence[str]) -> None:
        """Put these jobs at the front of the queue of jobs to read."""
        if names:
            self._wanted = dict.fromkeys([*names, *self._wanted][:WANTED_MAX])
            self._asked_at = loop_time()
            self._asked.set()

    def is_wanted(self, name: str) -> bool:
        return name in self._wanted

    async def progress(self, timeout_s: float) -> bool:
        """Wait for more jobs to be read, and return False if the timeout expires first."""
        progressed = self._progressed
        if timeout_s > 0:
            self._asked_at = loop_time()
            await set_within(progressed, timeout_s)
        return progressed.is_set()

    async def run(self) -> None:
        while True:
            await self._asked.wait()
            batch = list(islice(self._wanted, AT_ONCE_MAX))
            await self._read(batch)
            for name in batch:
                self._wanted.pop(name, None)
            if not self._wanted or loop_time() > self._asked_at + UNWATCHED_S:
                self._wanted = {}
                self._asked.clear()
            self._progressed.set()
            self._progressed = asyncio.Event()


def _merge_reports(responses: Sequence[JobSummaries]) -> tuple[Sequence[ListedJob], bool]:
    """Return the most complete report of each job, and whether every response was complete."""
    found = sorted((job for response in responses for job in response.jobs), key=_completeness)
    known = {job.name: job for job in found}.values()
    return list(known), all(response.whole for response in responses)


def _are_detailed(jobs: Sequence[ListedJob]) -> bool:
    return all(job.coordinator or job.submitted or job.is_voterless for job in jobs)


def _sort_by_time(jobs: Sequence[ListedJob]) -> list[ListedJob]:
    return sorted(jobs, key=lambda job: (-job.submitted, job.name))


def _completeness(job: ListedJob) -> tuple[bool, bool, bool]:
    """Sort key for several reports of one job, which puts the most complete report last."""
    return job.coordinator != "", job.tasks > 0, job.submitted > 0 or job.is_voterless
