"""`StoredOutputs`: loads the outputs of earlier jobs that a job may reuse.

If the cache cannot be read in time, that counts as a cache miss. If the outputs of a job that is
being resumed cannot be read, the new job fails instead, because its user does not expect hours of
work to be repeated. `scheduling/reuse.py` matches the loaded entries to tasks.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial

from peerdisco.messages import JobSpec, Reuse
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.output_cache.names import cache_tag, resume_tag
from peerdisco.node.runner.stamps import Stamp
from peerdisco.spec.messages.task_messages import ErrorKind, StoredTask, TaskError
from peerdisco_common.background import each, loop_time
from peerdisco_common.codec import BadMessage
from peerdisco_dht.pacing import in_steps

logger = logging.getLogger(__name__)


class StoredOutputs:
    """Loads the stored task outputs that one job can reuse from a cache or a resumed job.

    It also postpones the expiry of the cache entries that the job has used.
    """

    def __init__(self, core: CoordinatorCore, ports: Ports, config: CoordinationConfig) -> None:
        self._core = core
        self._ports = ports
        self._config = config
        self._entries = ports.entries

    async def load(self, spec: JobSpec, reuse: Reuse, *, is_cache_open: bool) -> None:
        """Load the stored task outputs that the job can reuse, and hand them to the scheduler.

        Pass `is_cache_open=True` if an earlier coordinator has opened the cache for this job.
        """
        core = self._core
        stages = range(reuse.resumed_stages if reuse.resumes else 0)
        try:
            resumed = [await self._read(resume_tag(reuse.resumes, stage)) for stage in stages]
        except STORAGE_ERRORS as error:
            message = (
                f"cannot read the finished tasks of job {reuse.resumes}: {error}. Resume it again "
                "when the cluster's storage is available"
            )
            core.end(JobPhase.DEAD, TaskError(ErrorKind.NODE, message), self._ports.wall_time())
            return
        for stage, entries in enumerate(resumed):
            core.reusable.partitioned_into[stage] = await _find_partition_count(entries.values())
        cached: list[dict[bytes, StoredTask]] = []
        changes: list[str] = []
        try:
            for stage in range(len(reuse.recipes)):
                if not is_cache_open:
                    changes.append(await self._retry(partial(self._entries.open, spec, stage)))
                cached.append(await self._read(cache_tag(spec, stage)))
        except STORAGE_ERRORS as error:
            changes.append(f"The cache could not be used: {error}")
        if changes:
            distinct_changes = list(dict.fromkeys(filter(None, changes)))
            core.record_cache_opened(distinct_changes, self._ports.wall_time())
        core.reusable.set_entries(cached, resumed)

    async def renew(self) -> None:
        """Postpone the expiry of the cache entries that the job used. Ignore storage errors."""

        async def renew_tag(tag: str) -> None:
            with suppress(*STORAGE_ERRORS):
                await self._entries.used(tag, list(self._core.reusable.used[tag]))

        await each(list(self._core.reusable.used), renew_tag)

    async def _read(self, tag: str) -> dict[bytes, StoredTask]:
        return await self._retry(partial(self._entries.read, tag))

    async def _retry[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Retry a storage operation for up to `resolve_timeout_s`, then raise its last error."""
        backoff = self._config.backoff()
        deadline = loop_time() + self._config.resolve_timeout_s
        while True:
            try:
                return await operation()
            except STORAGE_ERRORS as error:
                if loop_time() >= deadline:
                    raise
                logger.info("event=entries_unavailable error=%s", error)
            await asyncio.sleep(backoff.next())


async def _find_partition_count(entries: Iterable[StoredTask]) -> int:
    """Return the number of partitions that these tasks passed to `partitioned_output`.

    Returns 0 if none of them called it, or if they disagree.
    """
    counts: set[int] = set()
    async for entry in in_steps(entries):
        with suppress(BadMessage):  # The node that receives a bad stamp treats it as a miss.
            counts.add(Stamp.decode(entry.outcome.stamp).partitioned_into)
    counts.discard(0)
    # A task that has passed several different counts reports -1.
    return max(counts) if len(counts) == 1 and -1 not in counts else 0
