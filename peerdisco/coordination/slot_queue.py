"""`SlotQueue`: lets as many attempts run as a node has slots, in the order of the node's policy."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from operator import itemgetter

from peerdisco.coordination.shares import Claim
from peerdisco.coordination.state.config import Policy


class SlotQueue:
    """The slots of a node. Attempts wait for one, by job: equal jobs get them in turn."""

    def __init__(self, slots: int, policy: Policy) -> None:
        self._slots = self._free = slots
        self._policy = policy
        self._waiting: dict[tuple[float, str], deque[asyncio.Future[None]]] = {}
        """Attempts that wait for a slot, by the place and the name of their job."""

    @property
    def is_empty(self) -> bool:
        """Whether no attempt waits for a slot."""
        return not self._waiting

    def resize(self, slots: int) -> None:
        """Have another number of slots. Attempts keep theirs, so less than none may be free."""
        more, self._slots = slots - self._slots, slots
        self._free += min(more, 0)
        for _ in range(more):
            self._pass_on()

    @asynccontextmanager
    async def slot(self, job: Claim) -> AsyncIterator[None]:
        """Wait for a slot for an attempt of a job, and hold it within the block."""
        if self._free > 0:
            self._free -= 1
        else:
            mine: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            place = self._policy.place(job.priority, job.submitted)
            self._waiting.setdefault((place, job.name), deque()).append(mine)
            try:
                await mine
            except asyncio.CancelledError:
                if not mine.cancelled():  # the slot was granted meanwhile
                    self._pass_on()
                raise
        try:
            yield
        finally:
            self._pass_on()

    def _pass_on(self) -> None:
        """Give the slot to the next job, and move that job to the end of the queue."""
        while self._waiting and self._free >= 0:
            job = min(self._waiting, key=itemgetter(0))  # of equals, the one that waits longest
            attempts = self._waiting.pop(job)
            while attempts:
                following = attempts.popleft()
                if not following.done():
                    if attempts:
                        self._waiting[job] = attempts
                    following.set_result(None)
                    return
        self._free += 1
