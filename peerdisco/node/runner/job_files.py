"""Serves and deletes the files that task attempts leave on this node."""

import asyncio
import logging
from collections.abc import (
    AsyncGenerator,
    Sequence,
)

from peerdisco.machine import Disk
from peerdisco.node.runner.paths import (
    PROBE,
    SEGMENTS,
    SPOOL,
    job_directory,
    job_of,
    merged_directory,
)
from peerdisco.node.runner.staging import Stager
from peerdisco.spec.messages.task_messages import (
    Assignment,
)

logger = logging.getLogger(__name__)


class JobFiles:
    """Knows which jobs have files on this node, serves their outputs, and deletes them.

    Attributes:
        ready: Set once the temporary files from before the node's restart are deleted.
    """

    def __init__(self, disk: Disk, stager: Stager) -> None:
        self._disk = disk
        self._stager = stager
        self._jobs_with_files: dict[str, None] = {}
        """Jobs that may have files on this node."""
        self._kept: dict[str, dict[int, dict[str, int]]] = {}
        """Maps each job and stage to its output directories, and each directory to its attempt
        number."""
        self._garbage: list[str] = []
        self._has_garbage = asyncio.Event()
        self._removing = asyncio.Lock()
        self.ready = asyncio.Event()

    async def start(self) -> None:
        """Delete the temporary files from before the node's restart, and find the outputs."""
        await self._disk.remove_tree(SPOOL)
        await self.jobs()
        self.ready.set()

    def add(self, job: str) -> None:
        """Note that an attempt of the job is about to write files."""
        self._jobs_with_files[job] = None

    def keep(self, assignment: Assignment, directory: str) -> None:
        """Keep the directory with an attempt's intermediate outputs until it is released."""
        stages = self._kept.setdefault(assignment.job, {})
        stages.setdefault(assignment.stage, {})[directory] = assignment.attempt

    def read_segment(self, url: str, offset: int) -> AsyncGenerator[bytes]:
        """Stream a task's intermediate output from the node that has it, starting at `offset`.

        The first 8 bytes of the stream contain the size. Raises ValueError if `url` does not name
        an intermediate output, and OSError if the read fails.
        """
        return self._stager.segment(url, offset)

    async def check_segment(self, url: str, digest: str, offset: int) -> None:
        """Verify a task's intermediate output on its node, before it is read from `offset`.

        See `SegmentFetcher.check` for the errors.
        """
        await self._stager.check_segment(url, digest, offset)

    async def jobs(self) -> list[str]:
        """Return the jobs that may have files on this node, including jobs that have ended."""
        # A write that hung may have finished after its job's spool was deleted.
        names = [*await self._disk.list(SEGMENTS), *await self._disk.list(SPOOL)]
        found = [job_of(name) for name in names if name != PROBE]
        self._jobs_with_files.update(dict.fromkeys(found))
        return list(self._jobs_with_files)

    def keeps_outputs(self, job: str) -> bool:
        """Return True if this node still keeps intermediate outputs of the job."""
        return any(self._kept.get(job, {}).values())

    def release(self, job: str, stage: int, last: int, spared: Sequence[int] = ()) -> None:
        """Delete the outputs of a stage's attempts up to the number `last`, except `spared`.

        Calling this again is harmless. Outputs that were written before this node restarted stay
        until the job ends.
        """
        kept = self._kept.get(job, {}).get(stage, {})
        attempts = {attempt for attempt in kept.values() if attempt <= last}.difference(spared)
        released = [directory for directory, attempt in kept.items() if attempt in attempts]
        for directory in released:
            del kept[directory]
        if released:
            self._stager.server.forget(job, stage + 1)
            self.discard([*released, merged_directory(job, stage + 1)])

    async def forget(self, job: str, *, keeps_segments: bool) -> None:
        """Delete a job's files; see `Runner.forget`."""
        self._kept.pop(job, None)
        has_bundles = self._stager.server.forget(job)
        if self.ready.is_set() and job not in self._jobs_with_files and not has_bundles:
            return
        # An attempt that starts during the removal adds the job again. Dropping the entry
        # afterwards would lose track of that attempt's files.
        self._jobs_with_files.pop(job, None)
        try:
            roots = (SPOOL,) if keeps_segments else (SEGMENTS, SPOOL)
            await self._remove(*(job_directory(root, job) for root in roots))
        except BaseException:
            self._jobs_with_files[job] = None
            raise
        if keeps_segments:
            self._jobs_with_files[job] = None

    def discard(self, directories: list[str]) -> None:
        """Queue directories for removal in the background."""
        if directories:
            self._garbage += directories
            self._has_garbage.set()

    async def _remove(self, *directories: str) -> None:
        """Delete the directories that are queued for removal, one at a time.

        Concurrent deletions could fail.
        """
        async with self._removing:
            await self._disk.remove_tree(*directories)

    async def collect_garbage(self) -> None:
        while True:
            await self._has_garbage.wait()
            self._has_garbage.clear()
            while self._garbage:
                directory = self._garbage.pop()
                try:
                    await self._remove(directory)
                except OSError as error:  # the files stay until the next start
                    logger.warning(f"event=cleanup_failed directory={directory} error={error}")
