"""`StrayUploads`: deletes the tags of uploaded inputs whose job was never submitted.

A client tags its uploads just before it submits their job. If it dies in between, there is no job
whose purge would delete them.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Coroutine
from contextlib import suppress

from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.state.record_messages import RecordState
from peerdisco_common.background import each
from peerdisco_common.urls import INPUT_TAG, JOB_TAG
from peerdisco_dht import Conflict

logger = logging.getLogger(__name__)

SUSPECTS_MAX = 10_000
"""The maximum number of tags that one check remembers. Any others wait for a later check."""
_GENERATED = re.compile(r".+@[0-9a-f]+:[0-9a-f]+:[0-9a-f]+")
"""Matches the job names that clients and nodes generate."""


class StrayUploads:
    """Deletes uploaded inputs whose job was never submitted.

    An upload's tag is deleted if it has no job and is unchanged in two consecutive checks. Checks
    are `interval_s` apart by the monotonic clock, so a wrong wall clock cannot hasten them.
    """

    def __init__(self, ports: Ports, interval_s: float) -> None:
        self._ports = ports
        self._tags = ports.tags
        self._job_records = JobRecords(ports.registers)
        self._interval_s = interval_s
        self._checked_at: float | None = None
        self._suspects: dict[str, int] = {}
        """The versions of the tags that had no job at the last check."""

    async def sweep(self) -> None:
        """Delete abandoned uploads, if a check for them is due. Raises storage errors."""
        loop = asyncio.get_running_loop()
        if self._checked_at is None:
            self._checked_at = loop.time()
        if loop.time() < self._checked_at + self._interval_s:
            return
        earlier = self._suspects
        self._suspects = {}

        async def check(tag: str) -> None:
            with suppress(LookupError, PermissionError, Conflict):
                if not await self._is_stray(tag.removeprefix(INPUT_TAG)):
                    return
                version = (await self._tags.get(tag, brief=True)).version
                if earlier.get(tag) == version:
                    await self._tags.delete(tag, if_version=version)  # it can be restored
                    logger.info("event=stray_upload_deleted tag=%s", tag)
                elif len(self._suspects) < SUSPECTS_MAX:
                    self._suspects[tag] = version

        try:
            await self._visit_uploads(check)
        finally:
            self._checked_at = loop.time()

    async def delete_all(self) -> None:
        """Permanently delete all uploads without a job. Call this only if no client can submit."""

        async def delete(tag: str) -> None:
            job = tag.removeprefix(INPUT_TAG)
            if await self._is_stray(job):
                await self._tags.delete(tag, now=True)
                await self._ports.blobs.release_owners([job], self._ports.members.alive())

        await self._visit_uploads(delete)

    async def _visit_uploads(self, visit: Callable[[str], Coroutine[None, None, None]]) -> None:
        after: str | None = ""
        while after is not None:
            page = await self._tags.list(INPUT_TAG, after=after)
            await each(page.names, visit)
            after = page.next

    async def _is_stray(self, job: str) -> bool:
        if _GENERATED.fullmatch(job) is None:  # users may have tags with the same prefix
            return False
        record = await self._job_records.read(job)
        if record is not None and record.state is not RecordState.PURGED:
            return False
        return not await self._tags.exists(JOB_TAG + job)  # a restored job has no record
