"""`InputPins`: what a long job reads stays in DDFS until the job has ended.

A job that names a tag reads what the tag listed at that moment. If the tag is replaced or deleted
later, garbage collection deletes its blobs after a day or so. So a job that runs for longer lists
them in a tag of its own.

The claims of tags usually end only with garbage collection. But a job that names blobs itself, such
as its uploads or another job's results, must not keep a purge from deleting them. So then this tag
is an owner of its own, which ends with the job.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.replica import JobReplica
from peerdisco_common.urls import BLOB, PINNED_INPUTS_TAG
from peerdisco_dht import TAG_OWNER
from peerdisco_dht.pacing import in_steps

logger = logging.getLogger(__name__)


class InputPins:
    """Pins the inputs of one job.

    `is_new` says that no earlier coordinator can have pinned them.
    """

    def __init__(self, job: str, ports: Ports, *, is_new: bool) -> None:
        self._job = job
        self._name = PINNED_INPUTS_TAG + job
        self._tags = ports.tags
        self._blobs = ports.blobs
        self._may_exist = not is_new
        self._is_over = False
        self._turn = asyncio.Lock()

    async def keep(self, replica: JobReplica, after_s: float) -> None:
        """Pin the inputs after a delay, which is also the pause between retries."""
        await asyncio.sleep(after_s)
        while True:
            state = replica.state
            try:
                if state.inputs is not None and not state.lacks_inputs:
                    await self._name_blobs(state.inputs, await self._owner(state.spec))
                    return
            except LookupError as error:  # the attempt that reads the missing input reports it
                logger.warning("event=input_missing job=%s error=%s", self._job, error)
                return
            except STORAGE_ERRORS as error:
                logger.info("event=pinning_inputs_failed job=%s error=%s", self._job, error)
            await asyncio.sleep(after_s)

    async def _owner(self, spec: JobSpec | None) -> str:
        async for urls in in_steps(spec.inputs if spec else ()):
            if any(url.startswith(BLOB) for url in urls):
                return self._name
        return TAG_OWNER

    async def _name_blobs(self, inputs: Sequence[Input], owner: str) -> None:
        """List blobs in the job's tag. Raises LookupError if one is gone, and storage failures."""
        every = in_steps(one.urls for one in inputs)
        entries = [urls async for urls in every if any(url.startswith(BLOB) for url in urls)]
        async with self._turn:
            if entries and not self._is_over:
                self._may_exist = True
                await self._tags.replace(self._name, entries, owner=owner)

    async def release(self) -> None:
        """Delete the tag after the job's end. Raises storage failures, and can be repeated."""
        self._is_over = True
        async with self._turn:
            if self._may_exist:
                with suppress(LookupError):
                    await self._tags.delete(self._name, now=True)
                    await self._blobs.disown([self._name])
                self._may_exist = False
