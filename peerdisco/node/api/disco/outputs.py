"""The outputs of jobs, under the URLs that Disco's clients expect.

A task's outputs form a directory: `dir://HOST/disco/HOST/HH/JOB/.disco/STAGE-N-0.results` names an
index with lines of `label url size`. An output that a worker reports as a URL gets a URL of its
own. None of this is stored: any node computes it on request.

For outputs that are kept on their nodes, the 0 (a timestamp in Disco) is their digest as a number.
So these URLs name one version of an output, as `job://` URLs do.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from aiohttp import hdrs, web

from peerdisco import jobpack
from peerdisco.foreign.packs import PackInput
from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.outputs import RECOMPUTING, OutputsApi
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.coordination import JobStatus, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.outputs import OutputReader, changed
from peerdisco.node.coordination.state.kept_outputs import (
    OutputAddress,
    output_address,
    output_url,
    output_urls,
)
from peerdisco.node.coordination.state.messages import ResultSource
from peerdisco.node.runner.paths import SEGMENTS, job_directory, segment_url, split_segment_url
from peerdisco_common.rest import errors
from peerdisco_common.rest.disco_urls import NO_NAME, disco_blob_url, without_port
from peerdisco_common.urls import BLOB, DIR, DISCO, JOB, RESULTS_TAG, blob_id, tag_url
from peerdisco_dht import Storage
from peerdisco_webui.disco_errors import Refused
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, refuse_read_only

DIGITS_MAX = 9
RESULT = "result"
"""The path segment that stands in place of the attempt in a result's own URL."""

_INDEX = re.compile(r"(?P<stage>.+)-(?P<number>[0-9]{1,9})-(?P<version>[0-9]{1,30})\.results")
_KEPT = re.compile(
    r"(?P<stage>[0-9]{1,9})-(?P<task>[0-9]{1,9})-(?P<digest>\w+)-(?P<file>[0-9]{1,9})"
)
"""Matches the path segment that stands in place of the attempt for an output with a digest."""
_RANGE_START = re.compile(r"bytes=([0-9]{1,18})-")
_DIRECTORY = re.compile(
    rf"{DIR}[^/]+/disco/[^/]+/[0-9a-f]{{2}}/(?P<job>[^/]+)/\.disco/(?P<index>[^/]+)"
)
_RESULT = re.compile(
    rf"{DISCO}[^/]+/disco/[^/]+/[0-9a-f]{{2}}/(?P<job>[^/]+)/result/(?P<number>[0-9]+)"
)


class StageOutput(NamedTuple):
    """An output of a finished stage.

    Attributes:
        url: The URL that nodes use.
        client_url: The URL that Disco's clients use.
    """

    source: ResultSource
    url: str
    client_url: str

    @property
    def version(self) -> int:
        """The output's digest as a number; 0 without one."""
        digest = output_address(self.url).digest if self.url.startswith(JOB) else ""
        return int(digest or "0", 16)


class DiscoOutputs:
    """Handlers of outputs below `/disco/`."""

    def __init__(
        self,
        jobs: Jobs,
        outputs: OutputReader,
        storage: Storage,
        blobs: BlobsApi,
        segments: OutputsApi,
    ) -> None:
        self._jobs = jobs
        self._outputs = outputs
        self._storage = storage
        self._blobs = blobs
        self._segments = segments

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("GET", "/disco/{host}/{hash}/{job}/.disco/{index}", self.index, Access.WRITE),
            Route("GET", "/disco/{node}/{hash}/{job}/{attempt}/{label}", self.output, Access.READ),
        )

    async def index(self, request: web.Request) -> web.StreamResponse:
        """The index of a directory of results."""
        job, name = request.match_info["job"], request.match_info["index"]
        outputs = await self._directory(job, name, without_port(request.host))
        text = "".join(
            f"{one.source.label} {one.client_url} {one.source.size}\n" for one in outputs
        )
        return web.Response(text=text, content_type="text/plain")

    async def output(self, request: web.Request) -> web.StreamResponse:
        """The content of a kept output or of a result."""
        part = request.match_info
        if part["attempt"] == RESULT:
            blob = blob_id(await self._result(part["job"], part["label"]))
            # No redirect to the blob: few of Disco's clients follow one.
            return await self._blobs.send(request, blob, lenient=True)
        if (kept := _KEPT.fullmatch(part["attempt"])) is not None:
            return await self._segments.send(request, await self._locate(request, kept))
        path = f"{job_directory(SEGMENTS, part['job'])}/{part['attempt']}/{part['label']}"
        return await self._segments.send(request, segment_url(part["node"], path))

    async def _locate(self, request: web.Request, kept: re.Match[str]) -> str:
        """Locate a kept output's segment, checked from the start of the requested range."""
        refuse_read_only(request)  # locating may start a recomputation
        part = request.match_info
        try:
            numbers = int(kept["stage"]), int(kept["task"]), int(part["label"])
        except ValueError:
            raise Refused(404, "File not found") from None
        address = OutputAddress(part["job"], *numbers, kept["digest"], int(kept["file"]))
        start = _RANGE_START.match(request.headers.get(hdrs.RANGE, ""))
        segment = await self._segments.locate(
            output_url(part["node"], address), int(start[1]) if start else 0
        )
        if segment is None:
            raise errors.Unavailable(RECOMPUTING)
        return segment

    async def find(self, name: str) -> JobStatus | None:
        if jobpack.NAME.fullmatch(name) is None:
            return None
        try:
            return await self._jobs.status(name)
        except NoSuchJob:
            return None
        except JobUnreachable as error:
            raise Refused(503, str(error)) from None

    async def of_stage(
        self, request: web.Request, status: JobStatus, stage: str
    ) -> list[str | list[str]]:
        """The URLs of a finished stage's outputs. Raises Refused."""
        if status.stages and stage == status.stages[-1].name and status.results:
            return results_of(request, status)
        outputs = await self._kept(status, stage, without_port(request.host))
        return [*_client_urls(request, status.name, stage, outputs)]

    async def inputs(self, given: PackInput) -> list[PackInput]:
        """Resolve an input that names outputs of a job; any other is returned unchanged."""
        url = given.urls[0]
        if (found := _RESULT.fullmatch(url)) is not None:
            return [PackInput(given.label, (await self._result(found["job"], found["number"]),))]
        if (found := _DIRECTORY.fullmatch(url)) is not None:
            outputs = await self._directory(found["job"], found["index"])
            # Files that a task wrote under one label have the same URL.
            labels = {one.url: one.source.label for one in outputs}
            return [PackInput(label, (url,)) for url, label in labels.items()]
        if url.startswith(DIR):
            raise Refused(400, f"invalid_job_inputs: {url} is not an output of a job here")
        return [given]

    async def _result(self, job: str, number: str) -> str:
        """The blob URL of a job's result with this number. Raises Refused."""
        status = await self.find(job)
        results = status.results if status else ()
        if not (number.isdecimal() and len(number) < DIGITS_MAX and int(number) < len(results)):
            raise Refused(404, "File not found")
        return results[int(number)][0]

    async def _directory(self, job: str, index: str, host: str = "") -> list[StageOutput]:
        """The outputs of one task. Raises Refused."""
        status, name = await self.find(job), _INDEX.fullmatch(index)
        if status is None or name is None:
            raise Refused(404, "File not found")
        version = int(name["version"])
        if name["stage"] == status.stages[-1].name and _is_stored(status):
            outputs, version = _results(status, host), 0
        else:
            outputs = await self._kept(status, name["stage"], host, was_complete=bool(version))
        # A URL without a version is from before the job started again on a newer release.
        has_versions = version or any(one.version for one in outputs)
        outputs = [one for one in outputs if one.source.task == int(name["number"])]
        if has_versions and {one.version for one in outputs} != {version}:
            raise Refused(404, changed(job))
        return [
            one._replace(source=await self._with_size(one))
            for one in outputs
            if not one.source.by_url
        ]

    async def _with_size(self, output: StageOutput) -> ResultSource:
        if output.source.size >= 0:
            return output.source
        blob = blob_id(output.url)
        with translated(f"the blob {blob}"):
            size = await self._storage.blobs.size(blob)
        return msgspec.structs.replace(output.source, size=size)

    async def _kept(
        self, status: JobStatus, stage: str, host: str, *, was_complete: bool = False
    ) -> list[StageOutput]:
        """The outputs that a finished stage keeps on the nodes. Raises Refused."""
        job, number = status.name, _number_of(status, stage)
        try:
            found = await self._outputs.outputs(job, number)
        except LookupError:
            raise Refused(404, "Stage results are no longer there") from None
        except JobUnreachable as error:
            raise Refused(503, str(error)) from None
        if not found.complete:
            raise Refused(
                503 if was_complete and not found.ended_by else 404, "Stage results not ready"
            )
        return [
            StageOutput(
                ResultSource(one.task, output.label, output.size, output.by_url),
                url,
                _client_url(host, url, output.url),
            )
            for one, url in zip(found.outputs, output_urls(job, number, found.outputs), strict=True)
            for output in (one.output,)
        ]


def _number_of(status: JobStatus, stage: str) -> int:
    names = [one.name for one in status.stages]
    if stage not in names:
        raise Refused(404, "Unknown stage")
    return names.index(stage)


def results_of(request: web.Request, status: JobStatus) -> list[str | list[str]]:
    """The URLs of a ready job's results, or the URL of their tag if they were saved."""
    if not status.results:
        return []
    if status.saved:
        return [tag_url(RESULTS_TAG + status.name)]
    outputs = _results(status, without_port(request.host))
    return [*_client_urls(request, status.name, status.stages[-1].name, outputs)]


def _client_urls(
    request: web.Request, job: str, stage: str, outputs: Sequence[StageOutput]
) -> list[list[str]]:
    """The URLs for Disco's clients: a directory per task, and any outputs with their own URL."""
    host = without_port(request.host)
    folder = f"{DIR}{host}/disco/{host}/{_job_directory(job)}/.disco/{stage}"
    urls = (
        one.client_url if one.source.by_url else f"{folder}-{one.source.task}-{one.version}.results"
        for one in outputs
    )
    return [[url] for url in dict.fromkeys(urls)]


def _results(status: JobStatus, host: str) -> list[StageOutput]:
    """The results of a job. For a Python job, each stored result counts as one task's output."""
    if status.results and status.results[0][0].startswith(JOB):
        return [
            StageOutput(ResultSource(output_address(url).task), url, "")
            for url, *_ in status.results
        ]
    sources = status.sources or [ResultSource(number) for number in range(len(status.results))]
    home = f"{DISCO}{host}/disco/{host}/{_job_directory(status.name)}"
    return [
        StageOutput(
            source,
            url,
            f"{home}/{RESULT}/{number}"
            if source.by_url
            else disco_blob_url(host, blob_id(url), blob_id(url) + NO_NAME),
        )
        for number, (source, (url, *_)) in enumerate(zip(sources, status.results, strict=True))
    ]


def _is_stored(status: JobStatus) -> bool:
    """Whether the results are blobs, not temporary ones on their nodes."""
    return bool(status.results) and status.results[0][0].startswith(BLOB)


def _client_url(host: str, url: str, segment: str) -> str:
    """The URL for clients of an output that is kept as a segment."""
    node, path = split_segment_url(segment)
    job, stage, task, label, digest, file = output_address(url)
    name = f"{stage}-{task}-{digest}-{file}/{label}" if digest else path.split("/", 2)[2]
    return f"{DISCO}{host}/disco/{node}/{_job_directory(job)}/{name}"


def _job_directory(job: str) -> str:
    """The directory that Disco gives a job on each node."""
    digest = hashlib.md5(job.encode(), usedforsecurity=False).hexdigest()
    return f"{digest[:2]}/{job}"
