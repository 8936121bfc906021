"""A node's part in forgetting dead registers: it marks, clears and removes its own rows.

`tombstone_collector.py` has the order of these steps. Each is taken in one epoch, and there
is no await between reading a row and submitting its successor.
"""

from __future__ import annotations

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
"""Scans of the store in one call."""
DUE_ENOUGH = 200
"""A response ends with the scan that brings it to this number of names."""


class Tombstones:
    """Serves a `TombstoneCollector`. `is_dead` says whether a value is a tombstone."""

    def __init__(
        self,
        context: StorageContext,
        rows: AcceptorRows,
        is_dead: Callable[[str, RegisterValue], bool],
    ) -> None:
        self._context = context
        self._rows = rows
        self._is_dead = is_dead
        self._adopted = asyncio.Event()
        context.layouts.subscribe(lambda _: self._adopted.set())
        context.epochs.serve(MARK, self._mark)
        context.epochs.serve(DUE, self._due)
        context.epochs.serve(ERASE, self._erase)

    async def run(self) -> None:
        """Delete all rows when the others have forgotten without this node, until cancelled."""
        while True:
            self._adopted.clear()
            try:
                await self._rows.wipe()
            except OSError as error:
                logger.warning(f"event=outdated_registers_stay {error=}")
                await asyncio.sleep(self._context.config.retry_s)
            else:
                await self._adopted.wait()

    async def _mark(self, _peer: NodeId, request: Rows) -> RowsMarked:
        """Mark dead rows, and remove those of partitions that have moved away."""
        layouts, after = self._context.layouts, request.after
        epoch, tombstones, version = layouts.epoch, 0, 0
        await layouts.save()  # a barrier: the rows of earlier epochs are committed
        for _ in range(SCANS_MAX):
            if layouts.epoch != epoch or layouts.layout.previous:
                raise ConnectionError("the storage layout is changing")
            found, after = self._rows.scan(after)
            changed: dict[str, AcceptorRow] = {}
            for name, committed in found:
                if self._context.me not in layouts.register_set(partition_of_name(name)):
                    changed[name] = acceptor.BLANK
                elif committed is not None and self._dead(name, committed) is not None:
                    row = self._rows.row(name)
                    if row is not acceptor.BLANK and (value := self._dead(name, row)) is not None:
                        tombstones, version = tombstones + 1, max(version, value.version)
                        if (marked := acceptor.mark(row, epoch)) is not row:
                            changed[name] = marked
            await self._rows.rewrite(changed)
            await asyncio.sleep(0)
            if not after:
                break
        return RowsMarked(after, tombstones, version)

    def _dead(self, name: str, row: AcceptorRow) -> RegisterValue | None:
        """The value of a row if it is dead, or was when it got its mark."""
        with suppress(BadMessage):
            value = decode(row.value, RegisterValue) if row.value else RegisterValue()
            if acceptor.marked_in(row.promised) or self._is_dead(name, value):
                return value
        return None

    async def _due(self, _peer: NodeId, request: Rows) -> RowsDue:
        before, after = self._context.layouts.layout.forgetting.before, request.after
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
                row = self._rows.row(name)
                if row.accepted == accepted and acceptor.is_due(row.promised, before):
                    goes = request.removes or row is acceptor.BLANK
                    changed[name] = acceptor.BLANK if goes else AcceptorRow(row.promised)
        await self._rows.rewrite(changed)
        return Erased(tuple(changed))
