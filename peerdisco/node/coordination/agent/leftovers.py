"""`Leftovers`: deletes the files of ended jobs from this node.

A job's spool is deleted immediately. So are its segments (intermediate outputs), unless another job
may resume from them (`finished_work.py`). Kept segments are the first thing to be deleted when disk
space is low.

The node keeps no record of what it has kept. It scans the job directories and reads each job's
record to decide.
"""

import asyncio
import logging
from collections.abc import Callable

from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.finished_work import FinishedWork
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.record_messages import RecordState
from peerdisco_common.background import set_within

logger = logging.getLogger(__name__)

SPACE_CHECK_S = 10.0
"""While disk space is low, the kept segments of one more job are deleted at this interval."""


class Leftovers:
    """Deletes the files that ended jobs have left on this node.

    `is_known` returns True for the jobs that this node is still working on.
    """

    def __init__(
        self, ports: Ports, config: CoordinationConfig, is_known: Callable[[str], bool]
    ) -> None:
        self._ports = ports
        self._config = config
        self._is_known = is_known
        self._job_records = JobRecords(ports.registers, config.wire)
        self._finished = FinishedWork(ports, self._job_records)
        self._is_full = asyncio.Event()

    async def sweep(self) -> None:
        """Periodically delete expired files, and the files of ended jobs that are still on disk."""
        while True:
            await asyncio.sleep(self._config.garbage_interval_s)
            await self._delete_unneeded()

    async def watch_space(self) -> None:
        """Delete ended jobs' intermediate outputs whenever disk space is low, until cancelled."""
        while True:
            await set_within(self._is_full, SPACE_CHECK_S)
            is_full = self._is_full.is_set()
            self._is_full.clear()
            if is_full or self._ports.usable_bytes() == 0:
                await self._delete_kept_segments(None if is_full else 1)

    async def _delete_kept_segments(self, jobs: int | None) -> None:
        """Delete the intermediate outputs that were kept for ended jobs.

        `jobs` is the number of jobs to clean up, starting with those that expire soonest. None
        means all jobs.
        """
        kept = await self._delete_unneeded()
        for name in sorted(kept, key=kept.__getitem__)[:jobs]:
            logger.warning("event=finished_tasks_given_up job=%s reason=disk_short", name)
            await self.delete(name)

    def disk_was_full(self) -> None:
        """Schedule the deletion of all intermediate outputs that were kept for ended jobs.

        Call this when an attempt has run out of disk space.
        """
        self._is_full.set()

    async def delete(self, name: str, *, may_keep: bool = False) -> None:
        """Delete a job's files on this node.

        With `may_keep`, intermediate outputs that other jobs may need are kept.
        """
        await self._forget(name, keeps_segments=may_keep)
        if may_keep:
            await self._delete_unneeded(only=name)

    async def _forget(self, name: str, *, keeps_segments: bool) -> None:
        """Delete a job's files. A failure is only logged, because `sweep` will try again."""
        try:
            await self._ports.execution.forget(name, keeps_segments=keeps_segments)
        except OSError as error:
            logger.warning("event=cleanup_failed job=%s error=%s", name, error)

    async def _delete_unneeded(self, only: str = "") -> dict[str, float]:
        """Delete the job files that are no longer needed. `only` limits this to one job.

        Returns the expiry time for each job whose intermediate outputs are kept.
        """
        try:
            names = await self._ports.execution.files.jobs()
        except OSError as error:
            logger.warning("event=cleanup_scan_failed error=%s", error)
            return {}
        kept = {}
        for name in names:
            if self._is_known(name) or only not in ("", name):
                continue
            try:
                record = await self._job_records.read(name)
                if record is not None and record.state is RecordState.ACTIVE:
                    continue
                until = 0.0 if record is None else await self._finished.needed_until(record)
            except STORAGE_ERRORS as error:
                # The job may still be active, so keep its files until its record can be read.
                logger.debug("event=job_record_unreadable job=%s error=%s", name, error)
                continue
            await self._forget(name, keeps_segments=bool(until))
            if until:
                kept[name] = until
        return kept
