"""`Scrub`: slowly reads every blob on this node, to find corruption before a client does.

A pass reads all copies in order of their IDs, and verifies their hashes. A corrupt copy is set
aside and reported to repair. An unreadable copy counts as missing until repair has replaced it. The
position is saved periodically, so a pass continues after a restart. The next pass begins one period
after the previous one began.

A file that was set aside is deleted only when it has been replaced, at the end of a pass. Until
then, it may be the best copy that is left. The reported number of damaged copies does not wait for
a pass, and includes those that a reader has found.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

import msgspec

from peerdisco_common.background import loop_time, set_within
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht.blobs.blob_store import SET_ASIDE, BlobStore
from peerdisco_dht.blobs.identity import CHUNK_BYTES, ChunkList, is_id
from peerdisco_dht.blobs.messages import BATCH_MAX, Copy, Hold, Holds, Where
from peerdisco_dht.blobs.moving import Steps
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.blobs.service import HOLD
from peerdisco_dht.calls import complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.pacing import Throttle
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.excess import RECENTLY_READ_S

logger = logging.getLogger(__name__)

ROW = b"dht/scrub"
PAGE_ROWS = 100
SAVE_INTERVAL_S = 10.0
CHECK_INTERVAL_S = 60.0
"""How often the wall clock is checked for whether a pass is due."""
RECOUNT_S = 60.0
"""How often the damaged copies are counted without any news, because an operator may delete one."""
RECOUNT_PAUSE_S = 2.0


class ScrubPass(Message, frozen=True, array_like=True):
    """The statistics of one pass that verifies the checksums of all blobs on a node.

    Attributes:
        began: The wall time at which the pass began, or 0 if there has been none.
        finished: The wall time at which the pass ended, or 0 while it runs.
        blobs: The number of blobs that were found intact.
        bytes: The total size of those blobs.
        corrupt: The number of blobs that had a wrong hash, and were set aside.
        unreadable: The number of blobs that could not be read.
    """

    began: float = 0.0
    finished: float = 0.0
    blobs: int = 0
    bytes: int = 0
    corrupt: int = 0
    unreadable: int = 0


class ScrubState(Message, frozen=True, array_like=True):
    """The saved progress of a node's periodic verification of its blobs.

    Attributes:
        since: The wall time from which the delay before the first pass is measured.
        after: The ID of the last blob that the current pass has checked.
        running: The current pass, or None between passes.
        last: The last finished pass.
        aside: The number of corrupt or unreadable copies that have not been replaced yet.
    """

    since: float
    after: str = ""
    running: ScrubPass | None = None
    last: ScrubPass | None = None
    aside: int = 0


class Scrub:
    """Periodically verifies the checksums of all blobs on this node, at a limited rate."""

    def __init__(self, context: StorageContext, blob_store: BlobStore, throttle: Throttle) -> None:
        self._context = context
        self._blob_store = blob_store
        self._throttle = throttle
        self._period_s = context.config.scrub_period_s
        self._asked = asyncio.Event()
        self._recount_due = asyncio.Event()
        self.state = self._load()
        blob_store.on_lost(lambda _: self._recount_due.set())
        blob_store.on_stored(lambda _: self._recount_due.set() if self.state.aside else None)

    def ask(self) -> None:
        """Start verifying all blobs now, unless a pass is already running."""
        if self.state.running is None:
            self._asked.set()

    async def run(self) -> None:
        """Verify all blobs once per period, until cancelled. A disk error causes a pause."""
        while True:
            try:
                await self._save()
                while True:
                    await self._wait_until_due()
                    self._asked.clear()
                    await self._run_pass()
            except OSError as error:
                logger.warning(f"event=scrub_interrupted error={error}")
                await asyncio.sleep(CHECK_INTERVAL_S)

    async def count_damage(self) -> None:
        """Keep the number of damaged copies current, until cancelled."""
        while True:
            self._recount_due.clear()
            with suppress(OSError):  # The probes report a disk that fails.
                await self._recount()
            await set_within(self._recount_due, RECOUNT_S)
            await asyncio.sleep(RECOUNT_PAUSE_S)

    async def _wait_until_due(self) -> None:
        while self.state.running is None and not self._is_due():
            await set_within(self._asked, min(CHECK_INTERVAL_S, self._period_s))

    def _is_due(self) -> bool:
        """Return True if a pass was requested, its period has passed, or the clock was set back."""
        last = self.state.last
        since = last.began if last is not None else self.state.since
        return self._asked.is_set() or not 0.0 <= self._context.wall_time() - since < self._period_s

    async def _run_pass(self) -> None:
        """Verify all copies after the saved position, and finish the pass."""
        if self.state.running is None:
            self._update_state(running=ScrubPass(self._context.wall_time()), after="")
        saved_at = loop_time()
        while rows := self._blob_store.scan(self.state.after, PAGE_ROWS):
            for blob, row in rows:
                if row.where is not Where.NOWHERE:
                    await self._check(blob)
                self._update_state(after=blob)
                if loop_time() - saved_at >= SAVE_INTERVAL_S:
                    saved_at = loop_time()
                    await self._save()
            await asyncio.sleep(0)
        await self._delete_replaced_copies()
        done = self.state.running
        assert done is not None
        done = msgspec.structs.replace(done, finished=self._context.wall_time())
        self._update_state(running=None, last=done, after="")
        await self._save()
        logger.info(
            f"event=scrubbed blobs={done.blobs} bytes={done.bytes} corrupt={done.corrupt} "
            f"unreadable={done.unreadable} aside={self.state.aside}"
        )

    async def _check(self, blob: str) -> None:
        """Verify one copy and count the result; a corrupt copy is set aside."""
        chunks = self._blob_store.chunk_list(blob)
        if chunks is None:
            return
        try:
            corrupt = await self._find_corrupt(blob, chunks)
        except OSError as error:
            if self._blob_store.holds(blob):
                logger.warning(f"event=unreadable_copy blob={blob} error={error}")
                self._blob_store.suspect(blob)
                self._count(unreadable=1)
            return
        if corrupt is None:
            self._count(blobs=1, size=chunks.size)
        elif await self._blob_store.set_aside(blob, corrupt):
            self._count(corrupt=1)

    async def _find_corrupt(self, blob: str, chunks: ChunkList) -> int | None:
        """Return the index of the first chunk that does not match its hash, or None."""
        if not chunks.matches(blob):
            return 0
        steps = Steps(self._throttle.step_bytes, self._throttle.take)
        for index in await self._blob_store.verify_in_helper(blob, chunks, steps):
            await self._throttle.take(min(CHUNK_BYTES, chunks.size - index * CHUNK_BYTES))
            if not chunks.verifies(index, await self._blob_store.read_raw(blob, chunks, index)):
                return index
        return None

    async def _delete_replaced_copies(self) -> None:
        """Delete the corrupt copies that were set aside, and have been replaced since."""
        for blob in await self._recount():
            try:
                await self._context.disk.remove(f"{SET_ASIDE}/{blob}")
            except OSError as error:  # the next pass tries again
                logger.warning(f"event=remove_failed blob={blob} {error=}")

    async def _recount(self) -> list[str]:
        """Count the damaged copies, and return those that were set aside and are replaced."""
        aside = await self._context.disk.list(SET_ASIDE)
        unneeded = await self._find_unneeded([*filter(is_id, aside)])
        replaced = [
            blob
            for blob in aside
            if is_id(blob) and (blob in unneeded or self._blob_store.has_good(blob))
        ]
        self._update_state(aside=len({*aside, *self._blob_store.list_suspects()}) - len(replaced))
        return replaced

    async def _find_unneeded(self, blobs: Sequence[str]) -> set[str]:
        """Return the blobs that this node need not store, and whose first replica is intact.

        Nothing replaces the damaged copy of such a blob, which was a cache or has moved.
        """
        me = self._context.me
        sets = ReplicaSets(self._context.layouts)
        holds: dict[NodeId, list[Hold]] = {}
        for blob in blobs:
            first = sets.nodes(blob, 1)
            if first and first != (me,) and not self._blob_store.holds(blob):
                holds.setdefault(first[0], []).append(
                    Hold(blob, Pins(), read_within_s=RECENTLY_READ_S)
                )

        async def ask(node: NodeId) -> list[str]:
            some = tuple(holds[node][:BATCH_MAX])
            reply = await self._context.call(node, HOLD, Holds(some))
            return [
                hold.id
                for hold, stored in zip(some, complete(node, reply.items, some), strict=True)
                if stored.copy is Copy.HELD and me not in sets.nodes(hold.id, stored.replicas)
            ]

        responses = (await ask_all(list(holds), ask)).values()
        return {blob for found in responses if isinstance(found, list) for blob in found}

    def _count(
        self, *, blobs: int = 0, size: int = 0, corrupt: int = 0, unreadable: int = 0
    ) -> None:
        so_far = self.state.running
        assert so_far is not None
        self._update_state(
            running=ScrubPass(
                began=so_far.began,
                blobs=so_far.blobs + blobs,
                bytes=so_far.bytes + size,
                corrupt=so_far.corrupt + corrupt,
                unreadable=so_far.unreadable + unreadable,
            )
        )

    def _update_state(self, **changes: object) -> None:
        self.state = msgspec.structs.replace(self.state, **changes)

    def _load(self) -> ScrubState:
        row = self._context.index.get(ROW)
        try:
            return (
                decode(row, ScrubState)
                if row is not None
                else ScrubState(self._context.wall_time())
            )
        except BadMessage as error:
            logger.warning(f"event=scrub_state_unreadable error={error}")
            return ScrubState(self._context.wall_time())

    async def _save(self) -> None:
        await self._context.index.commit([(ROW, encode(self.state))])
