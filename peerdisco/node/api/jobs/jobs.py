"""REST of jobs: submit, list, watch, kill, purge."""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence

from aiohttp import web
from msgspec.structs import asdict

from peerdisco import jobpack
from peerdisco.messages import TaskError
from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.calls import calls_of
from peerdisco.node.api.masking import Mask, mask_for, masked
from peerdisco.node.coordination import (
    JobPhase,
    JobRefused,
    JobStatus,
    JobUnreachable,
    ListedJob,
    NoNodeFits,
    NoSuchJob,
    StageStatus,
)
from peerdisco.node.coordination.errors import JobLost
from peerdisco.node.coordination.item_jobs import ItemJobs
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.state.history import (
    forecasts_in,
    numbered,
    preparing_in,
    urgent_in,
)
from peerdisco.node.coordination.state.view import job_summary
from peerdisco.spec.bad_records import bad_records_in
from peerdisco.spec.counters import step_counts, visible
from peerdisco.spec.earlier_queries import is_earlier_query
from peerdisco.spec.timing import MICROSECONDS, Timing
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.rest import errors
from peerdisco_common.rest.jobs import (
    STATE_FILTERS,
    AttemptView,
    ErrorView,
    EventList,
    EventView,
    JobPage,
    JobResults,
    JobState,
    JobSummary,
    JobView,
    Outcome,
    ResumableStages,
    StageView,
    Submitted,
    is_owner,
)
from peerdisco_common.rest.space import PURGES_MAX, JobNames
from peerdisco_common.rest.tasks import TimingView
from peerdisco_common.urls import SEGMENT
from peerdisco_webui.events import PRINTED, EventFilter
from peerdisco_webui.http.conditions import bytes_response
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import (
    Caller,
    caller_of,
    json_response,
    query_flag,
    query_int,
    query_seconds,
    read_body,
    read_json,
)

LIST_MAX = 1000
PAGE_TRIES = 3
"""Tries for a page of the archive; each try continues where the last one timed out."""
WAIT_S_MAX = 30.0
"""A long poll ends after this time at the latest."""
PAGE_WAIT_S = 0.025
"""How long a listing waits by default for data that the node is reading in the background."""

STATES = {
    JobPhase.ACTIVE: JobState.ACTIVE,
    JobPhase.READY: JobState.READY,
    JobPhase.DEAD: JobState.DEAD,
    JobPhase.KILLED: JobState.DEAD,
}
OUTCOMES = {
    JobPhase.ACTIVE: Outcome.ACTIVE,
    JobPhase.READY: Outcome.READY,
    JobPhase.DEAD: Outcome.FAILED,
    JobPhase.KILLED: Outcome.KILLED,
}

_PREDECESSOR = re.compile(r"(?<=^Took over from )\w+")
"""Matches the former coordinator's id, the only node id that occurs in the text of events."""


class JobsApi:
    """All jobs of the cluster, on whichever node they are coordinated.

    Args:
        directory: Jobs by name.
        name_of: Returns the display name of a node id.
        pack: Makes a job pack of what a user submits.
        items: Knows which items of a job have no result.
    """

    def __init__(
        self,
        directory: Jobs,
        name_of: Callable[[str], str],
        pack: Callable[[bytes, Caller], Awaitable[bytes]],
        items: ItemJobs,
    ) -> None:
        self._items = items
        self._directory = directory
        self._name_of = name_of
        self._pack = pack

    def routes(self) -> tuple[Route, ...]:
        job = "/api/v1/jobs/{name}"
        return (
            Route("GET", "/api/v1/jobs", self._list, Access.READ),
            Route("POST", "/api/v1/jobs", self._submit, Access.WRITE),
            Route("GET", job, self._show, Access.READ),
            Route("DELETE", job, self._purge, Access.WRITE),
            Route("POST", "/api/v1/purges", self._purge_all, Access.WRITE),
            Route("GET", f"{job}/results", self._results, Access.READ),
            Route("GET", f"{job}/events", self._events, Access.READ),
            Route("GET", f"{job}/pack", self._send_pack, Access.WRITE),
            Route("GET", f"{job}/resumable", self._resumable, Access.READ),
            Route("POST", f"{job}/kill", self._kill, Access.WRITE),
        )

    async def _submit(self, request: web.Request) -> web.Response:
        """Submit a job; the body is a job pack, or JSON that describes a job of commands.

        Submitting the same pack again, at any node, yields the same job.
        """
        body = await read_body(request, jobpack.PACK_BYTES_MAX)
        pack = await self._pack(body, caller_of(request))
        with translated_jobs():
            job = await self._directory.submit(pack)
        return json_response(Submitted(name=job.name), status=201)

    async def _list(self, request: web.Request) -> web.Response:
        """List the jobs that the query selects, newest first."""
        page = await self.list(
            prefix=request.query.get("prefix", ""),
            after=request.query.get("after", ""),
            limit=query_int(request, "limit", 100, least=1, most=LIST_MAX),
            state=",".join(request.query.getall("state", ())),
            owner=request.query.get("owner", ""),
            name=request.query.get("name", ""),
            wait_s=query_seconds(request, "wait_s", PAGE_WAIT_S, most=WAIT_S_MAX),
            with_stages=query_flag(request, "stages"),
            is_periodic=query_flag(request, "periodic"),
        )
        return json_response(page)

    async def _show(self, request: web.Request) -> web.Response:
        """Respond with a job's status; `wait_s` waits for a version newer than `since`."""
        name = request.match_info["name"]
        wait_s = query_seconds(request, "wait_s", 0.0, most=WAIT_S_MAX)
        since = query_int(request, "since", 0, most=1 << 53)
        if wait_s > 0:
            return json_response(await self.wait(name, since, wait_s, mask_for(request)))
        return json_response(await self.status(name, mask_for(request)))

    async def _results(self, request: web.Request) -> web.Response:
        """The URLs of the results, empty until the job is ready; 409 if they lack an item."""
        job = await self.status(request.match_info["name"])
        if job.state is JobState.READY and job.items_failed:
            with translated_jobs():
                lost = await self._items.first_lost(job.name)
            if lost is not None and lost.error is not None:
                raise errors.Conflict(
                    f"the results of job {job.name} lack item {lost.first}: "
                    f"{mask_for(request)(lost.error.message)}. "
                    f"GET /api/v1/jobs/{job.name}/batches lists the others"
                )
        return json_response(JobResults(state=job.state, results=job.results))

    async def _events(self, request: web.Request) -> web.Response:
        """List the events after number `after`, filtered by `text`, `node` and `level`."""
        after = query_int(request, "after", 0, most=1 << 53)
        limit = query_int(request, "limit", 100, least=1, most=LIST_MAX)
        wanted = EventFilter.of(request.query)
        name, mask = request.match_info["name"], mask_for(request)
        events = await self.events(name, after=after, limit=sys.maxsize, mask=mask)
        return json_response(EventList(events=tuple(filter(wanted.selects, events))[:limit]))

    async def _send_pack(self, request: web.Request) -> web.Response:
        pack = await self.pack(request.match_info["name"])
        return bytes_response(request, pack, "application/octet-stream")

    async def _resumable(self, request: web.Request) -> web.Response:
        stages = await self.resumable_stages(request.match_info["name"])
        return json_response(ResumableStages(stages=tuple(stages)))

    async def _kill(self, request: web.Request) -> web.Response:
        """Stop the job; it becomes dead. An ended job stays as it is."""
        with translated_jobs():
            await self._directory.kill(request.match_info["name"], by=caller_of(request).user)
        return web.Response(status=204)

    async def _purge(self, request: web.Request) -> web.Response:
        """Stop and forget the job, and delete its results and its temporary inputs."""
        with translated_jobs():
            await self._directory.purge(request.match_info["name"], by=caller_of(request).user)
        return web.Response(status=204)

    async def _purge_all(self, request: web.Request) -> web.Response:
        """Purge several jobs, at a fraction of the cost of one after the other."""
        names = (await read_json(request, JobNames)).jobs
        if len(names) > PURGES_MAX:
            raise errors.BadRequest(f"too many jobs: a request purges at most {PURGES_MAX}")
        with translated_jobs():
            await self._directory.purge_all(names, by=caller_of(request).user)
        return web.Response(status=204)

    async def list(
        self,
        *,
        prefix: str = "",
        after: str = "",
        limit: int = 100,
        state: str = "",
        owner: str = "",
        name: str = "",
        wait_s: float = PAGE_WAIT_S,
        with_stages: bool = False,
        is_periodic: bool = False,
    ) -> JobPage:
        """Jobs whose name begins with the prefix, newest first, after the job `after`.

        Args:
            prefix: The beginning of the name.
            after: The `next` of the page before.
            limit: Maximum number of jobs.
            state: Keys of STATE_FILTERS, with commas between.
            owner: A user, or `user@host`.
            name: A part of the name, in any case.
            wait_s: How long to wait for unread jobs, and then for sizes; 0 leaves sizes out.
            with_stages: Whether to include each job's stages, as far as the nodes report them.
            is_periodic: Whether the request is repeated every few seconds, and must be cheap.
        """
        outcomes, listing = _outcomes(state), self._directory.listing
        if prefix and jobpack.NAME.fullmatch(prefix) is None:
            return JobPage(jobs=())

        def matches(job: ListedJob) -> bool:
            return OUTCOMES[job.status] in outcomes and is_owner(owner, job.owner)

        with translated_jobs():
            if state or owner:
                found = await listing.search(
                    matches,
                    prefix,
                    text=name,
                    after=after,
                    limit=limit,
                    wait_s=wait_s,
                    periodic_as=(state, owner) if is_periodic else None,
                )
            else:
                found = await listing.page(
                    prefix, text=name, after=after, limit=limit, is_periodic=is_periodic
                )
        ended = [job.name for job in found.jobs if job.status is not JobPhase.ACTIVE]
        sizes = await listing.sizes(ended, wait_s=wait_s) if wait_s else {}
        return JobPage(
            jobs=tuple(
                self._line(job, sizes.get(job.name, -1), with_stages=with_stages)
                for job in found.jobs
            ),
            next=found.next,
            incomplete=not found.whole,
            unsearched=found.unsearched,
            lacks_only_details=found.has_all_names and not found.whole,
        )

    async def active(self) -> Sequence[str]:
        return await self._directory.active()

    async def all_jobs(self) -> Sequence[JobSummary]:
        """All jobs, newest first, for callers that need a complete list. Raises Unavailable."""
        jobs: list[JobSummary] = []
        after = ""
        while True:
            for _ in range(PAGE_TRIES):
                page = await self.list(prefix="", after=after, limit=LIST_MAX, wait_s=0)
                if not page.incomplete:
                    break
            else:
                raise errors.Unavailable("cannot list all jobs, since not all nodes respond")
            jobs += page.jobs
            if not (after := page.next):
                return jobs

    async def status(self, name: str, mask: Mask = masked) -> JobView:
        with translated_jobs():
            return self._view(await self._directory.status(name), mask)

    async def wait(self, name: str, since: int, timeout_s: float, mask: Mask) -> JobView:
        """The status once its version exceeds `since`, the job ends, or the timeout expires."""
        with translated_jobs():
            job = await self._directory.wait(name, since=since, timeout_s=timeout_s)
        return self._view(job, mask)

    async def resumable_stages(self, name: str) -> Sequence[str]:
        """The stages with finished tasks that a job with `resume` can reuse."""
        with translated_jobs():
            return await self._directory.resumable_stages(name)

    async def can_resume(self, job: JobView) -> bool:
        """Whether a program of this release could take over any of a job's finished tasks."""
        if job.resume_obstacle or not await self.resumable_stages(job.name):
            return False
        # A pack may be large, so it is read only for what may be a query of an earlier release.
        if supports(job.wire, Feature.STAGE_INPUTS) or not any(s.description for s in job.stages):
            return True
        return not is_earlier_query(jobpack.parse(await self.pack(job.name), python=None).spec)

    async def pack(self, name: str) -> bytes:
        with translated_jobs(), translated(f"the functions of {name}"):
            pack = await self._directory.pack(name)
        if not pack:
            raise errors.NotFound(f"the functions of {name} were never stored")
        return pack

    async def events(
        self, name: str, *, after: int, limit: int, mask: Mask = masked
    ) -> Sequence[EventView]:
        """The events of a job with a number above `after`, oldest first."""
        with translated_jobs():
            status = await self._directory.status(name)
        views: list[EventView] = []
        for number, event in numbered(status):
            if number > after:
                if number > after + 1:
                    views.append(_left_out(after, number - 1, event.at))
                text = _PREDECESSOR.sub(lambda id_: self._name(id_[0]), event.message)
                text = text if text.startswith(PRINTED) else mask(text)
                node = self._name(event.node)
                views.append(EventView(number=number, at=event.at, node=node, text=text))
                after = number
        if status.events_total > after:
            at = views[-1].at if views else status.submitted
            views.append(_left_out(after, status.events_total, at))
        return views[:limit]

    def _name(self, node: str) -> str:
        return self._name_of(node) if node else ""

    def _line(self, job: ListedJob, size: int, *, with_stages: bool) -> JobSummary:
        return JobSummary(
            name=job.name,
            owner=job.owner,
            state=STATES[job.status],
            submitted_at=job.submitted,
            finished_at=job.ended,
            coordinator=self._name(job.coordinator),
            tasks=job.tasks,
            tasks_done=job.tasks_done,
            stages=tuple(_stage(one, None) for one in job.stages) if with_stages else (),
            items=job.items,
            items_done=job.items_done,
            items_failed=job.items_failed,
            bad_records=sum(bad_records_in(one.counters) for one in job.stages),
            commands_failed=job.commands_failed,
            function=job.function,
            subject=job.subject,
            outcome=OUTCOMES[job.status],
            reason=masked(job.reason),
            bytes=size,
        )

    def _view(self, job: JobStatus, mask: Mask) -> JobView:
        summary = job_summary(job)
        line = asdict(self._line(summary, -1, with_stages=False))
        line["stages"] = tuple(_stage(one, job.error) for one in job.stages)
        line["reason"] = mask(summary.reason)
        return JobView(
            **line,
            version=job.version,
            inputs=job.inputs,
            voters=tuple(map(self._name, job.voters)),
            term=job.term,
            attempts=tuple(
                AttemptView(
                    stage=attempt.stage,
                    task=attempt.task,
                    attempt=attempt.attempt,
                    node=self._name(attempt.node),
                    started_at=attempt.since,
                )
                for attempt in job.running
            ),
            results=job.results,
            error=error_view(job.error, mask) if job.error else None,
            side_results=tuple((key, one.url) for one in job.side_results for key in one.keys),
            forecasts=tuple(map(mask, forecasts_in(job.events))),
            warnings=tuple(map(mask, _warnings(job))),
            preparing=preparing_in(job),
            counters=visible(pair for one in job.stages for pair in one.counters),
            sampling=tuple(_stage(one, job.error) for one in job.sampling),
            ranges=job.ranges,
            findings=job.findings,
            contributions=_contributions(job),
            wire=job.wire,
            resumable_until=job.resumable_until,
            resume_obstacle=self._directory.resume_obstacle(job),
            resumes=job.resumes,
            cache_changes=job.cache_changes,
            calls=tuple(calls_of(job)),
            program=mask(job.run.command) if job.run else "",
            schedule=job.run.schedule if job.run else "",
            parent_run=job.parent_run,
            appends=job.appends,
        )


def _outcomes(states: str) -> Sequence[Outcome]:
    """The outcomes that a `state` filter selects; all of them without a filter."""
    try:
        return (
            [one for state in states.split(",") for one in STATE_FILTERS[state]]
            if states
            else [*Outcome]
        )
    except KeyError:
        known = ", ".join(STATE_FILTERS)
        raise errors.BadRequest(f"invalid state {states[:40]!r}: use one of {known}") from None


def _warnings(job: JobStatus) -> tuple[str, ...]:
    """The warnings that clients always show."""
    is_active = job.status is JobPhase.ACTIVE
    lacks = job.lacks if is_active else ()
    return (*urgent_in(job.events, is_active=is_active), *(f"WARNING: {lack}" for lack in lacks))


def _left_out(after: int, number: int, at: float) -> EventView:
    """A placeholder for dropped events, with the number of the last one."""
    return EventView(number=number, at=at, node="", text=f"({number - after} omitted here)")


def _contributions(job: JobStatus) -> tuple[tuple[int, str, int, str], ...]:
    """Only `Job.debug` needs them, so those who wait for a job do not get them again and again."""
    if job.status is JobPhase.ACTIVE:
        return ()
    ordered = sorted(job.side_results, key=lambda one: (one.stage, one.task))
    return tuple((one.stage, *given, one.url) for one in ordered for given in one.contributed)


def _stage(stage: StageStatus, error: TaskError | None) -> StageView:
    is_blamed = error is not None and error.stage == stage.name  # older nodes omit `failed_tasks`
    return StageView(
        name=stage.name,
        waiting=stage.waiting,
        pending=stage.pending,
        running=stage.running,
        done=stage.done,
        failed=stage.failed,
        reused=stage.reused,
        failed_tasks=stage.failed_tasks or int(is_blamed and min(stage.pending, stage.failed) > 0),
        skipped=stage.skipped,
        records_in=stage.records_in,
        records_out=stage.records_out,
        bytes_in=stage.bytes_in,
        bytes_out=stage.bytes_out,
        ends_at=stage.estimate.ends_at if stage.estimate else 0.0,
        estimate_expires_at=stage.estimate.expires_at if stage.estimate else 0.0,
        counters=visible(stage.counters),
        description=masked(stage.description),
        decided=tuple(map(masked, stage.decided)),
        step_counts=step_counts(stage.counters),
        repeated=stage.is_repeated,
        timing=timing_view(stage.timing),
    )


def timing_view(timing: Timing | None) -> TimingView | None:
    """A timing as REST shows it."""
    if timing is None:
        return None
    return TimingView(
        loading_s=timing.loading / MICROSECONDS,
        fetching_s=timing.fetching / MICROSECONDS,
        functions_s=timing.functions / MICROSECONDS,
        sorting_s=timing.sorting / MICROSECONDS,
        storing_s=timing.storing / MICROSECONDS,
        cpu_s=timing.cpu / MICROSECONDS,
        peak_bytes=timing.peak_bytes,
    )


def error_view(error: TaskError, mask: Mask) -> ErrorView:
    """An error as REST shows it."""
    return ErrorView(
        kind=error.kind.value,
        message=mask(error.message),
        traceback=mask(error.traceback),
        input=mask(_input(error)),
        record=error.record,
        place=mask(error.place),
        node=error.node,
        stage=error.stage,
        task=error.task,
        exception=error.exception,
    )


def _input(error: TaskError) -> str:
    """The input at which a task failed; a segment's URL would mean nothing to users."""
    if error.input.startswith(SEGMENT):
        return error.origin or "the output of an earlier task"
    if error.input and f" of {error.input}" in error.origin:  # the task read a split of this input
        return error.origin
    return f"{error.origin} ({error.input})" if error.origin else error.input


@contextlib.contextmanager
def translated_jobs() -> Iterator[None]:
    """Convert the errors of `coordination` into those of the API."""
    try:
        yield
    except NoSuchJob as error:
        raise errors.NotFound(str(error)) from error
    except JobLost as error:
        raise errors.Conflict(str(error)) from error
    except NoNodeFits as error:
        raise errors.Unsatisfiable(str(error)) from error
    except JobRefused as error:
        raise errors.BadRequest(str(error)) from error
    except JobUnreachable as error:
        raise errors.Unavailable(str(error)) from error
