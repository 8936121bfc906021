"""`InputPins`: keeps the inputs of a long job in DDFS until the job has ended.

A job that names a tag reads the blobs that the tag listed when it was resolved. If the tag is later
replaced or deleted, garbage collection deletes those blobs after about a day. To prevent that, a
long job lists its input blobs in a tag of its own.

A tag's claim on a blob normally ends only with garbage collection. That is too late for blobs that
the job names directly, such as its uploads or another job's results, because the claim would keep a
purge from deleting them. In that case the job's tag uses its own name as the owner, and this
ownership is released when the job ends.
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.replica import JobReplica
from peerdisco_common.urls import BLOB, PINNED_INPUTS_TAG
from peerdisco_dht import TAG_OWNER
from peerdisco_dht.pacing import in_steps

logger = logging.getLogger(__name__)


class InputPins:
    """Protects one job's input blobs from garbage collection, by listing them in a tag.

    Pass `is_new=True` for the job's first coordinator. The tag cannot exist yet in that case, so
    `release` deletes the tag only if this object has written it.
    """

    def __init__(self, job: str, ports: Ports, *, is_new: bool) -> None:
        self._job = job
        self._name = PINNED_INPUTS_TAG + job
        self._tags = ports.tags
        self._blobs = ports.blobs
        self._job_records = JobRecords(ports.registers)
        self._may_exist = not is_new
        self._is_over = False
        self._lock = asyncio.Lock()

    async def keep(self, replica: JobReplica, after_s: float) -> None:
        """After `after_s` seconds, protect the job's input blobs from garbage collection.

        A failure is retried at the same interval. Until the inputs are pinned, only an immediate
        collection could delete them, and that collection asks this node for them.
        """

        def list_urls() -> Iterator[str]:
            inputs = () if self._is_over else replica.state.inputs or ()
            return (url for given in inputs for url in given.stored_urls)

        with self._blobs.reading(self._job, list_urls):
            await self._pin_later(replica, after_s)

    async def _pin_later(self, replica: JobReplica, after_s: float) -> None:
        await asyncio.sleep(after_s)
        while True:
            state = replica.state
            try:
                if state.inputs is not None and not state.lacks_inputs:
                    await self._write_tag(state.inputs, await self._choose_owner(state.spec))
                    return
            except LookupError as error:
                # The attempt that reads the missing input will report it to the user.
                logger.warning("event=input_missing job=%s error=%s", self._job, error)
                return
            except STORAGE_ERRORS as error:
                logger.info("event=pinning_inputs_failed job=%s error=%s", self._job, error)
            await asyncio.sleep(after_s)

    async def _choose_owner(self, spec: JobSpec | None) -> str:
        """Return the owner name under which the job protects its input blobs from deletion.

        If the job names any blob by its URL, this is the name of the tag that lists the inputs.
        """
        async for urls in in_steps(spec.inputs if spec else ()):
            if any(url.startswith(BLOB) for url in urls):
                return self._name
        return TAG_OWNER

    async def _write_tag(self, inputs: Sequence[Input], owner: str) -> None:
        """Write the tag that protects the job's input blobs from garbage collection.

        Raises LookupError if a blob no longer exists. Storage errors propagate.
        """
        all_urls = in_steps(given.stored_urls for given in inputs)
        entries = [urls async for urls in all_urls if any(url.startswith(BLOB) for url in urls)]
        fence = await self._job_records.read_fence(self._job) if entries else None
        # The lock and the check keep a late write from recreating the tag after `release`.
        async with self._lock:
            if fence and not self._is_over:
                self._may_exist = True
                await self._tags.replace(self._name, entries, op_id=fence.op_id(), owner=owner)

    async def release(self, fence: Fence) -> None:
        """Delete the tag that protects the input blobs, once the job has ended.

        After a storage error, call this again.
        """
        self._is_over = True
        async with self._lock:
            if self._may_exist:
                with suppress(LookupError):
                    await fence.delete(self._tags, self._name)
                    await self._blobs.release_owners([self._name])
                self._may_exist = False
