"""`Repair`: restores the missing copies of blobs, and removes copies that are in the wrong place.

Each node scans its own blobs at startup, after every change to the placement, and periodically. In
between, it checks single blobs that an upload or a peer has reported. It asks each blob's replicas
whether they have the blob, merges pins on the way, and queues a transfer to those that lack it.

Of the nodes that have a blob, one is chosen by hash to send it. Suppose that x is on a, b and c,
and that d replaces c in the layout. Both a and b find that d lacks x, but the hash selects a, so d
receives one copy. For other blobs it selects b, so the survivors share the work. If b finishes
first, it takes over from the other end of a's work.

A few tasks send the queued transfers, most urgent first. They slow down while the node is busy,
except for a blob with only one copy left. Nothing is saved to disk, because a restarted node simply
scans again. Caches are checked too, since one may be the only copy left (`missing.py`).

A blob that lacks a copy is checked again every few seconds until it has all copies, whatever the
reason for the shortage was (`shortages.py`). So neither a missing copy nor a false alarm waits for
the next scan.

An upload is acknowledged with two copies, and its writer may die before it sends the third. A
storage node scans when it returns, and the other nodes scan if it stays down. If the writer stores
no data, each replica instead confirms the new blob with the others a moment later.

A cluster that must survive several simultaneous failures confirms every new blob. And a blob with
one copy left gets a second on a *stand-in*, a node outside its replica set, without waiting for the
layout to drop the dead replicas.

A node outside the replica set gives up its copy once all replicas have theirs (`excess.py`). A
copy whose pins were all released elsewhere is deleted, and so is a misplaced copy of a blob that
the replicas have trashed. Blobs in the trash are not repaired.

Until a node of the replica set has a blob, each check announces the local copy through Kademlia, so
that readers can find it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice

from msgspec.structs import replace

from peerdisco_common.background import set_within
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage
from peerdisco_dht.blobs.acknowledgement import rank
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import key_of_blob, partition_of_blob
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
from peerdisco_dht.kademlia.service import Kademlia
from peerdisco_dht.layout.layout import Layout
from peerdisco_dht.pacing import Throttle
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.backlog import Backlog, RepairProgress, Transfer
from peerdisco_dht.repair.coverage import Coverage
from peerdisco_dht.repair.excess import ExcessCopies
from peerdisco_dht.repair.file_check import FileCheck
from peerdisco_dht.repair.missing import CHECK, MissingCopies
from peerdisco_dht.repair.shortages import Shortage, Shortages

logger = logging.getLogger(__name__)

URGENT_MAX = 10_000
"""Maximum number of single blobs that wait for a check; beyond it a full scan follows."""
SCAN_PAUSE = 4
"""The pause after a periodic scan, as a multiple of its duration: checking ten million copies keeps
this node and its peers busy for a quarter of an hour."""
SCAN_PAUSE_S_MAX = 6 * 3600.0
RECOUNT_S = 3.0
"""The shortest pause between two checks of the blobs that lack copies."""
RECOUNT_PAUSE = 10
"""That pause as a multiple of a check's duration, because a shortage may last for days."""
RECOUNT_S_MAX = 20.0
"""The longest pause before any unsettled blob is checked again."""
ABSENCE_S = 10.0
"""A node that is down for less than this, as for an upgrade, causes no scan on the other nodes."""
TAKEN_OVER = 4
"""How many blobs an idle node takes over from other senders at a time."""


class Repair:
    """Finds the blobs on this node that lack replicas, and sends copies to where they belong.

    Attributes:
        missing: Requests replacements for the copies that this node itself has lost.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        sender: Sender,
        throttle: Throttle,
        replica_sets: ReplicaSets,
        kademlia: Kademlia | None,
    ) -> None:
        self._kademlia = kademlia
        self._context = context
        self._blob_store = blob_store
        self._sender = sender
        self._throttle = throttle
        self._replica_sets = replica_sets
        self._backlog = Backlog()
        self.sent_bytes = 0
        """The size of all copies that were sent since the node started."""
        self._has_work = asyncio.Event()
        self._urgent: dict[str, None] = {}
        self._left_to_others: dict[str, float] = {}
        self._news = asyncio.Event()
        self._unsettled = asyncio.Event()
        self._scan_due = asyncio.Event()
        self._coverage = Coverage()
        self._shortages = Shortages()
        self._overflowed = False
        """Whether a blob that needs a check has found no room since the last scan began."""
        self._is_counting = False
        """Whether a scan must end before the number of shortages is known."""
        self._is_scanning = False
        self._since = context.layouts.layout.since
        self._files = FileCheck(context, blob_store, self.check_soon)
        self.missing = MissingCopies(context, blob_store)
        self._excess = ExcessCopies(context, blob_store, sender, replica_sets, self._try_again)
        self._new: list[str] = []
        """Copies that were written here, and are not yet confirmed with the other replicas."""
        self._has_new = asyncio.Event()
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
        """Start checking the replication of all local blobs, without waiting for the next scan."""
        self._is_counting = True
        self._scan_due.set()

    def progress(self) -> RepairProgress:
        now = asyncio.get_running_loop().time()
        backlog = self._backlog.progress(now)
        lost = self.missing.fewest()
        progress = replace(
            self._coverage.complete(backlog, now, self._is_repairable, lost),
            lacking=self._shortages.counted,
            lacking_copies=self._shortages.fewest(),
            is_counting=self._is_counting or self.missing.is_asking,
            missing_files=self._files.count_missing(),
        )
        # A scan says nothing about the placement as long as the index may list missing files.
        return progress if self._files.is_done else replace(progress, since=0, walk_s=-1.0)

    def _is_repairable(self, blob: str) -> bool:
        row = self._blob_store.row(blob)
        return row is not None and row.where is not Where.NOWHERE and row.trashed is None

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._files.run())
            group.create_task(self._scan_periodically())
            group.create_task(self._recount())
            group.create_task(self._check_reported())
            group.create_task(self._confirm_new())
            group.create_task(self._follow_members())
            group.create_task(self._scan_after_failures())
            group.create_task(self.missing.run())
            group.create_task(self._excess.run())
            for _ in range(self._context.config.repair_concurrency):
                group.create_task(self._send_transfers())

    def _on_layout(self, layout: Layout) -> None:
        """Schedule a scan if a new layout has changed the replica sets."""
        if layout.since != self._since:
            self._since = layout.since
            self._scan_due.set()
        if layout.register_replicas or layout.failures_tolerated > 1:
            self._survives_several.set()
        else:
            self._survives_several.clear()

    def on_received(self, sender: NodeId, blob: str) -> None:
        """Confirm a new copy later, unless the sender's failure would cause a scan anyway."""
        if (
            self._context.layouts.layout.node(sender) is None
            and not self._survives_several.is_set()
        ):
            self._confirm_later(blob)

    def _on_stored(self, blob: str) -> None:
        if self._survives_several.is_set():
            self._confirm_later(blob)

    def _confirm_later(self, blob: str) -> None:
        if len(self._new) >= URGENT_MAX:
            self.scan_soon()
        else:
            self._new.append(blob)
            self._has_new.set()

    async def _serve_check(self, _peer: NodeId, request: CheckRequest) -> Held:
        """Tell a peer which of some blobs are on this node, and schedule their repair.

        No repair is scheduled if the request sets `report_only`.
        """
        blobs = request.ids[:BATCH_MAX]
        if request.checks_files:
            await self._files.check(blobs)
        if request.report_only:
            return Held(tuple(self._blob_store.has_healthy_replica(blob) for blob in blobs))
        for blob in blobs:
            self.check_soon(blob)  # Even a queued transfer may rely on a copy that is now gone.
        return Held(tuple(self._blob_store.has_good(blob) for blob in blobs))

    # Finding missing copies.

    async def _scan_periodically(self) -> None:
        """Check that all local blobs have enough copies, at startup and then periodically.

        A scan also runs whenever the storage nodes change. That scan skips cached copies, because
        such a change destroys no replica.
        """
        pause_s = 0.0
        while True:
            moved = self._scan_due.is_set()
            self._scan_due.clear()
            self._overflowed = False
            began = asyncio.get_running_loop().time()
            self._is_scanning = True
            await self._scan(caches=not moved)
            self._is_scanning = False
            self._is_counting &= self._overflowed or self._scan_due.is_set()
            took_s = asyncio.get_running_loop().time() - began
            rest_s = min(SCAN_PAUSE * took_s, SCAN_PAUSE_S_MAX)
            longest_s = max(self._context.config.repair_interval_s, rest_s)
            pause_s = min(longest_s, 2 * pause_s + self._context.config.retry_s)
            if not self._overflowed:
                pause_s = longest_s
            await set_within(self._scan_due, pause_s)
            await asyncio.sleep(self._context.config.retry_s)

    async def _check_reported(self) -> None:
        """Check the blobs that were reported individually, and retry with backoff."""
        retry_s = self._context.config.retry_s
        backoff = Backoff(min(2 * retry_s, RECOUNT_S_MAX), RECOUNT_S_MAX)
        while True:
            self._news.clear()
            urgent = list(self._urgent)
            self._urgent = {}
            for rows in self._read_in_batches(urgent):
                await self._check(rows)
            if not self._urgent:
                backoff.reset()
                self._unsettled.clear()
                await self._unsettled.wait()
            elif await self._wait_for_news(backoff.next()):
                backoff.reset()
            await asyncio.sleep(retry_s)

    async def _recount(self) -> None:
        """Keep checking the blobs that lack copies, unless their transfers are queued here."""
        loop = asyncio.get_running_loop()
        pause_s = RECOUNT_S
        while True:
            await asyncio.sleep(pause_s)
            began = loop.time()
            lacking = dict.fromkeys(chain(self._coverage.list_at_risk(), self._shortages))
            blobs = [*islice((blob for blob in lacking if blob not in self._backlog), URGENT_MAX)]
            for rows in self._read_in_batches(blobs):
                await self._check(rows)
                await asyncio.sleep(0)
            has_room = len(self._shortages) + len(self._urgent) < URGENT_MAX // 2
            if self._overflowed and has_room and not self._is_scanning:
                self._scan_due.set()
            pause_s = min(max(RECOUNT_S, RECOUNT_PAUSE * (loop.time() - began)), RECOUNT_S_MAX)

    def _read_in_batches(self, blobs: Sequence[str]) -> Iterator[list[tuple[str, BlobRow]]]:
        for start in range(0, len(blobs), BATCH_MAX):
            rows = []
            for blob in blobs[start : start + BATCH_MAX]:
                if (row := self._blob_store.row(blob)) is None:
                    self._forget(blob)
                else:
                    rows.append((blob, row))
            yield rows

    async def _confirm_new(self) -> None:
        """Check that newly stored blobs have reached all of their replicas.

        Any blob that has not is queued for repair.
        """
        while await self._has_new.wait():
            await asyncio.sleep(self._context.config.retry_s)
            self._has_new.clear()
            new = self._new
            self._new = []
            for rows in self._read_in_batches(new):
                alive = set(self._context.members.alive())
                others = {
                    blob: self._list_other_replicas(blob, row)
                    for blob, row in rows
                    if row.role is Role.REPLICA
                }
                held, silent = await self.missing.ask(
                    {blob: nodes for blob, nodes in others.items() if alive.issuperset(nodes)},
                    report_only=True,
                )
                for blob, nodes in others.items():
                    # The first copy of an upload is no cause for alarm: the second will confirm.
                    is_first = not (blob in held or blob in silent) and alive.issuperset(nodes)
                    if is_first and not self._survives_several.is_set():
                        continue
                    if len(held.get(blob, ())) < len(nodes):
                        self.check_soon(blob)

    async def _follow_members(self) -> None:
        """Recheck the blobs at risk whenever a node dies or returns.

        If several nodes are down, all blobs are checked.
        """
        before: list[NodeId] = []
        while await self._survives_several.wait():
            await asyncio.sleep(self._context.config.retry_s)
            down = self._context.layouts.list_down_nodes(self._context.members.alive())
            if down != before:
                before = down
                if len(down) > 1:
                    self._scan_due.set()
                for rows in self._read_in_batches(self._coverage.list_at_risk()):
                    await self._check(rows)

    async def _scan_after_failures(self) -> None:
        """Scan once a node has stayed down, because it may have known of shortages alone."""
        before: set[NodeId] = set()
        scanned: set[NodeId] = set()
        while True:
            await asyncio.sleep(ABSENCE_S)
            down = {*self._context.layouts.list_down_nodes(self._context.members.alive())}
            lasting = down & before
            if not lasting <= scanned:
                self._scan_due.set()
            before = down
            scanned = lasting

    async def _wait_for_news(self, seconds: float) -> bool:
        """Wait up to `seconds` for a blob to be reported for repair.

        Returns True early if the set of live nodes or the placement has changed.
        """
        loop = asyncio.get_running_loop()
        alive = self._context.members.alive()
        until = loop.time() + seconds
        since = self._since
        while not self._news.is_set() and loop.time() < until:
            await set_within(self._news, min(self._context.config.retry_s, until - loop.time()))
            if self._context.members.alive() != alive or self._since != since:
                return True
        return False

    async def _scan(self, *, caches: bool) -> None:
        """Check that every blob of which this node is a replica has enough copies.

        With `caches`, the blobs that are only cached here are checked too.
        """
        after = ""
        self._coverage.begin_scan(
            asyncio.get_running_loop().time(), self._context.layouts.layout.since
        )
        # The scan goes on however many transfers wait, because a blob's last copy may come later.
        while rows := self._blob_store.scan(after, BATCH_MAX):
            after = rows[-1][0]
            chosen = [(blob, row) for blob, row in rows if caches or row.role is Role.REPLICA]
            await self._check(chosen, scanning=True)
            self._coverage.advance_scan(after, len(rows))
            await asyncio.sleep(0)  # A node without peers would otherwise block its event loop.
        self._coverage.end_scan()

    async def _check(
        self,
        rows: Sequence[tuple[str, BlobRow]],
        *,
        scanning: bool = False,
        take_over: bool = False,
    ) -> None:
        """Ask the replicas of some blobs whether they have them, and queue any missing copies.

        During a full scan (`scanning`), a cached copy is skipped if its blob has all its replicas.
        With `take_over`, this node sends the missing copies even if that is another node's turn.
        """
        repairable = {
            blob: row
            for blob, row in rows
            if row.where is not Where.NOWHERE
            and row.trashed is None
            and self._list_replicas(blob, row)
        }
        for blob, _ in rows:
            if blob not in repairable:
                self._forget(blob)
        asked = asyncio.get_running_loop().time()
        responses = await self._ask_replicas(repairable)
        self._announce_displaced(repairable, responses)
        stranded = self._find_stranded(repairable)
        stand_ins = await self._find_stand_in_copies(repairable, responses, stranded)
        others: dict[NodeId, dict[str, None]] = {}
        for blob, row in repairable.items():
            # A replica of a new layout was not asked and counts as silent.
            state = {
                replica: responses.get(replica, {}).get(blob)
                for replica in self._list_other_replicas(blob, row)
            }
            holding = list(_select(state, Copy.HELD))
            holders = (*holding, *stand_ins.get(blob, ()))
            unaware = self._find_unaware_holders(row, state)
            if _select(state, Copy.RELEASED):
                self._forget(blob)  # The other nodes have deleted their copies on purpose.
            elif counter := self._record_holders(blob, row, holders, unaware):
                others.setdefault(counter, {})[blob] = None
            is_safe = len(holders) >= len(state) and not self._coverage.is_at_risk(blob)
            if scanning and holding and row.role is Role.CACHE and is_safe:
                continue
            if (
                blob in stranded
                and not holders
                and self._context.me in self._list_replicas(blob, row)
            ):
                self._queue_for_stand_ins(blob, row, holders, 1, asked)
            aware = [node for node in holding if node not in unaware]
            sender = self._context.me if take_over else self._choose_sender(blob, row, aware)
            try:
                if await self._handle_responses(blob, row, state, holders, sender, asked):
                    others.setdefault(sender, {})[blob] = None
            except OSError as error:  # this node's own disk or index has failed
                logger.warning(f"event=repair_failed {blob=} {error=}")
                self._try_again(blob)
        # Tell the nodes that must send or count a blob, because they may not know of the shortage.
        others.pop(self._context.me, None)
        await ask_all(
            list(others),
            lambda node: self._context.call(node, CHECK, CheckRequest(tuple(others[node]))),
        )

    def _announce_displaced(
        self, blobs: Iterable[str], responses: Mapping[NodeId, Mapping[str, Stored]]
    ) -> None:
        """Publish in Kademlia that this node has blobs that are missing from their usual nodes."""

        def has_copy(node: NodeId, blob: str) -> bool:
            stored = responses.get(node, {}).get(blob)
            return node == self._context.me or (stored is not None and stored.copy is Copy.HELD)

        if self._kademlia is None:
            return
        keys = []
        for blob in blobs:
            replica_set = self._context.layouts.replica_set(partition_of_blob(blob))
            if not any(has_copy(node, blob) for node in replica_set):
                keys.append(key_of_blob(blob))
        self._kademlia.announce(keys)

    def _find_unaware_holders(
        self, row: BlobRow, state: Mapping[NodeId, Stored | None]
    ) -> list[NodeId]:
        """Return the holders of a blob that want fewer copies than another holder does.

        Such a node may have missed a raised number, and would not send or count the new copies.
        """
        wanted = {node: stored.replicas for node, stored in _select(state, Copy.HELD).items()}
        wanted[self._context.me] = row.replicas
        count = self._replica_sets.count
        highest = max(map(count, wanted.values()))
        return [node for node, replicas in wanted.items() if count(replicas) < highest]

    def _record_holders(
        self,
        blob: str,
        row: BlobRow,
        holders: Sequence[NodeId],
        unaware: Sequence[NodeId] = (),
        *,
        reports: bool = True,
    ) -> NodeId | None:
        """Record how many nodes and zones have a blob, given the other nodes that hold it.

        If a shortage has not been reported yet, returns the node that must count the blob. Pass
        `reports=False` to leave the report to the next check.
        """
        layouts = self._context.layouts
        nodes = self._list_replicas(blob, row)
        self._coverage.note(blob, 1 + len(holders), len(nodes), layouts.failures_tolerated)
        zones = {*map(layouts.zone, (self._context.me, *holders))}
        wanted = len({*map(layouts.zone, nodes)}) if self._survives_several.is_set() else 1
        self._coverage.note_zones(blob, len(zones), wanted)
        known = self._shortages.get(blob)
        self._shortages.discard(blob)
        me = self._context.me
        # A cache may be evicted, so it counts only if it is the last copy.
        is_spare = row.role is Role.CACHE and bool(holders)
        counted = holders if is_spare else (me, *holders)
        if len(counted) >= len(nodes):
            return None
        counter = min(
            counted, key=lambda node: (node not in nodes, node in unaware, rank(blob, node))
        )
        if is_spare:
            return counter
        shortage = Shortage(tuple(holders), is_counted=counter == me, is_reported=reports)
        if not self._shortages.add(blob, shortage):
            self._note_overflow()
        return None if known and known.is_reported and known.holders == tuple(holders) else counter

    def _forget(self, blob: str) -> None:
        self._coverage.forget(blob)
        self._shortages.discard(blob)

    def _note_overflow(self) -> None:
        self._overflowed = True
        self._is_counting = True

    def _find_stranded(self, rows: Mapping[str, BlobRow]) -> dict[str, None]:
        """Return the blobs that have lost all or nearly all of their replicas to dead nodes.

        Such a blob has at least two dead replicas, and at most one live replica. No blob is
        returned while the network seems to be partitioned.
        """
        layouts = self._context.layouts
        down = set(layouts.list_down_nodes(self._context.members.alive()))
        # If more nodes are down than the layout survives, the network is probably partitioned.
        if len(down) < 2 or not layouts.layout.placement.survives(down):
            return {}
        sets = ((blob, self._list_replicas(blob, row)) for blob, row in rows.items())
        return {
            blob: None for blob, nodes in sets if len(down & {*nodes}) >= max(2, len(nodes) - 1)
        }

    async def _handle_responses(
        self,
        blob: str,
        row: BlobRow,
        state: Mapping[NodeId, Stored | None],
        holding: Sequence[NodeId],
        sender: NodeId,
        asked: float,
    ) -> bool:
        """Repair one blob, based on what its replicas have reported about their copies.

        The local copy is sent to other nodes, kept, or given up.

        `state` has each replica's response, or None if the replica did not respond. `sender` is the
        node that is responsible for sending missing copies.

        Returns True if a copy is missing and `sender` is another node. Raises OSError if a local
        write fails.
        """
        if None in state.values():
            self._try_again(blob)
        released = list(_select(state, Copy.RELEASED).values())
        if released:
            # This node has missed a deletion. Merging the released pins applies it here.
            stored = await self._blob_store.hold(blob, released[0].pins, 0.0)
            if stored.copy is Copy.HELD:  # A new owner has stored the blob in the meantime.
                self._try_again(blob)
            return False
        if await self._adopt_replica_count(blob, state):
            return False
        if await self._delete_if_garbage(blob, row, state):
            return False
        missing = _select(state, Copy.MISSING)
        lacking = [replica for replica, stored in missing.items() if not stored.arriving]
        full = _select(state, Copy.FULL)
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
            and (not full or self._excess.is_leaving)
            and self._context.me not in self._list_replicas(blob, row)
        ):
            self._excess.add(blob, row, holding[0])
        elif full:
            if sender == self._context.me:
                self._queue_for_stand_ins(blob, row, holding, len(full), asked)
            if self._excess.is_leaving:
                self._try_again(blob)
        return False

    async def _find_stand_in_copies(
        self,
        rows: Mapping[str, BlobRow],
        responses: Mapping[NodeId, Mapping[str, Stored]],
        stranded: Iterable[str],
    ) -> Mapping[str, Sequence[NodeId]]:
        """Find the substitute nodes that store blobs whose usual nodes are full or dead."""
        reported = [item for response in responses.values() for item in response.items()]
        full = dict.fromkeys(blob for blob, stored in reported if stored.copy is Copy.FULL)
        return await self.missing.replicas_among(
            {blob: self._list_stand_ins(blob, rows[blob]) for blob in (*full, *stranded)}
        )

    async def _adopt_replica_count(self, blob: str, state: Mapping[NodeId, Stored | None]) -> bool:
        """Adopt the number of copies that other nodes report as required for a blob.

        Returns True if the locally recorded number has changed.

        Garbage collection tells this number only to the blob's replicas. A node that has a copy
        without being a replica must therefore learn the number from them.
        """
        replica_set = self._context.layouts.replica_set(partition_of_blob(blob))
        if self._context.me in replica_set:
            return False
        held = _select(state, Copy.HELD)
        reported = [held[node].replicas for node in replica_set if node in held]
        # A replica may have missed a raised number, and the others would still count this copy.
        highest = max(reported, key=self._replica_sets.count, default=None)
        if highest is None or not await self._blob_store.set_replicas(blob, highest):
            return False
        self._try_again(blob)
        return True

    async def _delete_if_garbage(
        self, blob: str, row: BlobRow, state: Mapping[NodeId, Stored | None]
    ) -> bool:
        """Delete a misplaced copy of a blob if the blob is garbage. Return True if it was deleted.

        The blob is garbage if some replica has it, and all replicas that have it have marked it for
        deletion. Without this check, repair would keep spreading the blob.
        """
        trashed = [stored.trashed for stored in _select(state, Copy.HELD).values()]
        if self._context.me in self._list_replicas(blob, row) or not trashed or not all(trashed):
            return False

        def judgement(_: str, now: BlobRow) -> tuple[Verdict, BlobRow]:
            # If the row has changed since the replicas were asked, the blob may have a new pin.
            return (Verdict.REMOVE if now == row else Verdict.KEEP), now

        return await self._blob_store.judge(blob, judgement) is Verdict.REMOVE

    def _queue_for_stand_ins(
        self, blob: str, row: BlobRow, holding: Sequence[NodeId], full: int, asked: float
    ) -> None:
        """Queue copies of a blob for substitute nodes, because some replicas are full or dead.

        `full` is the number of substitutes that should have a copy in the end.
        """
        having = (self._context.me, *holding)
        stand_ins = self._list_stand_ins(blob, row)
        free = [node for node in stand_ins if node not in having]
        lacking = max(0, full - (len(stand_ins) - len(free)))
        self._add(
            Transfer(len(having), row.size, blob, node, stand_in=True, asked=asked)
            for node in free[:lacking]
        )

    def _list_stand_ins(self, blob: str, row: BlobRow) -> list[NodeId]:
        """Return the live nodes that could substitute for one of a blob's replicas, best first."""
        nodes = self._list_replicas(blob, row)
        alive = self._context.members.alive()
        return [
            node
            for node in self._replica_sets.list_other_nodes(blob)
            if node in alive and node not in nodes
        ]

    def _try_again(self, blob: str) -> None:
        if len(self._urgent) < URGENT_MAX:
            self._urgent[blob] = None
            self._unsettled.set()
        elif self._shortages.get(blob) is None:
            self._note_overflow()

    def _leave_to_others(self, blob: str) -> None:
        """Leave a blob for another node to send, and check it again when this node is idle."""
        if len(self._left_to_others) < URGENT_MAX:
            self._left_to_others[blob] = asyncio.get_running_loop().time()
            self._has_work.set()  # wakes idle workers

    def _list_replicas(self, blob: str, row: BlobRow) -> tuple[NodeId, ...]:
        """Return the nodes that should store a blob, given its requested number of copies."""
        return self._replica_sets.nodes(blob, row.replicas)

    def _list_other_replicas(self, blob: str, row: BlobRow) -> list[NodeId]:
        return [node for node in self._list_replicas(blob, row) if node != self._context.me]

    def _choose_sender(self, blob: str, row: BlobRow, holding: Sequence[NodeId]) -> NodeId:
        """Choose the node that sends a blob's missing copies.

        This is one of the replicas that have the blob, or this node if no replica has it.

        The choice is made by hash, so that all nodes agree, and the replicas share the work.
        """
        nodes = self._list_replicas(blob, row)
        senders = [
            replica for replica in nodes if replica == self._context.me or replica in holding
        ]
        return min(senders, key=lambda replica: rank(blob, replica), default=self._context.me)

    async def _ask_replicas(self, rows: dict[str, BlobRow]) -> dict[NodeId, dict[str, Stored]]:
        """Ask the other nodes that should store these blobs whether they have them.

        Only live nodes are asked. The request also tells them which owners need each blob.

        Returns the responses by node and blob.
        """
        holds_by_node: dict[NodeId, list[Hold]] = {}
        for blob, row in rows.items():
            hold = Hold(blob, row.pins, row.lease, row.replicas)
            for replica in self._list_other_replicas(blob, row):
                holds_by_node.setdefault(replica, []).append(hold)
        alive = self._context.members.alive()
        responses = await ask_all(
            [replica for replica in holds_by_node if replica in alive],
            lambda replica: self._sender.hold(replica, holds_by_node[replica]),
        )
        reported: dict[NodeId, dict[str, Stored]] = {replica: {} for replica in holds_by_node}
        for replica, response in responses.items():
            if not isinstance(response, Exception):
                items = zip(holds_by_node[replica], response, strict=True)
                reported[replica] = {
                    hold.id: stored for hold, stored in items if stored.copy is not Copy.FAILED
                }
        return reported

    # Sending copies.

    def _add(self, transfers: Iterable[Transfer]) -> None:
        now = asyncio.get_running_loop().time()
        for transfer in transfers:
            if not self._backlog.add(transfer, now):
                self._try_again(transfer.blob)
        self._has_work.set()

    async def _send_transfers(self) -> None:
        """Send the backlog's transfers, one after the other, until cancelled."""
        while True:
            transfer = self._backlog.take()
            if transfer is None:
                if self._backlog.dropped:  # a scan finds the dropped transfers again
                    self._backlog.dropped = False
                    self._scan_due.set()
                self._has_work.clear()
                await self._wait_or_take_over()
                continue
            stored = await self._send(transfer)
            sent = stored.copy is Copy.HELD
            failed = stored.copy is Copy.FAILED
            now = asyncio.get_running_loop().time()
            self._backlog.finish(transfer, now, sent=sent, failed=failed)
            self.sent_bytes += transfer.size if sent else 0
            logger.debug(f"event=repaired blob={transfer.blob} node={transfer.node} {stored.copy=}")
            if self._shortages.get(transfer.blob) is None:  # The other copies are unknown.
                self._try_again(transfer.blob)
            if stored.copy is Copy.FULL:
                self._redirect_transfer(transfer)
            elif not sent:
                self._try_again(transfer.blob)
            elif row := self._blob_store.row(transfer.blob):
                nodes = self._list_replicas(transfer.blob, row)
                shortage = self._shortages.get(transfer.blob)
                if shortage and transfer.node not in shortage.holders:
                    holders = (*shortage.holders, transfer.node)
                    self._record_holders(transfer.blob, row, holders, reports=False)
                if not transfer.stand_in and self._context.me not in nodes:
                    # Once all replicas have it, this node's copy may be unnecessary.
                    self.check_soon(transfer.blob)

    def _redirect_transfer(self, transfer: Transfer) -> None:
        """Queue a blob for another node, because the intended receiver has no space for it."""
        row = self._blob_store.row(transfer.blob)
        if row is None:
            return
        stand_ins = [
            node for node in self._list_stand_ins(transfer.blob, row) if node != self._context.me
        ]
        if transfer.node in stand_ins:
            stand_ins = stand_ins[stand_ins.index(transfer.node) + 1 :]
        # A node that replaces another replica already cannot replace this one as well.
        free = [node for node in stand_ins if not self._backlog.serves(transfer.blob, node)]
        self._add(replace(transfer, node=node, stand_in=True) for node in free[:1])

    async def _wait_or_take_over(self) -> None:
        """Wait until there is a blob to send, or help other nodes with the blobs they must send.

        Those nodes send their blobs in order, so this node starts with the last ones.
        """
        now = asyncio.get_running_loop().time()
        delay_s = 2 * self._context.config.retry_s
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
            await set_within(self._has_work, self._context.config.retry_s)
        else:
            await self._has_work.wait()

    async def _send(self, transfer: Transfer) -> Stored:
        row = self._blob_store.row(transfer.blob)
        if row is None or not (
            transfer.stand_in or transfer.node in self._list_replicas(transfer.blob, row)
        ):
            return Stored(Copy.FAILED, reason="the replicas of the blob have changed")
        if row.trashed is not None:
            return Stored(Copy.FAILED, reason="the blob is in the trash")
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


def _select(responses: Mapping[NodeId, Stored | None], outcome: Copy) -> dict[NodeId, Stored]:
    """Return the responses that report `outcome`, by node."""
    return {node: stored for node, stored in responses.items() if stored and stored.copy is outcome}
