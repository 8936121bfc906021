"""Group commit for all groups of a node: while one batch is written, the next one is collected.

A failing store ends `run` and the driver: writes that were not acknowledged then never will be.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from peerdisco_election.driver import storage
from peerdisco_election.driver.group import Group
from peerdisco_election.driver.outcomes import fail, shared, succeed
from peerdisco_election.errors import Dropped

ERASE_DELAY_S = 0.1
"""How long a deletion, which is not urgent, waits for other writes to share a sync with."""
BATCH_WRITES = 8192
"""A batch is closed when it has about this many writes, so that no group waits long for others."""


@dataclass(slots=True)
class _Pending:
    """The next writes of one group."""

    writes: list[storage.Write] = field(default_factory=list)
    number: int = 0


class Writer:
    """Writes the changes of all groups to the store.

    `stored` is called when a group's writes up to a number are durable.
    """

    def __init__(self, store: storage.Store, stored: Callable[[Group, int], None]) -> None:
        self._store = store
        self._stored = stored
        self._pending: dict[Group, _Pending] = {}
        self._erasing: dict[str, asyncio.Future[None]] = {}
        self._work = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None

    def persist(self, group: Group, number: int, writes: Sequence[storage.Write]) -> None:
        pending = self._pending.setdefault(group, _Pending())
        pending.writes += writes
        pending.number = number
        self._work.set()

    async def erase(self, name: str) -> None:
        """Delete everything of a group; durable when this returns."""
        done = self._erasing.get(name)
        if done is None:
            loop = asyncio.get_running_loop()
            done = self._erasing[name] = loop.create_future()
            if self._timer is None:
                self._timer = loop.call_later(ERASE_DELAY_S, self._work.set)
        await shared(done)

    async def run(self) -> None:
        """Commit until cancelled. Raises OSError when the store fails."""
        while True:
            await self._work.wait()
            self._work.clear()
            self._forget_timer()
            pending = self._take()
            erasing, self._erasing = self._erasing, {}
            # One key may be written twice; a batch's later write wins, so erase first.
            batch: dict[bytes, bytes | None] = {}
            for name in erasing:
                batch.update(storage.erase(self._store, name))
            for group, part in pending.items():
                if not group.closed:
                    batch.update(part.writes)
                    group.writing()
            try:
                if batch:
                    await self._store.commit(list(batch.items()))
            except BaseException:
                # Put the deletions back, so that `end` fails their waiters.
                self._erasing = {**erasing, **self._erasing}
                raise
            for group, part in pending.items():
                if not group.closed:
                    self._stored(group, part.number)
            succeed(erasing.values(), None)

    def _take(self) -> dict[Group, _Pending]:
        """Remove and return the writes for the next batch, never splitting those of one group."""
        taken: dict[Group, _Pending] = {}
        size = 0
        for group, part in self._pending.items():
            if size >= BATCH_WRITES:
                self._work.set()
                break
            taken[group] = part
            size += len(part.writes)
        for group in taken:
            del self._pending[group]
        return taken

    def end(self, reason: str) -> None:
        """Fail all waiting deletions, since nothing more will be committed."""
        self._forget_timer()
        for done in self._erasing.values():
            fail([done], Dropped(reason))

    def _forget_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
