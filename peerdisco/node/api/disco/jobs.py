"""Disco's REST API for jobs, under `/disco/`: every node acts as the master for its callers.

Next: `outputs.py`, about the URLs of the outputs of jobs.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote

import msgspec
from aiohttp import web

from peerdisco import jobpack
from peerdisco.foreign.packs import BadDiscoPack, DiscoPack, parse_disco
from peerdisco.messages import Grouping, JobSpec, RunOptions, StageSpec
from peerdisco.node.api.disco.event_logs import EventLogs, as_disco
from peerdisco.node.api.disco.outputs import DiscoOutputs, results_of
from peerdisco.node.api.disco.wire import read_value
from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.jobs import STATES, JobsApi, translated_jobs
from peerdisco.node.api.jobs.outputs import OutputsApi
from peerdisco.node.api.jobs.submissions import Submissions
from peerdisco.node.api.masking import mask_for
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.coordination import JobRefused, JobStatus, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.outputs import OutputReader
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco.spec.job_options import DISCO_PACK
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.disco_urls import calendar
from peerdisco_common.rest.errors import ApiError, RangeNotSatisfiable
from peerdisco_common.rest.file_names import safe_name
from peerdisco_common.rest.jobs import JobState
from peerdisco_common.urls import CLEANED_TAG, FILE
from peerdisco_dht import Storage
from peerdisco_webui.disco_errors import Refused
from peerdisco_webui.http.conditions import bytes_response
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, may_write
from peerdisco_webui.http.wire import caller_of, json_response, offload, query_int, read_body

NEVER = 1 << 53
"""A version that no job reaches: waiting for it waits for the job's end."""
WAIT_S_MAX = 30.0
"""Maximum duration of a long poll; clients then ask again."""
WAITED_MAX = 100
"""Maximum number of jobs that one request waits for; others are checked when it times out."""
REQUESTED_MAX = 10_000
"""Maximum number of jobs in one request for results."""
EVENTS_MAX = 1000
UNKNOWN = "unknown job"
ACCEPT, FAILURES = "accept_new_jobs", "max_failure_rate"
DIGITS_MAX = 9
PYTHON_WORKER = "peerdisco.worker"
"""The `worker` of a job of Python functions."""
INPUT_STAGE = "input"
"""The only stage of a job whose pack has none. It has no tasks."""
UNCONFIRMED_MAX = 100
RETRY_WINDOW_S = 1800.0
"""How long a client retries. The same pack after this time starts a new job."""
TAGS_PAGE = 10_000


class DiscoJobs:
    """Handlers of jobs below `/disco/`."""

    def __init__(
        self,
        jobs: Jobs,
        views: JobsApi,
        outputs: OutputReader,
        storage: Storage,
        blobs: BlobsApi,
        submissions: Submissions,
        segments: OutputsApi,
    ) -> None:
        self._jobs = jobs
        self._views = views
        self._outputs = DiscoOutputs(jobs, outputs, storage, blobs, segments)
        self._storage = storage
        self._submissions = submissions
        self._settings: dict[str, int] = {}
        """Disco's settings, which apply to jobs submitted at this node until it restarts."""
        self._unconfirmed = _UnconfirmedJobs()
        self._logs = EventLogs()

    def routes(self) -> tuple[Route, ...]:
        control = "/disco/ctrl"
        return (
            *(
                Route("POST", f"/disco/job/{path}", self.submit, Access.WRITE)
                for path in ("", "{any}", "{any}/{more}")
            ),
            Route("GET", f"{control}/joblist", self.jobs, Access.READ),
            Route("GET", f"{control}/jobinfo", self.show, Access.READ),
            Route("GET", f"{control}/parameters", self.pack, Access.WRITE),
            Route("GET", f"{control}/rawevents", self.raw_events, Access.READ),
            Route("GET", f"{control}/jobevents", self.events, Access.READ),
            Route("GET", f"{control}/get_stageresults", self.stage_results, Access.WRITE),
            Route("POST", f"{control}/get_results", self.results, Access.WRITE),
            Route("GET", f"{control}/get_settings", self.settings, Access.READ),
            Route("POST", f"{control}/save_settings", self.save_settings, Access.ADMIN),
            Route("POST", f"{control}/kill_job", self.kill, Access.WRITE),
            Route("POST", f"{control}/clean_job", self.clean, Access.WRITE),
            Route("POST", f"{control}/purge_job", self.purge, Access.WRITE),
            *self._outputs.routes(),
        )

    async def submit(self, request: web.Request) -> web.StreamResponse:
        """Start a pack's job and respond with its name. As in Disco, errors have status 200."""
        if not self._settings.get(ACCEPT, 1):
            raise Refused(403, "This node does not accept new jobs")
        body = await read_body(request, jobpack.PACK_BYTES_MAX)
        digest = await offload(len(body), _digest, body)
        if (job := self._unconfirmed.take(digest)) is not None:
            with suppress(JobRefused):  # the earlier job was given up: start a new one
                return await self._start(request, digest, job, body)
        try:
            pack = await offload(len(body), _runnable, body)
            inputs = [one for given in pack.inputs for one in await self._outputs.inputs(given)]
            options = RunOptions(retries=self._settings.get(FAILURES), max_cores=pack.max_cores)
            job = self._submissions.disco_job(pack, inputs, options)
            return await self._start(request, digest, job, body)
        except (BadDiscoPack, jobpack.BadPack, JobRefused) as error:
            return json_response(["error", f"Job failed to start: {error}"])
        except ApiError as error:
            if error.status == 503:  # on 503 clients retry
                raise
            return json_response(["error", f"Job failed to start: {error.detail}"])

    async def _start(
        self, request: web.Request, digest: bytes, job: JobSpec, body: bytes
    ) -> web.StreamResponse:
        """Submit a job. Raises JobRefused, or Refused when the outcome is unknown."""
        self._unconfirmed.begin(digest, job, request)
        try:
            values = {DISCO_PACK: body, "verbatim_raw": True}
            made = await offload(len(body), jobpack.build, job, values)
            await self._jobs.submit(made)
        except JobUnreachable as error:
            self._unconfirmed.end(digest, request, is_known=False)
            raise Refused(503, str(error)) from None
        except (JobRefused, jobpack.BadPack):
            self._unconfirmed.end(digest, request, is_known=True)
            raise
        self._unconfirmed.end(digest, request, is_known=True)
        return json_response(["ok", job.name])

    async def jobs(self, request: web.Request) -> web.StreamResponse:
        """[time, status, name] of each job, newest first; status 503 if some may be missing."""
        del request
        jobs = await self._views.all_jobs()
        cleaned = await _cleaned_jobs(self._storage)
        shown = [job for job in jobs if job.name not in cleaned]
        return json_response([[int(job.submitted_at), job.state.value, job.name] for job in shown])

    async def show(self, request: web.Request) -> web.StreamResponse:
        """The state, task counts, inputs and results of a job."""
        status = await self._named(request)
        view = await self._views.status(status.name)
        inputs: list[str] = []
        worker = ""
        if may_write(request):  # inputs and worker come from the pack
            with suppress(ApiError, jobpack.BadPack):  # the job may just have been purged
                spec = await self._spec(status)
                inputs = [url for urls in spec.inputs for url in urls]
                worker = spec.worker or PYTHON_WORKER
        results = await self._results(request, status)
        return json_response(
            {
                "timestamp": calendar(status.submitted),
                "active": view.state.value,
                "pipeline": [
                    [
                        stage.name,
                        stage.pending,
                        stage.waiting,
                        stage.running,
                        stage.done,
                        stage.failed,
                    ]
                    for stage in view.stages
                ],
                "results": [one if isinstance(one, str) else one[0] for one in results],
                "inputs": inputs,
                "worker": worker,
                "hosts": [attempt.node for attempt in view.attempts],
                "owner": status.owner,
            }
        )

    async def pack(self, request: web.Request) -> web.StreamResponse:
        data = await self._views.pack((await self._named(request)).name)
        return web.Response(body=_disco_pack(data) or data, content_type="application/octet-stream")

    async def raw_events(self, request: web.Request) -> web.StreamResponse:
        """Respond with all events as lines of JSON, or with a byte range of them."""
        status = await self._named(request)
        job, mask = (status.name, status.submitted, may_write(request)), mask_for(request)
        after = self._logs.last(job)
        events = await self._views.events(status.name, after=after, limit=NEVER, mask=mask)
        text = self._logs.extended(job, events)
        try:
            return bytes_response(request, text, "text/plain")
        except RangeNotSatisfiable:  # nothing new yet; Disco's client fails on any status but 2xx
            return web.Response(content_type="text/plain")

    async def events(self, request: web.Request) -> web.StreamResponse:
        """The latest events that contain a text, newest first."""
        count = query_int(request, "num", 10, most=EVENTS_MAX)
        text = request.query.get("filter", "").lower()
        name = (await self._named(request)).name
        views = await self._views.events(name, after=0, limit=NEVER, mask=mask_for(request))
        events = list(map(as_disco, views))
        found = [event for event in reversed(events) if text in " ".join(event).lower()]
        return web.Response(body=msgspec.json.encode(found[:count]), content_type="text/plain")

    async def stage_results(self, request: web.Request) -> web.StreamResponse:
        """The URLs of a finished stage's outputs."""
        status, stage = await self._named(request), request.query.get("stage", "")
        return json_response(await self._outputs.of_stage(request, status, stage))

    async def results(self, request: web.Request) -> web.StreamResponse:
        """Respond with [name, [status, results]] of each job, when one ends or on timeout."""
        timeout_ms, names = await read_value(request, tuple[float, tuple[str, ...]])
        if len(names) > REQUESTED_MAX:
            raise Refused(400, f"one request can ask for at most {REQUESTED_MAX} jobs")
        found = {name: await self._find(name) for name in dict.fromkeys(names)}
        active = [name for name, status in found.items() if _is_active(status)]
        if timeout_ms > 0 and active:
            await self._until_one_ends(active[:WAITED_MAX], min(timeout_ms / 1000, WAIT_S_MAX))
            found |= {name: await self._find(name) for name in active}
        results = {
            name: [_state_name(status), await self._results(request, status) if status else []]
            for name, status in found.items()
        }
        return json_response([[name, results[name]] for name in names])

    async def settings(self, request: web.Request) -> web.StreamResponse:
        del request
        return json_response(self._settings)

    async def save_settings(self, request: web.Request) -> web.StreamResponse:
        """Save settings; their values are numbers in strings."""
        given = await read_value(request, dict[str, str])
        for name, value in given.items():
            is_number = value.isdecimal() and len(value) <= DIGITS_MAX
            if name not in (ACCEPT, FAILURES) or not is_number:
                raise Refused(400, f"Invalid setting {name}: use numbers for {ACCEPT}, {FAILURES}")
        self._settings |= {name: int(value) for name, value in given.items()}
        return json_response("Settings saved")

    async def kill(self, request: web.Request) -> web.StreamResponse:
        with suppress(NoSuchJob):
            await self._jobs.kill(await read_value(request, str), by=caller_of(request).user)
        return json_response("")

    async def clean(self, request: web.Request) -> web.StreamResponse:
        """Stop a job and forget it, if there is one of that name; its results stay."""
        if (status := await self._outputs.find(await read_value(request, str))) is not None:
            with suppress(NoSuchJob):
                if _is_active(status):  # a finished job would lose its temporary results
                    await self._jobs.kill(status.name, by=caller_of(request).user)
                await _mark_cleaned(self._storage, status.name)
        return json_response("")

    async def purge(self, request: web.Request) -> web.StreamResponse:
        """Stop a job and delete its results, if there is one of that name."""
        with suppress(NoSuchJob):
            await self._jobs.purge(await read_value(request, str), by=caller_of(request).user)
        return json_response("")

    async def _find(self, name: str) -> JobStatus | None:
        """A job's status; None if it does not exist, or `clean_job` has hidden it."""
        status = await self._outputs.find(name)
        has_ended = status is not None and not _is_active(status)
        return None if has_ended and await _is_cleaned(self._storage, name) else status

    async def _named(self, request: web.Request) -> JobStatus:
        status = await self._find(request.query.get("name", ""))
        if status is None:
            raise Refused(404, "Unknown job")
        return status

    async def _results(self, request: web.Request, status: JobStatus) -> list[str | list[str]]:
        """The results of a job; a job without stages has its inputs as results."""
        names = [stage.name for stage in status.stages]
        is_ready = _state_name(status) == JobState.READY.value
        if names == [INPUT_STAGE] and is_ready and may_write(request):
            data = _disco_pack(await self._views.pack(status.name))
            if data and not (pack := await offload(len(data), parse_disco, data)).stages:
                return [list(one.urls) for one in pack.inputs]
        return results_of(request, status)

    async def _until_one_ends(self, names: Sequence[str], timeout_s: float) -> None:
        async def wait(name: str) -> None:
            with suppress(NoSuchJob, JobUnreachable):
                await self._jobs.wait(name, since=NEVER, timeout_s=timeout_s)

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(wait(name)) for name in names]
            await asyncio.wait(tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()

    async def _spec(self, status: JobStatus) -> JobSpec:
        """Read a job's specification from the header of its pack."""
        blob, data = status.pack, b""
        with translated_jobs():
            logged = await self._jobs.logged_pack(status.name, blob)
        if logged is not None:
            return jobpack.parse(logged, python=None).spec
        with translated(f"the blob {blob}"):
            async with self._storage.blobs.get(blob) as pieces:
                async for piece in pieces:
                    data += piece
                    if len(data) > jobpack.header_end(data):
                        break
        return jobpack.parse(data, python=None).spec


class _Submission(NamedTuple):
    job: JobSpec
    request: web.Request | None
    """None once the request has ended without the client learning the outcome."""
    began: float


class _UnconfirmedJobs:
    """Jobs that may have been accepted although their clients never received the name.

    Disco's clients learn a job's name only from the response. After status 503 or a lost connection
    they send the same pack again, which must be the same job. If its sender has received a name,
    the same pack starts a new job.
    """

    def __init__(self) -> None:
        self._submissions: BoundedDict[bytes, _Submission] = BoundedDict(UNCONFIRMED_MAX)

    def begin(self, digest: bytes, job: JobSpec, request: web.Request) -> None:
        """Record that a job is being submitted for the pack with this digest."""
        self._submissions[digest] = _Submission(job, request, _now())

    def end(self, digest: bytes, request: web.Request, *, is_known: bool) -> None:
        """Record the response; `is_known` if it is a name or a definite refusal."""
        if is_known and not _is_gone(request):
            self._submissions.pop(digest, None)
        elif digest in self._submissions:
            self._submissions[digest] = self._submissions[digest]._replace(request=None)

    def take(self, digest: bytes) -> JobSpec | None:
        """Remove and return the job that a pack with this digest retries, if any."""
        found = self._submissions.get(digest)
        if found is None or (found.request is not None and not _is_gone(found.request)):
            return None  # also if two clients send the same pack at once
        del self._submissions[digest]
        return found.job if _now() - found.began < RETRY_WINDOW_S else None


def _is_gone(request: web.Request) -> bool:
    return request.transport is None or request.transport.is_closing()


def _now() -> float:
    return asyncio.get_running_loop().time()


async def _mark_cleaned(storage: Storage, job: str) -> None:
    """Hide a job from Disco's clients; its results stay readable. Raises ApiError.

    The mark is an empty tag, so that all nodes agree; a purge deletes it. While these tags cannot
    be read, cleaned jobs are shown: that is better than failing for all other jobs.
    """
    with translated(f"the tag {CLEANED_TAG}{job}"):
        await storage.tags.replace(CLEANED_TAG + job, ())


async def _is_cleaned(storage: Storage, job: str) -> bool:
    with suppress(ApiError), translated():
        await storage.tags.get(CLEANED_TAG + job)
        return True
    return False


async def _cleaned_jobs(storage: Storage) -> set[str]:
    found: set[str] = set()
    after: str | None = ""
    with suppress(ApiError), translated():
        while after is not None:
            page = await storage.tags.list(CLEANED_TAG, after=after, limit=TAGS_PAGE)
            found.update(name.removeprefix(CLEANED_TAG) for name in page.names)
            after = page.next or None
    return found


def _runnable(body: bytes) -> DiscoPack:
    """Parse a pack and adapt it: Disco accepts almost any prefix, and an empty pipeline."""
    pack = parse_disco(body)
    jobpack.check_no_tokens(one.urls for one in pack.inputs)  # also inputs that are dropped below
    pack = pack._replace(
        prefix=safe_name(pack.prefix)[:PREFIX_CHARACTERS_MAX],
        inputs=tuple(one._replace(urls=tuple(map(_as_url, one.urls))) for one in pack.inputs),
    )
    if pack.stages:
        return pack
    return pack._replace(stages=(StageSpec(INPUT_STAGE, Grouping.SPLIT),), inputs=())


def _as_url(name: str) -> str:
    """Turn an absolute path into a file URL: in Disco it names a file on the nodes."""
    return FILE + quote(name) if name.startswith("/") else name


def _disco_pack(data: bytes) -> bytes:
    """The Disco pack embedded in one of our packs; empty if there is none."""
    return jobpack.payload(data, jobpack.parse(data, python=None)).disco_pack


def _digest(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()


def _state_name(status: JobStatus | None) -> str:
    return UNKNOWN if status is None else STATES[status.status].value


def _is_active(status: JobStatus | None) -> bool:
    return _state_name(status) == JobState.ACTIVE.value
