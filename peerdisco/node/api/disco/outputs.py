"""Serves the outputs of jobs under the URLs that Disco's clients expect.

In Disco, a task's outputs form a directory. Its URL has the form
`dir://HOST/disco/HOST/HH/JOB/.disco/STAGE-N-0.results`, and refers to an index with one `label url
size` line for each output. An output that a worker has reported as a URL also gets a URL of its
own. No index is stored, because any node can compute it on request.

The final 0 is a timestamp in Disco. For outputs that are kept on their nodes, peerdisco puts the
outputs' digest there. Like a `job://` URL, such a URL then names one version of the outputs.
"""

import hashlib
import re
from collections.abc import Sequence
from typing import NamedTuple

import msgspec
from aiohttp import hdrs, web

from peerdisco import jobpack
from peerdisco.foreign.packs import PackInput
from peerdisco.node.api.failures import translate_storage_errors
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
from peerdisco.node.coordination.state.status_messages import ResultSource
from peerdisco.node.runner.paths import SEGMENTS, job_directory, segment_url, split_segment_url
from peerdisco_common.rest import errors
from peerdisco_common.rest.disco_urls import NO_NAME, disco_blob_url, without_port
from peerdisco_common.urls import BLOB, DIR, DISCO, JOB, RESULTS_TAG, blob_id, tag_url
from peerdisco_dht import Storage
from peerdisco_webui.disco_errors import Refused
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, may_write, refuse_read_only

DIGITS_MAX = 9
RESULT = "result"
"""The path segment that replaces the attempt in the URL of a single result."""

_INDEX = re.compile(r"(?P<stage>.+)-(?P<number>[0-9]{1,9})-(?P<version>[0-9]{1,30})\.results")
_KEPT = re.compile(
    r"(?P<stage>[0-9]{1,9})-(?P<task>[0-9]{1,9})-(?P<digest>\w+)-(?P<file>[0-9]{1,9})"
)
"""Matches the path segment that replaces the attempt in the URL of an output with a digest."""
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
        """The hash in this output's URL as an integer, or 0 if the URL contains no hash."""
        digest = output_address(self.url).digest if self.url.startswith(JOB) else ""
        return int(digest or "0", 16)


class DiscoOutputs:
    """Translates between the outputs of jobs and Disco's URLs, and serves those URLs."""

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
            Route(
                "GET", "/disco/{host}/{hash}/{job}/.disco/{index}", self._handle_index, Access.WRITE
            ),
            Route(
                "GET",
                "/disco/{node}/{hash}/{job}/{attempt}/{label}",
                self._handle_download,
                Access.READ,
            ),
        )

    async def _handle_index(self, request: web.Request) -> web.StreamResponse:
        """List one task's outputs in Disco's text format.

        Each output has one line, with its label (partition number), its URL and its size.
        """
        job = request.match_info["job"]
        name = request.match_info["index"]
        outputs = await self._list_directory(job, name, without_port(request.host))
        text = "".join(
            f"{output.source.label} {output.client_url} {output.source.size}\n"
            for output in outputs
        )
        return web.Response(text=text, content_type="text/plain")

    async def _handle_download(self, request: web.Request) -> web.StreamResponse:
        """Respond with the content of a job's result, or of a task's intermediate output."""
        path_parts = request.match_info
        if path_parts["attempt"] == RESULT:
            job = path_parts["job"]
            if not may_write(request) and (status := await self.find(job)) and status.items > 0:
                refuse_read_only(request)  # The results of a map may contain exceptions.
            blob = blob_id(await self._find_result_blob(job, path_parts["label"]))
            # The blob is sent directly, because few of Disco's clients follow a redirect.
            return await self._blobs.send(request, blob, lenient=True)
        refuse_read_only(request)  # Locating a lost output would start its recomputation.
        kept = _KEPT.fullmatch(path_parts["attempt"])
        if kept is not None:
            return await self._segments.send(request, await self._locate(request, kept))
        directory = job_directory(SEGMENTS, path_parts["job"])
        path = f"{directory}/{path_parts['attempt']}/{path_parts['label']}"
        return await self._segments.send(request, segment_url(path_parts["node"], path))

    async def _locate(self, request: web.Request, kept: re.Match[str]) -> str:
        """Return the URL at which a node currently stores a job's temporary output.

        The output is verified from the start of the requested byte range.
        """
        path_parts = request.match_info
        try:
            numbers = int(kept["stage"]), int(kept["task"]), int(path_parts["label"])
        except ValueError:
            raise Refused(404, "File not found") from None
        address = OutputAddress(path_parts["job"], *numbers, kept["digest"], int(kept["file"]))
        start = _RANGE_START.match(request.headers.get(hdrs.RANGE, ""))
        segment = await self._segments.locate(
            output_url(path_parts["node"], address), int(start[1]) if start else 0
        )
        if segment is None:
            raise errors.Unavailable(RECOMPUTING)
        return segment

    async def find(self, name: str) -> JobStatus | None:
        """Return a job's status, or None if no job has this name. Raises Refused."""
        if jobpack.NAME.fullmatch(name) is None:
            return None
        try:
            return await self._jobs.status(name)
        except NoSuchJob:
            return None
        except JobUnreachable as error:
            raise Refused(503, str(error)) from None

    async def list_stage_urls(
        self, request: web.Request, status: JobStatus, stage: str
    ) -> list[str | list[str]]:
        """Return the URLs of a finished stage's outputs. Raises Refused."""
        if status.stages and stage == status.stages[-1].name and status.results:
            return list_result_urls(request, status)
        outputs = await self._list_kept_outputs(status, stage, without_port(request.host))
        return [*_list_client_urls(request, status.name, stage, outputs)]

    async def resolve_input(self, job_input: PackInput) -> list[PackInput]:
        """Resolve a Disco URL of another job's outputs into inputs. Other inputs stay unchanged."""
        url = job_input.urls[0]
        if (match := _RESULT.fullmatch(url)) is not None:
            return [
                PackInput(
                    job_input.label, (await self._find_result_blob(match["job"], match["number"]),)
                )
            ]
        if (match := _DIRECTORY.fullmatch(url)) is not None:
            outputs = await self._list_directory(match["job"], match["index"])
            # Files that a task wrote under one label have the same URL.
            labels = {output.url: output.source.label for output in outputs}
            return [PackInput(label, (url,)) for url, label in labels.items()]
        if url.startswith(DIR):
            raise Refused(400, f"invalid_job_inputs: {url} is not an output of a job here")
        return [job_input]

    async def _find_result_blob(self, job: str, number: str) -> str:
        """Return the blob URL of a job's result with this number. Raises Refused."""
        status = await self.find(job)
        results = status.results if status else ()
        if not (number.isdecimal() and len(number) < DIGITS_MAX and int(number) < len(results)):
            raise Refused(404, "File not found")
        return results[int(number)][0]

    async def _list_directory(self, job: str, index: str, host: str = "") -> list[StageOutput]:
        """Return the outputs of one task of a job. Raises Refused.

        `index` is the file name in a Disco `dir://` URL, which identifies the stage and the task.
        """
        status = await self.find(job)
        name = _INDEX.fullmatch(index)
        if status is None or name is None:
            raise Refused(404, "File not found")
        version = int(name["version"])
        if name["stage"] == status.stages[-1].name and _has_blob_results(status):
            outputs = _list_results(status, host)
            version = 0
        else:
            outputs = await self._list_kept_outputs(
                status, name["stage"], host, was_complete=bool(version)
            )
        # A URL without a version was issued before the job restarted on a newer release.
        has_versions = version or any(output.version for output in outputs)
        outputs = [output for output in outputs if output.source.task == int(name["number"])]
        if has_versions and {output.version for output in outputs} != {version}:
            raise Refused(404, changed(job))
        return [
            output._replace(source=await self._fill_in_size(output))
            for output in outputs
            if not output.source.by_url
        ]

    async def _fill_in_size(self, output: StageOutput) -> ResultSource:
        if output.source.size >= 0:
            return output.source
        blob = blob_id(output.url)
        with translate_storage_errors(f"the blob {blob}"):
            size = await self._storage.blobs.size(blob)
        return msgspec.structs.replace(output.source, size=size)

    async def _list_kept_outputs(
        self, status: JobStatus, stage: str, host: str, *, was_complete: bool = False
    ) -> list[StageOutput]:
        """Return the intermediate outputs of a job's finished stage. Raises Refused.

        Pass `was_complete` if the stage is known to have finished before. If it is now incomplete
        in a running job, the error then has status 503 instead of 404, because lost outputs are
        being recomputed.
        """
        job = status.name
        number = _find_stage_number(status, stage)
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
        urls = output_urls(job, number, found.outputs)
        return [
            StageOutput(
                ResultSource(kept.task, kept.output.label, kept.output.size, kept.output.by_url),
                url,
                client_url=_build_client_url(host, url, kept.output.url),
            )
            for kept, url in zip(found.outputs, urls, strict=True)
        ]


def _find_stage_number(status: JobStatus, stage: str) -> int:
    names = [stage_status.name for stage_status in status.stages]
    if stage not in names:
        raise Refused(404, "Unknown stage")
    return names.index(stage)


def list_result_urls(request: web.Request, status: JobStatus) -> list[str | list[str]]:
    """Return the URLs of a successful job's results.

    If the results were saved in a tag, only the URL of that tag is returned.
    """
    if not status.results:
        return []
    if status.saved:
        return [tag_url(RESULTS_TAG + status.name)]
    outputs = _list_results(status, without_port(request.host))
    return [*_list_client_urls(request, status.name, status.stages[-1].name, outputs)]


def _list_client_urls(
    request: web.Request, job: str, stage: str, outputs: Sequence[StageOutput]
) -> list[list[str]]:
    """Return the URLs at which Disco's clients read a stage's outputs.

    The outputs of one task share one `dir://` URL, except for those marked `by_url`, which have
    their own URLs.
    """
    host = without_port(request.host)
    folder = f"{DIR}{host}/disco/{host}/{_build_job_directory(job)}/.disco/{stage}"
    urls = (
        output.client_url
        if output.source.by_url
        else f"{folder}-{output.source.task}-{output.version}.results"
        for output in outputs
    )
    return [[url] for url in dict.fromkeys(urls)]


def _list_results(status: JobStatus, host: str) -> list[StageOutput]:
    """Return a job's results as `StageOutput` objects, with the URLs that Disco's clients use.

    For a Python job, each stored result counts as the output of one task.
    """
    if status.results and status.results[0][0].startswith(JOB):
        return [
            StageOutput(ResultSource(output_address(url).task), url, "")
            for url, *_ in status.results
        ]
    sources = status.sources or [ResultSource(number) for number in range(len(status.results))]
    home = f"{DISCO}{host}/disco/{host}/{_build_job_directory(status.name)}"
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


def _has_blob_results(status: JobStatus) -> bool:
    """Return True if a job's results are stored as replicated blobs.

    The alternative is temporary outputs, which stay on the nodes that produced them.
    """
    return bool(status.results) and status.results[0][0].startswith(BLOB)


def _build_client_url(host: str, url: str, segment: str) -> str:
    """Return the URL at which Disco's clients read an intermediate output."""
    node, path = split_segment_url(segment)
    job, stage, task, label, digest, file = output_address(url)
    name = f"{stage}-{task}-{digest}-{file}/{label}" if digest else path.split("/", 2)[2]
    return f"{DISCO}{host}/disco/{node}/{_build_job_directory(job)}/{name}"


def _build_job_directory(job: str) -> str:
    """Return the relative path of the directory that Disco uses for a job on each node."""
    digest = hashlib.md5(job.encode(), usedforsecurity=False).hexdigest()
    return f"{digest[:2]}/{job}"
