"""The routes of Disco's REST API for jobs. Every node acts as Disco's master for its callers.

`outputs.py` builds the URLs under which Disco's clients read the outputs of jobs.
"""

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
from peerdisco.messages import JobSpec, RunOptions
from peerdisco.node.api.disco.event_logs import EventLogs, to_disco_event
from peerdisco.node.api.disco.outputs import DiscoOutputs, list_result_urls
from peerdisco.node.api.disco.wire import read_value
from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.jobs.jobs import JobsApi, translate_job_errors
from peerdisco.node.api.jobs.outputs import OutputsApi
from peerdisco.node.api.jobs.submissions import Submissions
from peerdisco.node.api.jobs.views import STATES
from peerdisco.node.api.masking import choose_mask
from peerdisco.node.api.redaction import redact_for
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.coordination import JobRefused, JobStatus, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.outputs import OutputReader
from peerdisco.spec.job_names import PREFIX_CHARACTERS_MAX
from peerdisco.spec.job_options import DISCO_PACK
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_common.background import loop_time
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
"""A version that no job reaches, so that waiting for this version waits for the job's end."""
WAIT_S_MAX = 30.0
"""The maximum duration of a long poll, after which clients ask again."""
WAITED_MAX = 100
"""How many jobs one request waits for. Any further jobs are checked when the wait ends."""
REQUESTED_MAX = 10_000
"""The maximum number of jobs in one request for results."""
EVENTS_MAX = 1000
UNKNOWN = "unknown job"
ACCEPT_NEW_JOBS = "accept_new_jobs"
MAX_FAILURE_RATE = "max_failure_rate"
DIGITS_MAX = 9
PYTHON_WORKER = "peerdisco.worker"
"""The value that `jobinfo` reports as the `worker` of a job of Python functions."""
INPUT_STAGE = "input"
"""The placeholder stage for a pack without stages. It has no tasks."""
UNCONFIRMED_MAX = 100
RETRY_WINDOW_S = 1800.0
"""How long a client may retry a submission. After this time, the same pack starts a new job."""
TAGS_PAGE = 10_000


class DiscoJobs:
    """Serves the routes for jobs under `/disco/`."""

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
                Route("POST", f"/disco/job/{path}", self._handle_submit, Access.WRITE)
                for path in ("", "{any}", "{any}/{more}")
            ),
            Route("GET", f"{control}/joblist", self._handle_list, Access.READ),
            Route("GET", f"{control}/jobinfo", self._handle_show, Access.READ),
            Route("GET", f"{control}/parameters", self._handle_pack, Access.WRITE),
            Route("GET", f"{control}/rawevents", self._handle_raw_events, Access.READ),
            Route("GET", f"{control}/jobevents", self._handle_events, Access.READ),
            Route("GET", f"{control}/get_stageresults", self._handle_stage_results, Access.WRITE),
            Route("POST", f"{control}/get_results", self._handle_results, Access.WRITE),
            Route("GET", f"{control}/get_settings", self._handle_show_settings, Access.READ),
            Route("POST", f"{control}/save_settings", self._handle_save_settings, Access.ADMIN),
            Route("POST", f"{control}/kill_job", self._handle_kill, Access.WRITE),
            Route("POST", f"{control}/clean_job", self._handle_clean, Access.WRITE),
            Route("POST", f"{control}/purge_job", self._handle_purge, Access.WRITE),
            *self._outputs.routes(),
        )

    async def _handle_submit(self, request: web.Request) -> web.StreamResponse:
        """Start a job from a Disco job pack (a serialized job), and return the job's name.

        As in Disco, a job that cannot start is reported with status 200.
        """
        if not self._settings.get(ACCEPT_NEW_JOBS, 1):
            raise Refused(403, "This node does not accept new jobs")
        body = await read_body(request, jobpack.PACK_BYTES_MAX)
        digest = await offload(len(body), _hash_pack, body)
        job = self._unconfirmed.take(digest)
        if job is not None:
            with suppress(JobRefused):  # If the earlier job was abandoned, a new job is started.
                return await self._start(request, digest, job, body)
        try:
            pack = await offload(len(body), _parse_and_adapt, body)
            inputs = [
                resolved
                for job_input in pack.inputs
                for resolved in await self._outputs.resolve_input(job_input)
            ]
            options = RunOptions(
                retries=self._settings.get(MAX_FAILURE_RATE), max_cores=pack.max_cores
            )
            job = self._submissions.disco_job(pack, inputs, options)
            return await self._start(request, digest, job, body)
        except (BadDiscoPack, jobpack.BadPack, JobRefused) as error:
            return json_response(["error", f"Job failed to start: {error}"])
        except ApiError as error:
            if error.status == 503:  # Disco's clients retry after this status.
                raise
            return json_response(["error", f"Job failed to start: {error.detail}"])

    async def _start(
        self, request: web.Request, digest: bytes, job: JobSpec, body: bytes
    ) -> web.StreamResponse:
        """Submit a job from a Disco client.

        Raises JobRefused if the job is rejected, and Refused if it is unknown whether the job has
        started.
        """
        self._unconfirmed.begin(digest, job, request)
        try:
            values = {DISCO_PACK: body, "verbatim_raw": True}
            pack = await offload(len(body), jobpack.build, job, values)
            await self._jobs.submit(pack)
        except JobUnreachable as error:
            self._unconfirmed.end(digest, request, is_known=False)
            raise Refused(503, str(error)) from None
        except JobRefused, jobpack.BadPack:
            self._unconfirmed.end(digest, request, is_known=True)
            raise
        self._unconfirmed.end(digest, request, is_known=True)
        return json_response(["ok", job.name])

    async def _handle_list(self, _request: web.Request) -> web.StreamResponse:
        """List [time, status, name] for all jobs, newest first, or fail if some may be missing."""
        jobs = await self._views.all_jobs()
        cleaned = await _list_cleaned_jobs(self._storage)
        shown = [job for job in jobs if job.name not in cleaned]
        return json_response([[int(job.submitted_at), job.state.value, job.name] for job in shown])

    async def _handle_show(self, request: web.Request) -> web.StreamResponse:
        """Return the state, task counts, inputs and results of a job."""
        status = await self._find_requested_job(request)
        view = await self._views.status(status.name)
        inputs: list[str] = []
        worker = ""
        # The inputs and the worker come from the pack, which a read-only token must not see.
        if may_write(request):
            # The job may just have been purged.
            with suppress(ApiError, jobpack.BadPack):
                spec = await self._read_spec(status)
                inputs = [url for urls in spec.inputs for url in urls]
                worker = spec.worker or PYTHON_WORKER
        results = await self._list_results(request, status)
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
                "results": [result if isinstance(result, str) else result[0] for result in results],
                "inputs": inputs,
                "worker": worker,
                "hosts": [attempt.node for attempt in view.attempts],
                "owner": status.owner,
            }
        )

    async def _handle_pack(self, request: web.Request) -> web.StreamResponse:
        data = await self._views.pack((await self._find_requested_job(request)).name)
        return web.Response(
            body=_extract_disco_pack(data) or data, content_type="application/octet-stream"
        )

    async def _handle_raw_events(self, request: web.Request) -> web.StreamResponse:
        """Respond with a job's event log as JSON lines, or with a byte range of that log."""
        status = await self._find_requested_job(request)
        key = (status.name, status.submitted, may_write(request))
        mask = choose_mask(request)
        after = self._logs.find_last_number(key)
        events = await self._views.events(status.name, after=after, limit=NEVER, mask=mask)
        text = self._logs.extend(key, redact_for(request, events))
        try:
            return bytes_response(request, text, "text/plain")
        # There are no new events yet. Disco's client would fail on any status other than 2xx.
        except RangeNotSatisfiable:
            return web.Response(content_type="text/plain")

    async def _handle_events(self, request: web.Request) -> web.StreamResponse:
        """List the latest `num` events that contain the string `filter`, newest first."""
        count = query_int(request, "num", 10, most=EVENTS_MAX)
        text = request.query.get("filter", "").lower()
        name = (await self._find_requested_job(request)).name
        views = await self._views.events(name, after=0, limit=NEVER, mask=choose_mask(request))
        events = list(map(to_disco_event, redact_for(request, views)))
        found = [event for event in reversed(events) if text in " ".join(event).lower()]
        return web.Response(body=msgspec.json.encode(found[:count]), content_type="text/plain")

    async def _handle_stage_results(self, request: web.Request) -> web.StreamResponse:
        """List the URLs of a finished stage's outputs."""
        status = await self._find_requested_job(request)
        stage = request.query.get("stage", "")
        return json_response(await self._outputs.list_stage_urls(request, status, stage))

    async def _handle_results(self, request: web.Request) -> web.StreamResponse:
        """Wait until any of the given jobs has ended, and then report on all of them.

        The response contains [name, [status, results]] for each job.
        """
        timeout_ms, names = await read_value(request, tuple[float, tuple[str, ...]])
        if len(names) > REQUESTED_MAX:
            raise Refused(400, f"one request can ask for at most {REQUESTED_MAX} jobs")
        found = {name: await self._find(name) for name in dict.fromkeys(names)}
        active = [name for name, status in found.items() if _is_active(status)]
        if timeout_ms > 0 and active:
            await self._wait_for_any(active[:WAITED_MAX], min(timeout_ms / 1000, WAIT_S_MAX))
            found |= {name: await self._find(name) for name in active}
        results = {
            name: [
                _to_disco_state(status),
                await self._list_results(request, status) if status else [],
            ]
            for name, status in found.items()
        }
        return json_response([[name, results[name]] for name in names])

    async def _handle_show_settings(self, _request: web.Request) -> web.StreamResponse:
        return json_response(self._settings)

    async def _handle_save_settings(self, request: web.Request) -> web.StreamResponse:
        """Save Disco's settings, whose values are numbers encoded as strings."""
        settings = await read_value(request, dict[str, str])
        for name, value in settings.items():
            is_number = value.isdecimal() and len(value) <= DIGITS_MAX
            if name not in (ACCEPT_NEW_JOBS, MAX_FAILURE_RATE) or not is_number:
                raise Refused(
                    400,
                    f"Invalid setting {name}: use numbers for "
                    f"{ACCEPT_NEW_JOBS}, {MAX_FAILURE_RATE}",
                )
        self._settings |= {name: int(value) for name, value in settings.items()}
        return json_response("Settings saved")

    async def _handle_kill(self, request: web.Request) -> web.StreamResponse:
        with suppress(NoSuchJob):
            await self._jobs.kill(await read_value(request, str), by=caller_of(request).user)
        return json_response("")

    async def _handle_clean(self, request: web.Request) -> web.StreamResponse:
        """Stop a job, and hide it from Disco's clients. Its results stay readable."""
        status = await self._outputs.find(await read_value(request, str))
        if status is not None:
            with suppress(NoSuchJob):
                # Killing a finished job would delete its temporary results.
                if _is_active(status):
                    await self._jobs.kill(status.name, by=caller_of(request).user)
                await _mark_cleaned(self._storage, status.name)
        return json_response("")

    async def _handle_purge(self, request: web.Request) -> web.StreamResponse:
        """Stop a job and delete its results. An unknown job is ignored."""
        with suppress(NoSuchJob):
            await self._jobs.purge(await read_value(request, str), by=caller_of(request).user)
        return json_response("")

    async def _find(self, name: str) -> JobStatus | None:
        """Return a job's status, or None if the job does not exist or `clean_job` has hidden it."""
        status = await self._outputs.find(name)
        has_ended = status is not None and not _is_active(status)
        return None if has_ended and await _is_cleaned(self._storage, name) else status

    async def _find_requested_job(self, request: web.Request) -> JobStatus:
        status = await self._find(request.query.get("name", ""))
        if status is None:
            raise Refused(404, "Unknown job")
        return status

    async def _list_results(self, request: web.Request, status: JobStatus) -> list[str | list[str]]:
        """Return the URLs of a job's results, which are its inputs if the job has no stages."""
        names = [stage.name for stage in status.stages]
        is_ready = _to_disco_state(status) == JobState.READY.value
        if names == [INPUT_STAGE] and is_ready and may_write(request):
            data = _extract_disco_pack(await self._views.pack(status.name))
            if data:
                pack = await offload(len(data), parse_disco, data)
                if not pack.stages:
                    return [list(job_input.urls) for job_input in pack.inputs]
        return list_result_urls(request, status)

    async def _wait_for_any(self, names: Sequence[str], timeout_s: float) -> None:
        async def wait(name: str) -> None:
            with suppress(NoSuchJob, JobUnreachable):
                await self._jobs.wait(name, since=NEVER, timeout_s=timeout_s)

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(wait(name)) for name in names]
            await asyncio.wait(tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()

    async def _read_spec(self, status: JobStatus) -> JobSpec:
        """Read a job's specification from the header of the serialized job."""
        blob = status.pack
        data = b""
        with translate_job_errors():
            logged = await self._jobs.logged_pack(status.name, blob)
        if logged is not None:
            return jobpack.parse(logged, python=None).spec
        with translate_storage_errors(f"the blob {blob}"):
            async with self._storage.blobs.get(blob) as pieces:
                async for piece in pieces:
                    data += piece
                    if len(data) > jobpack.header_end(data):
                        break
        return jobpack.parse(data, python=None).spec


class _Submission(NamedTuple):
    job: JobSpec
    request: web.Request | None
    """This is None once the request has ended without telling the client the outcome."""
    began: float


class _UnconfirmedJobs:
    """Remembers submitted jobs whose clients may not have received the response.

    Disco's clients learn a job's name only from the response to their submission. After status 503
    or a lost connection, they submit the same job again, which must not start a second job. If the
    client did receive the name, submitting the same job again starts a new job.
    """

    def __init__(self) -> None:
        self._submissions: BoundedDict[bytes, _Submission] = BoundedDict(UNCONFIRMED_MAX)

    def begin(self, digest: bytes, job: JobSpec, request: web.Request) -> None:
        """Record that a client is submitting `job`. `digest` is the hash of the submitted data."""
        self._submissions[digest] = _Submission(job=job, request=request, began=loop_time())

    def end(self, digest: bytes, request: web.Request, *, is_known: bool) -> None:
        """Forget a job submission whose request has ended, unless the client may retry it.

        The client may retry if it has disconnected, or if `is_known` is False, which means that it
        is unknown whether the job has started.
        """
        if is_known and not _is_disconnected(request):
            self._submissions.pop(digest, None)
        elif digest in self._submissions:
            self._submissions[digest] = self._submissions[digest]._replace(request=None)

    def take(self, digest: bytes) -> JobSpec | None:
        """Return the earlier job if a submission is a client's retry, or else None.

        The record of the earlier submission is removed.

        `digest` is the hash of the submitted data.
        """
        found = self._submissions.get(digest)
        if found is None or (found.request is not None and not _is_disconnected(found.request)):
            return None  # If the first request is still open, another client sent the same pack.
        del self._submissions[digest]
        return found.job if loop_time() - found.began < RETRY_WINDOW_S else None


def _is_disconnected(request: web.Request) -> bool:
    return request.transport is None or request.transport.is_closing()


async def _mark_cleaned(storage: Storage, job: str) -> None:
    """Hide a job from Disco's clients, without deleting its results. Raises ApiError.

    The job is marked with an empty tag, so that all nodes agree. Purging the job deletes the tag.
    While such tags cannot be read, hidden jobs are visible again, so that requests for other jobs
    still work.
    """
    with translate_storage_errors(f"the tag {CLEANED_TAG}{job}"):
        await storage.tags.replace(CLEANED_TAG + job, ())


async def _is_cleaned(storage: Storage, job: str) -> bool:
    with suppress(ApiError), translate_storage_errors():
        await storage.tags.get(CLEANED_TAG + job)
        return True
    return False


async def _list_cleaned_jobs(storage: Storage) -> set[str]:
    found: set[str] = set()
    after: str | None = ""
    with suppress(ApiError), translate_storage_errors():
        while after is not None:
            page = await storage.tags.list(CLEANED_TAG, after=after, limit=TAGS_PAGE)
            found.update(name.removeprefix(CLEANED_TAG) for name in page.names)
            after = page.next or None
    return found


def _parse_and_adapt(body: bytes) -> DiscoPack:
    """Parse a serialized Disco job, and adapt it so that peerdisco can run it.

    Features that peerdisco's own jobs do not allow are rewritten.

    An empty pipeline is one such feature.
    """
    pack = parse_disco(body)
    # This also checks the inputs that are dropped below.
    jobpack.check_no_tokens(job_input.urls for job_input in pack.inputs)
    pack = pack._replace(
        prefix=safe_name(pack.prefix)[:PREFIX_CHARACTERS_MAX],
        inputs=tuple(
            job_input._replace(urls=tuple(map(_to_url, job_input.urls)))
            for job_input in pack.inputs
        ),
    )
    if pack.stages:
        return pack
    return pack._replace(stages=(StageSpec(INPUT_STAGE, Grouping.SPLIT),), inputs=())


def _to_url(name: str) -> str:
    """Convert an absolute path to a file URL, and return any other name unchanged.

    In Disco, an absolute path refers to a file on the nodes.
    """
    return FILE + quote(name) if name.startswith("/") else name


def _extract_disco_pack(data: bytes) -> bytes:
    """Return the serialized Disco job inside a serialized peerdisco job, or b"" if it has none."""
    return jobpack.payload(data).disco_pack


def _hash_pack(body: bytes) -> bytes:
    return hashlib.sha256(body).digest()


def _to_disco_state(status: JobStatus | None) -> str:
    return UNKNOWN if status is None else STATES[status.status].value


def _is_active(status: JobStatus | None) -> bool:
    return _to_disco_state(status) == JobState.ACTIVE.value
