"""`Writer`: combines the disk writes of all Raft groups on a node, so that they share one sync.

While one batch is being written, the next is collected. If the store fails, `run` raises and the
whole driver stops, so a write that failed is never acknowledged.
"""

import asyncio
from collections.abc import Callable, Sequence

import msgspec

from peerdisco_election.driver import storage
from peerdisco_election.driver.group import Group
from peerdisco_election.driver.outcomes import fail, succeed, wait_shared
from peerdisco_election.errors import Dropped

ERASE_DELAY_S = 0.1
"""How long a deletion, which is not urgent, waits for other writes to share a sync with."""
BATCH_WRITES = 8192
"""A batch is closed when it has about this many writes, so that no group waits long for others."""


class _PendingWrites(msgspec.Struct):
    """The disk writes that one group has queued, and the sequence number of the latest write."""

    writes: list[storage.Write] = msgspec.field(default_factory=list)
    number: int = 0


class Writer:
    """Writes the changes of all Raft groups to the store in shared batches.

    `stored(group, number)` is called when that group's writes up to `number` are on disk.
    """

    def __init__(self, store: storage.Store, stored: Callable[[Group, int], None]) -> None:
        self._store = store
        self._on_stored = stored
        self._pending: dict[Group, _PendingWrites] = {}
        self._erasing: dict[str, asyncio.Future[None]] = {}
        self._has_work = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None

    def persist(self, group: Group, number: int, writes: Sequence[storage.Write]) -> None:
        pending = self._pending.setdefault(group, _PendingWrites())
        pending.writes += writes
        pending.number = number
        self._has_work.set()

    async def erase(self, name: str) -> None:
        """Delete all stored data of the group `name`, and wait until the deletion is durable."""
        done = self._erasing.get(name)
        if done is None:
            loop = asyncio.get_running_loop()
            done = self._erasing[name] = loop.create_future()
            if self._timer is None:
                self._timer = loop.call_later(ERASE_DELAY_S, self._has_work.set)
        await wait_shared(done)

    async def run(self) -> None:
        """Write batches to the store until cancelled. Raises OSError if the store fails."""
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            self._cancel_timer()
            pending = self._take_batch()
            erasing = self._erasing
            self._erasing = {}
            # A group may be deleted and created again in one batch. The later write of a key wins,
            # so the deletions go first.
            batch: dict[bytes, bytes | None] = {}
            for name in erasing:
                batch.update(storage.list_deletions(self._store, name))
            for group, group_writes in pending.items():
                if not group.closed:
                    batch.update(group_writes.writes)
                    group.on_write_started()
            try:
                if batch:
                    await self._store.commit(list(batch.items()))
            except BaseException:
                # Put the deletions back, so that `end` fails their waiters.
                self._erasing = {**erasing, **self._erasing}
                raise
            for group, group_writes in pending.items():
                if not group.closed:
                    self._on_stored(group, group_writes.number)
            succeed(erasing.values(), None)

    def _take_batch(self) -> dict[Group, _PendingWrites]:
        """Remove and return the queued disk writes that go into the next transaction.

        One group's writes are never split between batches, because they must be atomic.
        """
        taken: dict[Group, _PendingWrites] = {}
        size = 0
        for group, group_writes in self._pending.items():
            if size >= BATCH_WRITES:
                self._has_work.set()
                break
            taken[group] = group_writes
            size += len(group_writes.writes)
        for group in taken:
            del self._pending[group]
        return taken

    def end(self, reason: str) -> None:
        """Shut down, and fail all pending requests to delete a group's data with `reason`."""
        self._cancel_timer()
        for done in self._erasing.values():
            fail([done], Dropped(reason))

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
