"""Repair: every blob gets its copies on its replica set.

Each node scans the copies in its own store: at start, after every change of the layout, and
periodically. Blobs that a put or a peer reported are checked in between. It asks the replicas of
each blob whether they have it (merging pins on the way) and enqueues transfers for those that do
not. Of several nodes with a copy one sends, chosen by hash, so a new replica gets one copy and not
two, and when a node is lost all that have copies of its blobs share the work. A node that has
finished takes over from the others, from the other end of their work.

Caches do not count for durability, but one may be the only copy after an unreachable replica or the
loss of all replicas (`missing.py`), so they are checked as well.

A few tasks send what the backlog contains, most urgent first, at a rate that yields to the
foreground; only a blob with one copy left does not yield. Several checks of one blob may overlap:
the backlog prevents duplicate transfers. Nothing has to be saved: after a restart the scan asks
again, and what has arrived is not sent again.

Where several nodes may be lost at once, the two copies that acknowledge a put are too few, and its
writer may die before it has sent the third. So each replica confirms a new blob with the others a
moment later. There, a blob with one copy left also gets a second on a stand-in at once, without
waiting until the layout drops its dead replicas.

A node outside the replica set removes its copy once all replicas have theirs (`ExcessCopies`), and
a copy whose pins were all released elsewhere is deleted. Blobs that a garbage collection marked for
deletion are not repaired.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from peerdisco_common.background import set_within
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage
from peerdisco_dht.blobs.acknowledgement import rank
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.blobs.messages import (
    BATCH_MAX,
    BlobRow,
    CheckRequest,
    Copy,
    Held,
    Hold,
    Role,
    Stored,
    Verdict,
    Where,
)
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.blobs.sending import Sender
from peerdisco_dht.context import StorageContext
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.layout.layout import Layout, NodeState
from peerdisco_dht.pacing import Throttle
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.backlog import Backlog, RepairProgress, Transfer
from peerdisco_dht.repair.coverage import Coverage
from peerdisco_dht.repair.missing import CHECK, MissingCopies

logger = logging.getLogger(__name__)

URGENT_MAX = 10_000
"""Maximum number of single blobs that wait for a check; beyond it a full scan follows."""
SCAN_PAUSE = 4
"""The pause after a periodic scan, as a multiple of its duration: checking ten million copies keeps
this node and its peers busy for a quarter of an hour."""
SCAN_PAUSE_S_MAX = 6 * 3600.0
TAKEN_OVER = 4
"""Blobs that an idle node takes over from others at a time."""

EXCESS_WAITING_MAX = 10_000
"""Copies that may wait for one replica; repair finds the rest again."""
EXCESS_AT_A_TIME = 8
"""Copies that a replica is asked to read at a time: at most 512 MB, if they are DDFS chunks."""
RECENTLY_READ_S = 86400.0
"""A copy that the replica has read more recently is not read again, since that takes long."""


class Repair:
    """One node's share of the repair of all blobs; `missing` tracks the copies lost here."""

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        sender: Sender,
        throttle: Throttle,
        replica_sets: ReplicaSets,
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._sender = sender
        self._throttle = throttle
        self._replica_sets = replica_sets
        self._backlog = Backlog()
        self.sent_bytes = 0
        """The size of all copies that were sent since the node started."""
        self._filled = asyncio.Event()
        self._urgent: dict[str, None] = {}
        self._left_to_others: dict[str, float] = {}
        self._news = asyncio.Event()
        self._unsettled = asyncio.Event()
        self._scan_due = asyncio.Event()
        self._coverage = Coverage()
        self._overflowed = False
        self._since = context.layouts.layout.since
        self.missing = MissingCopies(context, blob_store)
        self._excess = ExcessCopies(context, blob_store, sender, replica_sets, self._try_again)
        self._new: list[str] = []
        """Copies that were written here, and are not yet confirmed with the other replicas."""
        self._survives_several = asyncio.Event()
        """Set while the layout promises to survive more than the loss of one node."""
        self._on_layout(context.layouts.layout)
        blob_store.on_stored(self._on_stored)
        context.layouts.subscribe(self._on_layout)
        context.serve(CHECK, self._serve_check)

    def check_soon(self, blob: str) -> None:
        self._try_again(blob)
        self._news.set()

    def scan_soon(self) -> None:
        """Check all copies of this node without waiting for the next scan."""
        self._scan_due.set()

    def progress(self) -> RepairProgress:
        now = asyncio.get_running_loop().time()
        backlog, lost = self._backlog.progress(now), self.missing.fewest()
        return self._coverage.complete(backlog, now, self._matters, lost)

    def _matters(self, blob: str) -> bool:
        row = self._blob_store.row(blob)
        return row is not None and row.where is not Where.NOWHERE and row.trashed is None

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._scan_periodically())
            group.create_task(self._check_reported())
            group.create_task(self._confirm_new())
            group.create_task(self._follow_members())
            group.create_task(self.missing.run())
            group.create_task(self._excess.run())
            for _ in range(self._context.config.repair_concurrency):
                group.create_task(self._send_transfers())

    def _on_layout(self, layout: Layout) -> None:
        """Scan when replica sets change, not for other voters or a finished handover."""
        if layout.since != self._since:
            self._since = layout.since
            self._scan_due.set()
        if layout.register_replicas or layout.failures_tolerated > 1:
            self._survives_several.set()
        else:
            self._survives_several.clear()

    def _on_stored(self, blob: str) -> None:
        if len(self._new) >= URGENT_MAX:
            self._scan_due.set()
        elif self._survives_several.is_set():
            self._new.append(blob)

    async def _serve_check(self, _peer: NodeId, request: CheckRequest) -> Held:
        """Queue a peer's blobs for a check, unless `report_only`; return which of them are here."""
        blobs = request.ids[:BATCH_MAX]
        if request.report_only:
            return Held(tuple(self._blob_store.counts(blob) for blob in blobs))
        for blob in blobs:
            if blob not in self._backlog:
                self.check_soon(blob)
        return Held(tuple(self._blob_store.has_good(blob) for blob in blobs))

    # -- finding missing copies

    async def _scan_periodically(self) -> None:
        """Scan at once, after a change of the layout, and periodically.

        A scan after a change of the layout skips caches, since the change removes no replica's
        copy.
        """
        pause_s = 0.0
        while True:
            moved = self._scan_due.is_set()
            self._scan_due.clear()
            self._overflowed = False
            began = asyncio.get_running_loop().time()
            await self._scan(caches=not moved)
            took_s = asyncio.get_running_loop().time() - began
            rest_s = min(SCAN_PAUSE * took_s, SCAN_PAUSE_S_MAX)
            longest_s = max(self._context.config.repair_interval_s, rest_s)
            pause_s = min(longest_s, 2 * pause_s + self._context.config.retry_s)
            if not self._overflowed:
                pause_s = longest_s
            await set_within(self._scan_due, pause_s)
            await asyncio.sleep(self._context.config.retry_s)

    async def _check_reported(self) -> None:
        """Check single blobs, with backoff while their replicas do not respond."""
        retry_s = self._context.config.retry_s
        longest_s = self._context.config.repair_interval_s
        backoff = Backoff(min(2 * retry_s, longest_s), longest_s)
        while True:
            self._news.clear()
            urgent, self._urgent = list(self._urgent), {}
            for rows in self._batches(urgent):
                await self._check(rows)
            if not self._urgent:
                backoff.reset()
                self._unsettled.clear()
                await self._unsettled.wait()
            elif await self._wait_for_news(backoff.next()):
                backoff.reset()
            await asyncio.sleep(retry_s)

    def _batches(self, blobs: Sequence[str]) -> Iterator[list[tuple[str, BlobRow]]]:
        for start in range(0, len(blobs), BATCH_MAX):
            some = blobs[start : start + BATCH_MAX]
            yield [(blob, row) for blob in some if (row := self._blob_store.row(blob)) is not None]

    async def _confirm_new(self) -> None:
        """Ask the other replicas of new copies whether they have theirs, and check the rest."""
        while await self._survives_several.wait():
            await asyncio.sleep(self._context.config.retry_s)
            new, self._new = self._new, []
            for rows in self._batches(new):
                alive = set(self._context.members.alive())
                others = {b: self._others(b, row) for b, row in rows if row.role is Role.REPLICA}
                held = await self.missing.replicas_among(
                    {blob: nodes for blob, nodes in others.items() if alive.issuperset(nodes)}
                )
                for blob, nodes in others.items():
                    if len(held.get(blob, ())) < len(nodes):
                        self.check_soon(blob)

    async def _follow_members(self) -> None:
        """Count scarce blobs again when nodes die or return; scan all when several are down."""
        before: list[NodeId] = []
        while await self._survives_several.wait():
            await asyncio.sleep(self._context.config.retry_s)
            down = self._context.layouts.down(self._context.members.alive())
            if down != before:
                before = down
                if len(down) > 1:
                    self._scan_due.set()
                for rows in self._batches(self._coverage.at_risk()):
                    await self._check(rows)

    async def _wait_for_news(self, seconds: float) -> bool:
        """Wait up to `seconds` for a reported blob; True if live nodes or placement changed."""
        loop, alive = asyncio.get_running_loop(), self._context.members.alive()
        until, since = loop.time() + seconds, self._since
        while not self._news.is_set() and loop.time() < until:
            await set_within(self._news, min(self._context.config.retry_s, until - loop.time()))
            if self._context.members.alive() != alive or self._since != since:
                return True
        return False

    async def _scan(self, *, caches: bool) -> None:
        """Check every copy on this node, or every replica.

        This continues however many transfers wait: the last copy of a blob may be further on.
        """
        after = ""
        self._coverage.scan_begins(
            asyncio.get_running_loop().time(), self._context.layouts.layout.since
        )
        while rows := self._blob_store.scan(after, BATCH_MAX):
            after = rows[-1][0]
            chosen = [each for each in rows if caches or each[1].role is Role.REPLICA]
            await self._check(chosen, scanning=True)
            self._coverage.scan_passes(after, len(rows))
        self._coverage.scan_ends()

    async def _check(
        self,
        rows: Sequence[tuple[str, BlobRow]],
        *,
        scanning: bool = False,
        take_over: bool = False,
    ) -> None:
        """Check a batch of blobs; those whose replicas did not all respond are tried again.

        A scan skips caches of which a replica has a copy: the replicas repair each other. With
        `take_over` this node sends the copies even if another node was chosen to.
        """
        mine = {
            blob: row
            for blob, row in rows
            if row.where is not Where.NOWHERE and row.trashed is None and self._nodes(blob, row)
        }
        asked = asyncio.get_running_loop().time()
        responses = await self._ask_replicas(mine)
        stranded = self._stranded(mine)
        stand_ins = await self._standing_in(mine, responses, stranded)
        others: dict[NodeId, list[str]] = {}
        for blob, row in mine.items():
            # A replica of a new layout was not asked and counts as silent.
            state = {
                replica: responses.get(replica, {}).get(blob) for replica in self._others(blob, row)
            }
            holding = [h for h, s in state.items() if s and s.copy is Copy.HELD]
            holders = (*holding, *stand_ins.get(blob, ()))
            self._note(blob, row, holders)
            is_safe = not self._coverage.is_at_risk(blob)
            if scanning and holding and row.role is Role.CACHE and is_safe:
                continue
            if blob in stranded and not holders and self._context.me in self._nodes(blob, row):
                self._spill(blob, row, holders, 1, asked)
            sender = self._context.me if take_over else self._sender_of(blob, row, holding)
            try:
                if await self._act(blob, row, state, holders, sender, asked):
                    others.setdefault(sender, []).append(blob)
            except OSError as error:  # this node's own disk or index has failed
                logger.warning(f"event=repair_failed {blob=} {error=}")
                self._try_again(blob)
        # Tell the chosen senders: one that received its own copy a moment ago may not know.
        await ask_all(
            list(others),
            lambda node: self._context.call(node, CHECK, CheckRequest(tuple(others[node]))),
        )

    def _note(self, blob: str, row: BlobRow, holders: Sequence[NodeId]) -> None:
        """Record which other nodes have a blob."""
        layouts, nodes = self._context.layouts, self._nodes(blob, row)
        self._coverage.note(blob, 1 + len(holders), len(nodes), layouts.failures_tolerated)
        zones = {*map(layouts.zone, (self._context.me, *holders))}
        wanted = len({*map(layouts.zone, nodes)}) if self._survives_several.is_set() else 1
        self._coverage.note_zones(blob, len(zones), wanted)

    def _stranded(self, rows: Mapping[str, BlobRow]) -> dict[str, None]:
        """The blobs of which several replicas are down, and at most one is not.

        There are none if more nodes are down than the layout survives: the network may be split.
        """
        layouts = self._context.layouts
        down = set(layouts.down(self._context.members.alive()))
        if len(down) < 2 or not layouts.layout.placement.survives(down):
            return {}
        sets = ((blob, self._nodes(blob, row)) for blob, row in rows.items())
        return {b: None for b, nodes in sets if len(down & {*nodes}) >= max(2, len(nodes) - 1)}

    async def _act(
        self,
        blob: str,
        row: BlobRow,
        state: Mapping[NodeId, Stored | None],
        holding: Sequence[NodeId],
        sender: NodeId,
        asked: float,
    ) -> bool:
        """Act on the responses of a blob's replicas; True when another node should send.

        Raises OSError when this node cannot change its own copy.
        """
        if None in state.values():
            self._try_again(blob)
        released = [s for s in state.values() if s and s.copy is Copy.RELEASED]
        if released:
            await self._blob_store.hold(blob, released[0].pins, 0.0)
            return False
        if await self._adopted(blob, state) or await self._is_garbage(blob, row, state.values()):
            return False
        missing = {h: s.arriving for h, s in state.items() if s and s.copy is Copy.MISSING}
        lacking = [replica for replica, arriving in missing.items() if not arriving]
        full = [h for h, s in state.items() if s and s.copy is Copy.FULL]
        copies = 1 + len(holding)
        if lacking and sender == self._context.me:
            self._add(Transfer(copies, row.size, blob, replica, asked=asked) for replica in lacking)
        elif lacking:
            self._leave_to_others(blob)
            return True
        elif missing and not lacking:
            self._leave_to_others(blob)
        elif (
            len(holding) >= len(state)
            # Only a leaving node may rely on stand-ins: they would all rely on each other.
            and (not full or self._excess.leaves)
            and self._context.me not in self._nodes(blob, row)
        ):
            self._excess.add(blob, row, holding[0])
        elif full:
            if sender == self._context.me:
                self._spill(blob, row, holding, len(full), asked)
            if self._excess.leaves or self._must_recount(blob):
                self._try_again(blob)
        return False

    async def _standing_in(
        self,
        rows: Mapping[str, BlobRow],
        responses: Mapping[NodeId, Mapping[str, Stored]],
        stranded: Iterable[str],
    ) -> Mapping[str, Sequence[NodeId]]:
        """Ask which other nodes store each blob in place of its full or dead replicas."""
        reported = [each for response in responses.values() for each in response.items()]
        full = dict.fromkeys(blob for blob, stored in reported if stored.copy is Copy.FULL)
        return await self.missing.replicas_among(
            {blob: self._stand_ins(blob, rows[blob]) for blob in (*full, *stranded)}
        )

    async def _adopted(self, blob: str, state: Mapping[NodeId, Stored | None]) -> bool:
        """Outside the replica set, adopt a replica's number of copies; True if that changed it."""
        replica_set = self._context.layouts.replica_set(partition_of_blob(blob))
        if self._context.me in replica_set:
            return False
        reported = [s.replicas for h in replica_set if (s := state.get(h)) and s.copy is Copy.HELD]
        if not reported or not await self._blob_store.set_replicas(blob, reported[0]):
            return False
        self._try_again(blob)
        return True

    async def _is_garbage(self, blob: str, row: BlobRow, reported: Iterable[Stored | None]) -> bool:
        """Delete an extra copy if the replicas have trashed theirs; True if it was deleted."""
        held = [s.trashed for s in reported if s and s.copy is Copy.HELD]
        if self._context.me in self._nodes(blob, row) or not held or not all(held):
            return False

        def judgement(_: str, now: BlobRow) -> tuple[Verdict, BlobRow]:
            # A changed row was just pinned.
            return (Verdict.REMOVE if now == row else Verdict.KEEP), now

        return await self._blob_store.judge(blob, judgement) is Verdict.REMOVE

    def _spill(
        self, blob: str, row: BlobRow, holding: Sequence[NodeId], full: int, asked: float
    ) -> None:
        """Queue copies for stand-ins, until each full replica has one in its place."""
        having = (self._context.me, *holding)
        stand_ins = self._stand_ins(blob, row)
        free = [node for node in stand_ins if node not in having]
        lacking = max(0, full - (len(stand_ins) - len(free)))
        self._add(
            Transfer(len(having), row.size, blob, node, stand_in=True, asked=asked)
            for node in free[:lacking]
        )

    def _stand_ins(self, blob: str, row: BlobRow) -> list[NodeId]:
        """Live nodes that could replace a full replica of the blob, in the order that puts use."""
        nodes, alive = self._nodes(blob, row), self._context.members.alive()
        return [
            each for each in self._replica_sets.others(blob) if each in alive and each not in nodes
        ]

    def _try_again(self, blob: str) -> None:
        if len(self._urgent) < URGENT_MAX:
            self._urgent[blob] = None
            self._unsettled.set()
        else:
            self._overflowed = True

    def _must_recount(self, blob: str) -> bool:
        """Whether a blob would count as scarce until the next scan, even with all its copies."""
        is_watched = self._survives_several.is_set() and self._coverage.is_at_risk(blob)
        return is_watched and blob not in self._backlog

    def _leave_to_others(self, blob: str) -> None:
        """Leave a blob for another node to send, and check it again when this node is idle."""
        if len(self._left_to_others) < URGENT_MAX:
            self._left_to_others[blob] = asyncio.get_running_loop().time()
            self._filled.set()  # wakes idle workers
        else:
            self._overflowed = True

    def _nodes(self, blob: str, row: BlobRow) -> tuple[NodeId, ...]:
        """The nodes that should have a copy: the replica set, a part of it, or additional nodes."""
        return self._replica_sets.nodes(blob, row.replicas)

    def _others(self, blob: str, row: BlobRow) -> list[NodeId]:
        return [node for node in self._nodes(blob, row) if node != self._context.me]

    def _sender_of(self, blob: str, row: BlobRow, holding: Sequence[NodeId]) -> NodeId:
        """The node that should send: one of the replicas that have the blob, or else this node.

        By hash, so that the copies of one partition come from all its replicas.
        """
        nodes = self._nodes(blob, row)
        able = [replica for replica in nodes if replica == self._context.me or replica in holding]
        return min(able, key=lambda replica: rank(blob, replica), default=self._context.me)

    async def _ask_replicas(self, rows: dict[str, BlobRow]) -> dict[NodeId, dict[str, Stored]]:
        """Ask the live replicas to hold blobs; return their responses, by replica and blob."""
        asks: dict[NodeId, list[Hold]] = {}
        for blob, row in rows.items():
            hold = Hold(blob, row.pins, row.lease, row.replicas)
            for replica in self._others(blob, row):
                asks.setdefault(replica, []).append(hold)
        alive = self._context.members.alive()
        responses = await ask_all(
            [replica for replica in asks if replica in alive],
            lambda replica: self._sender.hold(replica, asks[replica]),
        )
        reported: dict[NodeId, dict[str, Stored]] = {replica: {} for replica in asks}
        for replica, response in responses.items():
            if not isinstance(response, Exception):
                items = zip(asks[replica], response, strict=True)
                reported[replica] = {hold.id: s for hold, s in items if s.copy is not Copy.FAILED}
        return reported

    # -- sending what is lacking

    def _add(self, transfers: Iterable[Transfer]) -> None:
        now = asyncio.get_running_loop().time()
        for transfer in transfers:
            if not self._backlog.add(transfer, now) or self._must_recount(transfer.blob):
                self._try_again(transfer.blob)
        self._filled.set()

    async def _send_transfers(self) -> None:
        """Send the backlog's transfers, one after the other, until cancelled."""
        while True:
            transfer = self._backlog.take()
            if transfer is None:
                if self._backlog.dropped:  # a scan finds the dropped transfers again
                    self._backlog.dropped = False
                    self._scan_due.set()
                self._filled.clear()
                await self._idle()
                continue
            stored = await self._send(transfer)
            sent, failed = stored.copy is Copy.HELD, stored.copy is Copy.FAILED
            now = asyncio.get_running_loop().time()
            self._backlog.finish(transfer, now, sent=sent, failed=failed)
            self.sent_bytes += transfer.size if sent else 0
            logger.debug(f"event=repaired blob={transfer.blob} node={transfer.node} {stored.copy=}")
            if stored.copy is Copy.FULL:
                self._send_on(transfer)
            elif not sent:
                self._try_again(transfer.blob)
            elif row := self._blob_store.row(transfer.blob):
                nodes = self._nodes(transfer.blob, row)
                self._coverage.sent(
                    transfer.blob, len(nodes), self._context.layouts.failures_tolerated
                )
                if self._must_recount(transfer.blob):
                    self._try_again(transfer.blob)
                if not transfer.stand_in and self._context.me not in nodes:
                    # Once all replicas have it, this node's copy may be unnecessary.
                    self.check_soon(transfer.blob)

    def _send_on(self, transfer: Transfer) -> None:
        """Queue a refused transfer for the next stand-in; after the last, it waits for a scan."""
        row = self._blob_store.row(transfer.blob)
        if row is None:
            return
        stand_ins = [
            node for node in self._stand_ins(transfer.blob, row) if node != self._context.me
        ]
        if transfer.node in stand_ins:
            stand_ins = stand_ins[stand_ins.index(transfer.node) + 1 :]
        # A node that replaces another replica already cannot replace this one as well.
        free = [node for node in stand_ins if not self._backlog.serves(transfer.blob, node)]
        self._add(replace(transfer, node=node, stand_in=True) for node in free[:1])

    async def _idle(self) -> None:
        """Wait for work, or take over what others should have sent and have not.

        The other nodes send blobs in the order of their ids, so this node begins at the end.
        """
        now, delay_s = asyncio.get_running_loop().time(), 2 * self._context.config.retry_s
        chosen: list[tuple[str, BlobRow]] = []
        while self._left_to_others and len(chosen) < TAKEN_OVER:
            blob, since = self._left_to_others.popitem()
            if now - since < delay_s:
                self._left_to_others[blob] = since
                break
            if (row := self._blob_store.row(blob)) is not None:
                chosen.append((blob, row))
        if chosen:
            await self._check(chosen, take_over=True)
        elif self._left_to_others:
            await set_within(self._filled, self._context.config.retry_s)
        else:
            await self._filled.wait()

    async def _send(self, transfer: Transfer) -> Stored:
        row = self._blob_store.row(transfer.blob)
        if row is None or not (
            transfer.stand_in or transfer.node in self._nodes(transfer.blob, row)
        ):
            return Stored(Copy.FAILED, reason="the replicas of the blob have changed")
        if transfer.stand_in:
            hold = Hold(transfer.blob, row.pins, row.lease, row.replicas)
            try:
                held = (await self._sender.hold(transfer.node, [hold]))[0]
            except (OSError, BadMessage) as error:
                return Stored(Copy.FAILED, reason=str(error))
            if held.copy is not Copy.MISSING:
                return held
        hurry = transfer.copies == 1
        return await self._sender.send(
            transfer.node, transfer.blob, row.pins, throttle=self._throttle, hurry=hurry
        )


class ExcessCopies:
    """Deletes excess copies while this node leaves, or else turns them into caches.

    Corruption is unknown until the next scrub, so a copy here may be the last good one although
    every replica reports its own. Therefore one of the replicas reads its copy first; what it read
    long ago, or before the replica set changed, does not count. That may take longer than a call:
    the replica continues to read, and is asked again.

    Args:
        again: Called with each copy that must stay for now, so that repair checks it again.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        sender: Sender,
        replica_sets: ReplicaSets,
        again: Callable[[str], None],
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._sender = sender
        self._replica_sets = replica_sets
        self._again = again
        self._waiting: dict[NodeId, dict[str, BlobRow]] = {}
        self._filled = asyncio.Event()
        self._since = context.layouts.layout.since
        self._settled_at = math.inf
        context.layouts.subscribe(self._on_layout)

    @property
    def leaves(self) -> bool:
        """Whether this node is leaving the layout."""
        entry = self._context.layouts.layout.node(self._context.me)
        return entry is not None and entry.state is not NodeState.UP

    def add(self, blob: str, row: BlobRow, replica: NodeId) -> None:
        """Queue a copy for removal once `replica` has verified its own; a cache only if leaving."""
        if row.role is Role.CACHE and not self.leaves:
            return
        waiting = self._waiting.setdefault(replica, {})
        if len(waiting) < EXCESS_WAITING_MAX:
            waiting[blob] = row
            self._filled.set()
        else:
            self._again(blob)

    async def run(self) -> None:
        """Remove excess copies until cancelled."""
        self._settled_at = asyncio.get_running_loop().time()
        while True:
            await self._filled.wait()
            self._filled.clear()
            waiting, self._waiting = self._waiting, {}
            async with asyncio.TaskGroup() as group:
                for replica, rows in waiting.items():
                    group.create_task(self._remove_all(replica, list(rows.items())))

    def _on_layout(self, layout: Layout) -> None:
        """Note when the replica sets changed: earlier reads of copies no longer count."""
        if layout.since != self._since:
            self._since = layout.since
            self._settled_at = asyncio.get_running_loop().time()

    async def _remove_all(self, replica: NodeId, copies: Sequence[tuple[str, BlobRow]]) -> None:
        for start in range(0, len(copies), EXCESS_AT_A_TIME):
            some = copies[start : start + EXCESS_AT_A_TIME]
            read = await self._read(replica, some)
            for blob, row in some:
                # Meanwhile the copy may have been pinned, or this node may need it after all.
                needed = self._context.me in self._replica_sets.nodes(blob, row.replicas)
                if blob in read and not needed and self._blob_store.row(blob) == row:
                    await self._remove(blob)
                else:
                    self._again(blob)
            if not read:
                await asyncio.sleep(self._context.config.retry_s)

    async def _read(self, replica: NodeId, copies: Sequence[tuple[str, BlobRow]]) -> list[str]:
        """Ask a replica to verify its copies of these blobs; return the ids of the good ones."""
        within_s = min(RECENTLY_READ_S, asyncio.get_running_loop().time() - self._settled_at)
        holds = [
            Hold(blob, row.pins, row.lease, row.replicas, read_within_s=within_s)
            for blob, row in copies
        ]
        try:
            responses = await self._sender.hold(replica, holds)
        except (OSError, BadMessage):
            return []
        return [
            hold.id for hold, each in zip(holds, responses, strict=True) if each.copy is Copy.HELD
        ]

    async def _remove(self, blob: str) -> None:
        try:
            await (self._blob_store.drop(blob) if self.leaves else self._blob_store.demote(blob))
        except OSError as error:  # this node's own disk or index has failed
            logger.warning(f"event=excess_not_removed {blob=} {error=}")
            self._again(blob)
