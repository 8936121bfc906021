"""The routes for runs, which are jobs that execute a user's program on the cluster.

If a run's node fails, the program restarts elsewhere as a new attempt, although the old attempt may
still be alive. `RunsApi.add_fence` keeps the old attempt from changing anything.
"""

import asyncio
import dataclasses
import re
from base64 import b64decode
from collections.abc import Iterable, Iterator
from contextlib import suppress
from urllib.parse import unquote
from weakref import WeakValueDictionary

import msgspec
from aiohttp import web

from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.jobs.jobs import WAIT_S_MAX, JobsApi
from peerdisco.node.api.storage.blobs import build_download_headers
from peerdisco.node.runner.large_inputs import stream_blob
from peerdisco.spec.reports import run_logs
from peerdisco.spec.reports.run_logs import RUN_HEADER, OutputChunk
from peerdisco_common.background import loop_time, set_within
from peerdisco_common.codec import BadMessage, decode
from peerdisco_common.rest import errors
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.rest.runs import OutputChunkView, OutputPage, PurgedJob, RunView
from peerdisco_common.rest.schedules import SkippedView
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_dht import Storage
from peerdisco_webui.http.parameters import Count, Query, long_poll
from peerdisco_webui.http.routes import BYTES, Operation, Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int, query_seconds

PAGE_BYTES = 2 << 20
"""A page of output ends with the record that reaches this size."""
PAGE_RECORDS_MAX = 500
RECORD_BYTES_MAX = 80 << 20
POLL_S = 0.2
SKIPPED_NAMES_MAX = 20


class RunsApi:
    """Reports on whole programs that execute as jobs: their output and the jobs they started.

    When such a program is restarted, this class also rejects requests from the old process.
    """

    def __init__(self, jobs: JobsApi, storage: Storage, cluster_id: str) -> None:
        self._jobs = jobs
        self._storage = storage
        self._cluster_id = cluster_id
        self._printed: WeakValueDictionary[str, asyncio.Event] = WeakValueDictionary()
        """An event for each followed run, which is set when it stores output through this node."""

    @Operation(
        "get_run", "GET /api/v1/jobs/{name}/run", Access.READ, returns=RunView, errors=(409,)
    )
    async def _handle_show(self, request: web.Request) -> web.Response:
        """Read a run's exit status, its number of attempts and its jobs."""
        run = await self._read_run_status(request.match_info["name"])
        return json_response(await self.details(run.name))

    @Operation(
        "get_run_output",
        "GET /api/v1/jobs/{name}/output",
        Access.WRITE,
        parameters=(
            Query("after", "The `next` position of the previous page.", Count, 0),
            long_poll("more output", 0.0, WAIT_S_MAX),
        ),
        returns=OutputPage,
        errors=(409,),
    )
    async def _handle_output(self, request: web.Request) -> web.Response:
        """Read what a run has printed."""
        name = request.match_info["name"]
        after = query_int(request, "after", 0, most=1 << 53)
        deadline = loop_time() + query_seconds(request, "wait_s", 0.0, most=WAIT_S_MAX)
        while True:
            printed = self._printed.setdefault(name, asyncio.Event())
            has_ended = (await self._read_run_status(name)).state.is_final
            entries = await self._read_log(run_logs.output_tag(name), after)
            if entries or has_ended or loop_time() >= deadline:
                break
            await set_within(printed, POLL_S)
        records = await self._read_records(entries, PAGE_BYTES)
        chunks = tuple(
            OutputChunkView(
                stream="stderr" if chunk.is_stderr else "stdout", data=chunk.data, time=chunk.time
            )
            for record in records
            for chunk in record
        )
        is_last = has_ended and len(records) == len(entries)
        return json_response(OutputPage(chunks=chunks, next=after + len(records), is_last=is_last))

    @Operation(
        "download_run_output",
        "GET /api/v1/jobs/{name}/output/download",
        Access.WRITE,
        returns="text/plain",
        errors=(409,),
    )
    async def _handle_download_output(self, request: web.Request) -> web.Response:
        """Download all that a run has printed so far, with both streams in their order."""
        run = (await self._read_run_status(request.match_info["name"])).name
        entries = filter(run_logs.is_record, await self._read_log(run_logs.output_tag(run)))
        body = (chunk.data for entry in entries for chunk in await self._read_record(entry))
        return web.Response(
            body=body, content_type="text/plain", headers=build_download_headers(f"{run}.txt")
        )

    @Operation(
        "download_run_files",
        "GET /api/v1/jobs/{name}/files/download",
        Access.WRITE,
        parameters=(Query("file", "One of the `listed_files`."),),
        returns=BYTES,
        errors=(409,),
    )
    async def _handle_download_files(self, request: web.Request) -> web.Response:
        """Download one file that a run has left, or else all of them as a tar archive."""
        run = (await self._read_run_status(request.match_info["name"])).name
        name = request.query.get("file", "")
        spans = _find_files(await self._read_log(run_logs.output_tag(run)))
        archives = await self._read_log(run_logs.files_tag(run))
        if not archives or (name and name not in spans):
            raise errors.NotFound(f"the run {run} has left no such file")
        offset, size = spans.get(name, (len(run_logs.FILES_MAGIC), None))
        return web.Response(
            body=stream_blob(self._storage.blobs, blob_id(archives[-1]), offset, size),
            content_type=BYTES,
            headers=build_download_headers(name or f"{run}.tar"),
        )

    async def details(self, name: str) -> RunView:
        """Describe a program that runs as a job: its child jobs, attempt count and exit status."""
        journal = await self._read_log(run_logs.journal_tag(name))
        output = await self._read_log(run_logs.output_tag(name))
        skips = run_logs.sum_skips(journal)
        return RunView(
            attempts=len(run_logs.find_markers(output, run_logs.ATTEMPT)),
            exit_status=_find_number(output, run_logs.EXIT),
            jobs=tuple(run_logs.find_markers(journal, run_logs.JOB)),
            purged_jobs=tuple(_find_purged_jobs(journal)),
            files=_find_number(output, run_logs.FILES) or 0,
            listed_files=tuple((name, size) for name, (_, size) in _find_files(output).items()),
            skipped=SkippedView(
                run=name,
                files=skips.files,
                records=skips.records,
                new_files=skips.files,
                names=skips.names[:SKIPPED_NAMES_MAX],
            )
            if skips.files or skips.records
            else None,
        )

    async def output_tail(self, name: str, size: int) -> str:
        """Return the last `size` bytes, at most, of the output of a program that runs as a job."""
        entries = await self._read_log(run_logs.output_tag(name))
        records = await self._read_records(reversed(entries), size)
        output = b"".join(chunk.data for record in reversed(records) for chunk in record)
        return output[-size:].decode(errors="replace")

    def add_fence(self, route: Route) -> Route:
        """Wrap a route so that it rejects writes from the outdated process of a program.

        A process is outdated once its program has been restarted or killed.

        This applies to programs that run as jobs, whose old process may still be sending requests.
        """
        if route.method == "GET" or route.access is Access.PUBLIC:
            return route

        async def handle(request: web.Request) -> web.StreamResponse:
            cluster, _, rest = request.headers.get(RUN_HEADER, "").partition("/")
            if not rest or cluster != self._cluster_id:
                return await route.handler(request)
            attempt, _, run = rest.partition("/")
            await self._check_attempt(run, attempt)
            response = await route.handler(request)
            is_output = run_logs.output_tag(run) in request.match_info.values()
            if is_output and (printed := self._printed.pop(run, None)):
                printed.set()
            return response

        return dataclasses.replace(route, handler=handle)

    async def _check_attempt(self, name: str, attempt: str) -> None:
        with suppress(errors.NotFound):
            run = await self._jobs.status(name)
            if not run.state.is_final and not run.attempts:
                raise errors.Unavailable(f"the run {name} has no current attempt")
            current = [str(running.attempt) for running in run.attempts]
            if not run.state.is_final and attempt in current:
                return
        raise errors.Conflict(
            f"the run {name} has ended or has restarted elsewhere, so this attempt can no longer "
            "change anything"
        )

    async def _read_run_status(self, name: str) -> JobView:
        job = await self._jobs.status(name)
        if not job.program:
            raise errors.NotFound(f"job {name} is not a run. See `peerdisco job events {name}`")
        return job

    async def _read_log(self, tag: str, after: int = 0) -> list[str]:
        """Return the entries of the tag that logs a program's output, oldest first.

        The first `after` entries are skipped.
        """
        tags = self._storage.tags
        with suppress(errors.NotFound), translate_storage_errors(f"the tag {tag}"):
            if not after or (await tags.get(tag, brief=True)).entries > after:
                return [urls[0] for urls in reversed((await tags.get(tag)).urls)][after:]
        return []

    async def _read_records(self, entries: Iterable[str], size: int) -> list[list[OutputChunk]]:
        """Read a program's printed output from the entries of its log, up to about `size` bytes.

        Returns one list of output chunks for each entry that was read.
        """
        records: list[list[OutputChunk]] = []
        for entry in entries:
            chunks = await self._read_record(entry) if run_logs.is_record(entry) else []
            records.append(chunks)
            size -= sum(len(chunk.data) for chunk in chunks)
            if size <= 0 or len(records) == PAGE_RECORDS_MAX:
                break
        return records

    async def _read_record(self, entry: str) -> list[OutputChunk]:
        try:
            if not entry.startswith(BLOB):
                return decode(run_logs.decode_inline(entry), list[OutputChunk])
            with translate_storage_errors("the run's output"):
                data = await self._storage.blobs.read(blob_id(entry), limit_bytes=RECORD_BYTES_MAX)
            return decode(data, list[OutputChunk])
        except (BadMessage, ValueError) as error:
            raise errors.Conflict(f"the tag with the run's output was modified: {error}") from None


def _find_number(entries: list[str], marker: str) -> int | None:
    return next(map(int, filter(str.isdecimal, run_logs.find_markers(entries, marker))), None)


def _find_files(output: list[str]) -> dict[str, tuple[int, int]]:
    """Return the offset and the size of each listed file in a run's archive, by its name."""
    found = (
        re.fullmatch(rf"{run_logs.FILES}(\d{{1,15}}):(\d{{1,15}}):(.+)", entry) for entry in output
    )
    return {unquote(file[3]): (int(file[1]), int(file[2])) for file in found if file}


def _find_purged_jobs(journal: list[str]) -> Iterator[PurgedJob]:
    for summary in run_logs.find_markers(journal, run_logs.PURGED):
        with suppress(ValueError, msgspec.MsgspecError):  # Somebody has modified the tag.
            yield msgspec.json.decode(b64decode(summary), type=PurgedJob)
