"""`Repair`: restores the missing copies of blobs, and removes copies that are in the wrong place.

To *check* a blob is to ask its replicas whether they have it. The request also merges their pins.
`rules.py` decides what follows from the responses, and `core.py` keeps one record for each blob
that needs more attention. This module performs the I/O. Three loops find the work:

- The *scan* checks all local blobs at startup, periodically, and whenever the core asks for it.
  Caches are checked too, since one may be the only copy left (`missing.py`).
- The *recheck* visits the blobs that have a record, when their next action is due.
- The *watch* shows the core the current layout and members.

A few tasks send the queued transfers, most urgent first (`backlog.py`). They slow down while the
node is busy, except for a blob with only one copy left. Blobs in the trash are not repaired.

An upload is acknowledged with two copies, and its writer may die before it sends the third. A
storage node scans when it returns, and the other nodes scan if it stays down or becomes faulty. If
the writer stores no data, or the cluster must survive several failures, each replica also
*confirms* its new copy with the others a moment later.
"""

import asyncio
import logging
from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from peerdisco_common.background import loop_time, set_within
from peerdisco_common.codec import BadMessage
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
from peerdisco_dht.kademlia.service import Kademlia
from peerdisco_dht.pacing import Throttle
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.backlog import Backlog, RepairProgress, Transfer
from peerdisco_dht.repair.core import RepairCore
from peerdisco_dht.repair.excess import ExcessCopies
from peerdisco_dht.repair.file_check import FileCheck
from peerdisco_dht.repair.missing import CHECK, MissingCopies
from peerdisco_dht.repair.rules import Action, Check, Remedy, View
from peerdisco_dht.repair.silence import SilentPeers

logger = logging.getLogger(__name__)

SCAN_PAUSE = 4
"""The pause after a periodic scan, as a multiple of its duration: checking ten million copies keeps
this node and its peers busy for a quarter of an hour."""
SCAN_PAUSE_S_MAX = 6 * 3600.0
ROUND_MAX = 10_000
"""Maximum number of blobs that one round of rechecks takes for each action."""
POLL_S_MIN = 3.0
POLL_PAUSE = 10
"""The pause after a poll, as a multiple of its duration, because a disk may stay full for days."""
POLL_S_MAX = 20.0
SLOW_POLL_S = 20.0
"""News can be lost, so one batch of the blobs that wait for dead nodes is checked this often."""
WATCH_S = 1.0
TAKEN_OVER = 4
"""How many blobs an idle node takes over from other senders at a time."""


class Repair:
    """Finds the blobs on this node that lack replicas, and sends copies to where they belong.

    Attributes:
        missing: Requests replacements for the copies that this node itself has lost.
        sent_bytes: The size of all copies that were sent since the node started.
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
        self._peers = SilentPeers(context)
        # A peer whose disk hangs still responds to checks, which must not end its silence here.
        self._receivers = SilentPeers(context)
        self.missing = MissingCopies(context, blob_store, self._peers)
        self.sent_bytes = 0
        self._context = context
        self._blob_store = blob_store
        self._sender = sender
        self._throttle = throttle
        self._replica_sets = replica_sets
        self._kademlia = kademlia
        self._files = FileCheck(context, blob_store, self.check_soon)
        self._excess = ExcessCopies(context, blob_store, sender, replica_sets, self._poll_later)
        self._core = RepairCore(View(context.me, context.layouts.zone))
        self._backlog = Backlog()
        self._scan_due = asyncio.Event()
        self._recheck_due = asyncio.Event()
        self._layout_changed = asyncio.Event()
        self._has_work = asyncio.Event()
        blob_store.on_stored(self._on_stored)
        blob_store.on_changed(self._on_changed)
        context.layouts.subscribe(lambda _: self._layout_changed.set())
        context.serve(CHECK, self._serve_check)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_cluster())
            group.create_task(self._scan_periodically())
            group.create_task(self._recheck())
            group.create_task(self._files.run())
            group.create_task(self.missing.run())
            group.create_task(self._excess.run())
            for _ in range(self._context.config.repair_concurrency):
                group.create_task(self._send_transfers())

    def progress(self) -> RepairProgress:
        now = loop_time()
        progress = self._core.report(self._backlog.progress(now), now)
        progress = replace(
            progress,
            fewest=min(filter(None, (progress.fewest, self.missing.fewest())), default=0),
            is_counting=progress.is_counting or self.missing.is_asking,
            missing_files=self._files.count_missing(),
        )
        # A scan says nothing about the placement as long as the index may list missing files.
        return progress if self._files.is_done else replace(progress, since=0, walk_s=-1.0)

    # News about blobs.

    def check_soon(self, blob: str, action: Action = Action.CHECK) -> None:
        self._core.schedule(blob, action)
        self._recheck_due.set()

    def scan_soon(self) -> None:
        """Start checking the replication of all local blobs, without waiting for the next scan."""
        self._core.request_recount()
        self._scan_due.set()

    def on_received(self, sender: NodeId, blob: str) -> None:
        """Confirm a new copy, unless the sender's failure would cause a scan anyway."""
        if self._context.layouts.layout.node(sender) is None:
            self.check_soon(blob, Action.CONFIRM)

    def on_raised(self, blob: str, previous: int) -> None:
        """Repair a blob that has recorded a higher number of copies than `previous`."""
        if (row := self._blob_store.row(blob)) is not None:
            copies = len(self._replica_sets.nodes(blob, previous))
            wanted = len(self._list_replicas(blob, row))
            self._core.expect_shortage(blob, copies, wanted, loop_time())
            self._recheck_due.set()
            self.missing.news.set()

    def _on_stored(self, blob: str) -> None:
        if self._core.view.survives_several:
            self.check_soon(blob, Action.CONFIRM)

    def _on_changed(self, blob: str, row: BlobRow | None) -> None:
        if row is not None and _is_repairable(row):
            self._core.stop_waiting(blob)
        else:
            self._core.forget(blob)

    def _poll_later(self, blob: str) -> None:
        self._core.schedule(blob, Action.POLL)

    async def _serve_check(self, _peer: NodeId, request: CheckRequest) -> Held:
        """Tell a peer which of some blobs are here. Unless `report_only` is set, check them."""
        blobs = request.ids[:BATCH_MAX]
        if request.checks_files:
            await self._files.check(blobs)
        if request.report_only:
            return Held(tuple(self._blob_store.has_healthy_replica(blob) for blob in blobs))
        for blob in blobs:
            self.check_soon(blob)  # Even a queued transfer may rely on a copy that is now gone.
        return Held(tuple(self._blob_store.has_good(blob) for blob in blobs))

    # The three loops that find work.

    async def _watch_cluster(self) -> None:
        while True:
            self._layout_changed.clear()
            self._observe()
            await set_within(self._layout_changed, WATCH_S)

    def _observe(self) -> None:
        layouts = self._context.layouts
        layout = layouts.layout
        down = layouts.list_down_nodes(self._context.members.alive())
        unusable = layouts.list_down_nodes(self._context.members.usable())
        faults = self._context.members.find_faults()
        view = View(
            self._context.me,
            layouts.zone,
            since=layout.since,
            down=tuple(down),
            usual_copies=layout.replicas,
            tolerated=layouts.failures_tolerated,
            survives_several=bool(layout.register_replicas) or layouts.failures_tolerated > 1,
            is_partitioned=len(down) > 1 and not layout.placement.survives(down),
            is_leaving=self._excess.is_leaving,
            faulty=tuple(node for node in unusable if node in faults),
            usable_count=len(layout.placement.candidates()) - len(unusable),
        )
        if self._core.observe(view, loop_time()):
            self._scan_due.set()
        if self._core.has_action(Action.CHECK):
            self._recheck_due.set()

    async def _scan_periodically(self) -> None:
        config = self._context.config
        is_periodic = True
        while True:
            self._observe()
            self._scan_due.clear()
            began = loop_time()
            # A change of the storage nodes destroys no replica, so its scan skips the caches.
            await self._scan(caches=is_periodic)
            rest_s = min(SCAN_PAUSE * (loop_time() - began), SCAN_PAUSE_S_MAX)
            await set_within(self._scan_due, max(config.repair_interval_s, rest_s))
            await asyncio.sleep(config.retry_s)
            is_periodic = not self._scan_due.is_set()

    async def _scan(self, *, caches: bool) -> None:
        self._core.begin_scan(loop_time())
        # The scan goes on however many transfers wait, because a blob's last copy may come later.
        for rows in self._blob_store.pages(BATCH_MAX):
            chosen = {blob: row for blob, row in rows if caches or row.role is Role.REPLICA}
            await self._check(chosen, scanning=True)
            self._core.advance_scan(rows[-1][0], len(rows))
            await asyncio.sleep(0)  # A node without peers would otherwise block its event loop.
        self._core.end_scan()

    async def _recheck(self) -> None:
        core = self._core
        poll_at = loop_time() + POLL_S_MIN
        slow_poll_at = loop_time() + SLOW_POLL_S
        while True:
            await set_within(self._recheck_due, min(poll_at, slow_poll_at) - loop_time())
            await asyncio.sleep(self._context.config.retry_s)  # Uploads finish, and news piles up.
            self._recheck_due.clear()
            await self._confirm(core.take_new(ROUND_MAX))
            await self._check_blobs(core.take_due(ROUND_MAX))
            if (began := loop_time()) >= poll_at:
                # The end of a queued transfer will update its blob's record.
                await self._check_blobs(core.list_polled(ROUND_MAX, skip=self._backlog))
                pause_s = max(POLL_S_MIN, POLL_PAUSE * (loop_time() - began))
                poll_at = loop_time() + min(pause_s, POLL_S_MAX)
            if loop_time() >= slow_poll_at:
                await self._check_blobs(core.list_waiting(BATCH_MAX))
                slow_poll_at = loop_time() + SLOW_POLL_S

    # Checking blobs.

    async def _confirm(self, blobs: Sequence[str]) -> None:
        """Schedule a check for each new blob that has not reached all of its replicas."""
        for start in range(0, len(blobs), BATCH_MAX):
            alive = set(self._context.members.alive())
            others = {
                blob: self._list_other_replicas(blob, row)
                for blob in blobs[start : start + BATCH_MAX]
                if (row := self._blob_store.row(blob)) and row.role is Role.REPLICA
            }
            asked = {blob: nodes for blob, nodes in others.items() if alive.issuperset(nodes)}
            held, silent = await self.missing.ask(asked, report_only=True)
            for blob, nodes in others.items():
                # The first copy of an upload is no cause for alarm: the second will confirm.
                is_first = blob in asked and blob not in held and blob not in silent
                if is_first and not self._core.view.survives_several:
                    continue
                if len(held.get(blob, ())) < len(nodes):
                    self.check_soon(blob)

    async def _check_blobs(self, blobs: Sequence[str], *, take_over: bool = False) -> None:
        for start in range(0, len(blobs), BATCH_MAX):
            rows = {blob: self._blob_store.row(blob) for blob in blobs[start : start + BATCH_MAX]}
            await self._check(rows, take_over=take_over)
            await asyncio.sleep(0)

    async def _check(
        self,
        batch: Mapping[str, BlobRow | None],
        *,
        scanning: bool = False,
        take_over: bool = False,
    ) -> None:
        """Check up to BATCH_MAX blobs, record the results, and apply the remedies."""
        rows = {}
        for blob, row in batch.items():
            if row is not None and _is_repairable(row) and self._list_replicas(blob, row):
                rows[blob] = row
            else:
                self._core.forget(blob)
        self._observe()
        began = self._core.begin_check(loop_time())
        checks = await self._ask_holders(rows)
        self._announce_displaced(checks)
        news: dict[NodeId, list[str]] = {}
        for check in checks:
            blob = check.blob
            remedy = check.choose_remedy(scanning=scanning, take_over=take_over)
            for node in self._core.finish_check(check, remedy, began):
                news.setdefault(node, []).append(blob)
            if blob in self._core and (row := self._blob_store.row(blob)) != check.row:
                self._on_changed(blob, row)  # The change came before there was a record to update.
            try:
                await self._apply(remedy, check, began.time)
            except OSError as error:  # this node's own disk or index has failed
                logger.warning(f"event=repair_failed {blob=} {error=}")
                self._poll_later(blob)
        await self._peers.ask_all(
            list(news), lambda node: self._context.call(node, CHECK, CheckRequest((*news[node],)))
        )

    async def _ask_holders(self, rows: Mapping[str, BlobRow]) -> list[Check]:
        """Ask the live replicas of some blobs, and the stand-ins of full or dead replicas."""
        holds: dict[NodeId, list[Hold]] = {}
        for blob, row in rows.items():
            hold = Hold(blob, row.pins, row.lease, row.replicas)
            for node in self._list_other_replicas(blob, row):
                holds.setdefault(node, []).append(hold)
        alive = self._context.members.alive()
        replies = await self._peers.ask_all(
            [node for node in holds if node in alive],
            lambda node: self._sender.hold(node, holds[node]),
        )
        responses: dict[str, dict[NodeId, Stored]] = {blob: {} for blob in rows}
        for node, reply in replies.items():
            if not isinstance(reply, Exception):
                for hold, stored in zip(holds[node], reply, strict=True):
                    if stored.copy is not Copy.FAILED:
                        responses[hold.id][node] = stored
        checks = {blob: self._make_check(blob, row, responses[blob]) for blob, row in rows.items()}
        stand_ins = {
            blob: self._list_stand_ins(blob, check.row)
            for blob, check in checks.items()
            if check.needs_stand_ins()
        }
        held, silent = await self.missing.ask(stand_ins, report_only=True)
        for blob in stand_ins:
            holders = (*checks[blob].holders, *held.get(blob, ()))
            checks[blob] = replace(
                checks[blob], holders=holders, has_silent_stand_in=blob in silent
            )
        return list(checks.values())

    def _make_check(self, blob: str, row: BlobRow, responses: Mapping[NodeId, Stored]) -> Check:
        replica_set = self._context.layouts.replica_set(partition_of_blob(blob))
        replicas = self._list_replicas(blob, row)
        # The layout may have changed since the nodes were asked. A new replica counts as silent.
        current = {node: responses[node] for node in replicas if node in responses}
        holders = tuple(node for node, stored in current.items() if stored.copy is Copy.HELD)
        return Check(self._core.view, blob, row, replica_set, replicas, current, holders)

    def _announce_displaced(self, checks: Iterable[Check]) -> None:
        """Publish in Kademlia that this node has blobs that are missing from their usual nodes."""
        if self._kademlia is not None:
            self._kademlia.announce([key_of_blob(c.blob) for c in checks if c.is_displaced()])

    async def _apply(self, remedy: Remedy, check: Check, asked: float) -> None:
        """Apply a remedy to the local copy. Raises OSError if a local write fails."""
        blob, row = check.blob, check.row

        def remove_unchanged(_: str, current: BlobRow) -> tuple[Verdict, BlobRow]:
            # If the row has changed since the replicas were asked, the blob may have a new pin.
            return (Verdict.REMOVE if current == row else Verdict.KEEP), current

        match remedy:
            case Remedy.APPLY_DELETION:
                # Merging the released pins deletes the copy, unless it has a new owner.
                released, *_ = check.select(Copy.RELEASED).values()
                await self._blob_store.hold(blob, released.pins, 0.0)
            case Remedy.ADOPT_COUNT:
                await self._blob_store.set_replicas(blob, check.find_required_count())
            case Remedy.DELETE_GARBAGE:
                await self._blob_store.judge(blob, remove_unchanged)
            case Remedy.SEND:
                self._queue(
                    Transfer(check.copies, row.size, blob, node, asked=asked)
                    for node in check.list_receivers()
                )
            case Remedy.SEND_TO_STAND_INS:
                self._queue(
                    Transfer(check.copies, row.size, blob, node, stand_in=True, asked=asked)
                    for node in check.choose_stand_ins(self._list_stand_ins(blob, row))
                )
            case Remedy.NOTIFY_SENDER | Remedy.AWAIT_ARRIVAL:
                self._has_work.set()  # An idle task may take over.
            case Remedy.GIVE_UP:
                self._excess.add(blob, row, check.choose_verifier())

    def _list_replicas(self, blob: str, row: BlobRow) -> tuple[NodeId, ...]:
        return self._replica_sets.nodes(blob, row.replicas)

    def _list_other_replicas(self, blob: str, row: BlobRow) -> list[NodeId]:
        return [node for node in self._list_replicas(blob, row) if node != self._context.me]

    def _list_stand_ins(self, blob: str, row: BlobRow) -> list[NodeId]:
        """Return the usable nodes that could substitute for a blob's replica, best first."""
        replicas = self._list_replicas(blob, row)
        others = self._replica_sets.list_other_nodes(blob)
        return self._context.members.usable(node for node in others if node not in replicas)

    # Sending copies.

    def _queue(self, transfers: Iterable[Transfer]) -> None:
        now = loop_time()
        for transfer in transfers:
            if not self._backlog.add(transfer, now):
                self._poll_later(transfer.blob)
        self._has_work.set()

    async def _send_transfers(self) -> None:
        """Send the backlog's transfers, one after the other, until cancelled."""
        while True:
            if (transfer := self._backlog.take()) is not None:
                self._finish_transfer(transfer, await self._send_unless_silent(transfer))
                continue
            if self._backlog.dropped:  # a scan finds the dropped transfers again
                self._backlog.dropped = False
                self._scan_due.set()
            self._has_work.clear()
            await self._wait_or_take_over()

    async def _wait_or_take_over(self) -> None:
        """Wait until there is a blob to send, or help other nodes with the blobs they must send."""
        retry_s = self._context.config.retry_s
        checked_before = loop_time() - 2 * retry_s
        if blobs := self._core.take_over(checked_before, TAKEN_OVER):
            await self._check_blobs(blobs, take_over=True)
        elif self._core.has_action(Action.TAKE_OVER):
            await set_within(self._has_work, retry_s)
        else:
            await self._has_work.wait()

    async def _send_unless_silent(self, transfer: Transfer) -> Stored:
        """Send a copy, but never let an unresponsive receiver occupy all sending tasks."""

        async def send(_: NodeId) -> Stored:
            if (stored := await self._send(transfer)).copy is Copy.FAILED:
                raise OSError(stored.reason)
            return stored

        try:
            return await self._receivers.call(transfer.node, send)
        except OSError as error:
            await asyncio.sleep(0)  # A whole backlog may fail without any I/O.
            return Stored(Copy.FAILED, reason=str(error))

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

    def _finish_transfer(self, transfer: Transfer, stored: Stored) -> None:
        blob = transfer.blob
        sent = stored.copy is Copy.HELD
        now = loop_time()
        self._backlog.finish(transfer, now, sent=sent, failed=stored.copy is Copy.FAILED)
        self.sent_bytes += transfer.size if sent else 0
        logger.debug(f"event=repaired {blob=} node={transfer.node} {stored.copy=}")
        if (row := self._blob_store.row(blob)) is None:
            return
        if not sent:
            self._poll_later(blob)
            if stored.copy is Copy.FULL:
                self._redirect(transfer, row)
            return
        check = self._make_check(blob, row, {})
        self._core.add_holder(check, transfer.node)
        if not transfer.stand_in and self._context.me not in check.replicas:
            self.check_soon(blob)  # Once all replicas have it, this node's copy may be unnecessary.

    def _redirect(self, transfer: Transfer, row: BlobRow) -> None:
        """Queue a blob for another node, because the intended receiver has no space for it."""
        stand_ins = [
            node for node in self._list_stand_ins(transfer.blob, row) if node != self._context.me
        ]
        if transfer.node in stand_ins:
            stand_ins = stand_ins[stand_ins.index(transfer.node) + 1 :]
        # A node that replaces another replica already cannot replace this one as well.
        free = [node for node in stand_ins if not self._backlog.serves(transfer.blob, node)]
        self._queue(replace(transfer, node=node, stand_in=True) for node in free[:1])


def _is_repairable(row: BlobRow) -> bool:
    return row.where is not Where.NOWHERE and row.trashed is None
