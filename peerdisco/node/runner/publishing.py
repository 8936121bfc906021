"""Publishes the output files of a successful attempt under URLs that other nodes can read.

Intermediate outputs stay on this node as segments. Final results become blobs. This node stores
large results itself. Small results are sent with the attempt's report, and the coordinator stores
them while it commits the report.
"""

import errno
from collections.abc import Mapping

from msgspec.structs import replace

from peerdisco.machine import Disk
from peerdisco.node.runner.paths import segment_url
from peerdisco.spec.messages.task_messages import Assignment, Finished, Output
from peerdisco_common.urls import blob_url
from peerdisco_dht import Blobs

LOGGED_OUTPUTS_MAX = 16
"""The most results that an attempt may send with its report. Each becomes a separate blob."""


class PublishFailed(Exception):
    """Raised when a task attempt's outputs cannot be stored. The message is meant for users."""


class Publisher:
    """Makes the outputs of this node's finished attempts readable by URL."""

    def __init__(self, me: str, disk: Disk, blobs: Blobs) -> None:
        self._me = me
        self._disk = disk
        self._blobs = blobs

    async def publish(
        self, assignment: Assignment, outcome: Finished, inline: Mapping[str, bytes]
    ) -> Finished:
        """Make an attempt's outputs readable by URL, and return its outcome with those URLs.

        `inline` maps the paths of results that were never written to a file to their bytes. Raises
        PublishFailed.
        """
        job = assignment.job
        outputs = outcome.outputs
        side = outcome.side_results
        if side is not None:
            try:
                stored = await self._store(job, Output(0, side.url, side.size, 0), inline)
                if files := side.files:
                    archive = await self._store(job, Output(0, files.url, files.size, 0), inline)
                    side = replace(side, files=replace(files, url=archive.url))
            except Exception as error:  # any error of the storage
                raise PublishFailed(f"cannot store the side results: {error}") from error
            outcome = replace(outcome, side_results=replace(side, url=stored.url))
        if not assignment.final:
            segments = (
                replace(output, url=segment_url(self._me, output.url)) for output in outputs
            )
            return replace(outcome, outputs=tuple(segments))
        fits = sum(output.size for output in outputs) < assignment.logged_bytes_max
        try:
            if fits and len(outputs) <= LOGGED_OUTPUTS_MAX:
                return await self._attach_results(outcome, inline)
            results = [await self._store(job, output, inline) for output in outputs]
            return replace(outcome, outputs=tuple(results))
        except Exception as error:  # any error of the storage
            raise PublishFailed(f"cannot store the result: {error}") from error

    async def _store(self, job: str, output: Output, inline: Mapping[str, bytes]) -> Output:
        if output.url in inline:
            info = await self._blobs.put_bytes(inline[output.url], owner=job)
        else:
            info = await self._blobs.adopt(output.url, output.size, owner=job)
        return replace(output, url=blob_url(info.id))

    async def _attach_results(self, outcome: Finished, inline: Mapping[str, bytes]) -> Finished:
        """Embed a task's result bytes in its completion report, for the coordinator to store."""
        outputs = []
        contents = []
        for output in outcome.outputs:
            data = inline.get(output.url) or await self._disk.read(output.url, 0, output.size)
            if len(data) != output.size:
                message = f"{output.url} has {len(data)} bytes instead of {output.size}"
                raise OSError(errno.EIO, message)
            outputs.append(replace(output, url=blob_url(await self._blobs.admit(data))))
            contents.append(data)
        return replace(outcome, outputs=tuple(outputs), logged_results=tuple(contents))
