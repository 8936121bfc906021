"""`Tombstones`: marks, clears and removes this node's rows of deleted registers.

`tombstone_collector.py` explains the order of these steps. Each step takes place within one epoch.
The code never awaits between reading a row and submitting its replacement, so it cannot overwrite a
concurrent Paxos round.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.calls import Method
from peerdisco_dht.collection.messages import Erase, Erased, Rows, RowsDue, RowsMarked
from peerdisco_dht.context import StorageContext
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import acceptor
from peerdisco_dht.registers.messages import AcceptorRow, RegisterValue
from peerdisco_dht.registers.rows import AcceptorRows

logger = logging.getLogger(__name__)

MARK = Method("dht/tombstones/mark", Rows, RowsMarked)
DUE = Method("dht/tombstones/due", Rows, RowsDue)
ERASE = Method("dht/tombstones/erase", Erase, Erased)
SCANS_MAX = 20
"""Maximum number of pages of rows that one remote call scans."""
DUE_ENOUGH = 200
"""A node stops scanning for removable tombstones once its response has this many names."""


class Tombstones:
    """Marks and removes this node's tombstones (records of deletions) when a peer asks.

    Args:
        is_dead: Given a metadata record's name and value, returns True if it may be removed.
    """

    def __init__(
        self,
        context: StorageContext,
        rows: AcceptorRows,
        is_dead: Callable[[str, RegisterValue], bool],
    ) -> None:
        self._context = context
        self._rows = rows
        self._is_dead = is_dead
        self._layout_changed = asyncio.Event()
        context.layouts.subscribe(lambda _: self._layout_changed.set())
        context.epochs.serve(MARK, self._mark)
        context.epochs.serve(DUE, self._list_due)
        context.epochs.serve(ERASE, self._erase)

    async def run(self) -> None:
        """Discard this node's metadata if the node has missed a cleanup of deleted keys.

        The node might otherwise bring deleted values back. This checks after every change to the
        list of storage nodes, and runs until cancelled.
        """
        while True:
            self._layout_changed.clear()
            try:
                await self._rows.wipe_if_outdated()
            except OSError as error:
                logger.warning(f"event=outdated_registers_stay {error=}")
                await asyncio.sleep(self._context.config.retry_s)
            else:
                await self._layout_changed.wait()

    async def _mark(self, _peer: NodeId, request: Rows) -> RowsMarked:
        """Mark one page of this node's tombstones for removal.

        Records that this node no longer replicates are deleted along the way.
        """
        layouts = self._context.layouts
        epoch = layouts.epoch
        after = request.after
        tombstones = 0
        highest_version = 0
        await layouts.save()  # Wait for the writes of earlier epochs, which a scan would miss.
        for _ in range(SCANS_MAX):
            if layouts.epoch != epoch or layouts.layout.previous:
                raise ConnectionError("the storage layout is changing")
            found, after = self._rows.scan(after)
            changed: dict[str, AcceptorRow] = {}
            for name, committed in found:
                if self._context.me not in layouts.register_set(partition_of_name(name)):
                    # The old value would come back if the partition returned to this node.
                    changed[name] = acceptor.BLANK
                    continue
                if committed is None or self._decode_tombstone(name, committed) is None:
                    continue
                # The scan shows only committed rows, and a newer write may be waiting for its sync.
                row = self._rows.get(name)
                value = None if row is acceptor.BLANK else self._decode_tombstone(name, row)
                if value is None:
                    continue
                tombstones += 1
                highest_version = max(highest_version, value.version)
                marked = acceptor.mark(row, epoch)
                if marked is not row:
                    changed[name] = marked
            await self._rows.rewrite(changed)
            await asyncio.sleep(0)
            if not after:
                break
        return RowsMarked(after=after, tombstones=tombstones, version=highest_version)

    def _decode_tombstone(self, name: str, row: AcceptorRow) -> RegisterValue | None:
        """Decode a metadata record if it is a tombstone, and return None otherwise.

        A record counts as a tombstone if it is deleted, or is marked for removal.
        """
        with suppress(BadMessage):
            value = decode(row.value, RegisterValue) if row.value else RegisterValue()
            if acceptor.get_mark_epoch(row.promised) or self._is_dead(name, value):
                return value
        return None

    async def _list_due(self, _peer: NodeId, request: Rows) -> RowsDue:
        before = self._context.layouts.layout.forgetting.before
        after = request.after
        names: list[str] = []
        for _ in range(SCANS_MAX):
            found, after = self._rows.scan(after)
            names += [name for name, row in found if row and acceptor.is_due(row.promised, before)]
            if not after or len(names) >= DUE_ENOUGH:
                break
            await asyncio.sleep(0)
        return RowsDue(after, tuple(names))

    async def _erase(self, _peer: NodeId, request: Erase) -> Erased:
        before = self._context.layouts.layout.forgetting.before
        changed: dict[str, AcceptorRow] = {}
        for name, accepted in request.ballots.items():
            with suppress(BadMessage):
                row = self._rows.get(name)
                # The register may have been written since the collector looked at it.
                if row.accepted == accepted and acceptor.is_due(row.promised, before):
                    is_removed = request.removes or row is acceptor.BLANK
                    changed[name] = acceptor.BLANK if is_removed else AcceptorRow(row.promised)
        await self._rows.rewrite(changed)
        return Erased(tuple(changed))
