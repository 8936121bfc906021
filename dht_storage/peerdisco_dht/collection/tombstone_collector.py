"""`TombstoneCollector`: removes the rows of dead registers, the tombstones, from all nodes.

A tombstone overrules older values, on replicas that missed it and in messages that are late. It
goes only when neither can exist. A round needs every storing node, and has these steps:

1. Each node removes the rows of partitions that it no longer has, and *marks* its dead rows with a
   promise. Any round on the register replaces the mark.
2. The layout gets a new epoch, unless it has changed meanwhile. Acceptors now refuse all earlier
   messages, proposers drop their promises, and nodes outside the layout will wipe their rows.
3. A register is *due* if all its replicas have accepted the same ballot, and have kept their marks
   since the round before. Each clears the value, and keeps the promise.
4. Only when all have done so are the rows removed. Otherwise the others would take the register for
   new, and a tombstone that is left would outrank its first value.

A round may end after any step, and any number of nodes may run one. The time between two rounds is
for clients that repeat a request. It is the running time of a node, so no calendar shortens it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TypeVar

from peerdisco_common.background import each
from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import A, Method, Q, complete
from peerdisco_dht.collection.collector import Collector
from peerdisco_dht.collection.messages import Erase, Rows
from peerdisco_dht.collection.tombstones import DUE, ERASE, MARK
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.layout.layout import Command, Forget, Forgetting, Layout
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import acceptor
from peerdisco_dht.registers.acceptors import ACCEPT
from peerdisco_dht.registers.messages import (
    ZERO,
    AcceptorRequests,
    AcceptorResponse,
    Ballot,
    Operation,
    Peek,
)
from peerdisco_dht.registers.router import Router
from peerdisco_dht.registers.value import READ

logger = logging.getLogger(__name__)

T = TypeVar("T")
Commit = Callable[[Command], Awaitable[str]]
"""Changes the layout, and returns why that was refused; raises OSError."""

CHECKS_PER_ROUND = 4
CHECK_S_MAX = 600.0
ADOPTION_CHECKS_MAX = 100
"""How often a round looks for the layout that it has committed, within an operation's timeout."""
FAILURES = (OSError, StaleEpoch, BadMessage, StorageError)


class TombstoneCollector:
    """Runs the rounds, on the node that starts garbage collections."""

    def __init__(self, context: StorageContext, router: Router, collector: Collector) -> None:
        self._context = context
        self._router = router
        self._collector = collector

    async def run(self, commit: Commit, is_upgraded: Callable[[], bool]) -> None:
        """Run a round when this node has seen none for `tombstone_s`, until cancelled."""
        loop, layouts = asyncio.get_running_loop(), self._context.layouts
        pause_s = self._context.config.tombstone_s
        seen, since = layouts.layout.forgetting, loop.time()
        while True:
            await asyncio.sleep(min(CHECK_S_MAX, pause_s / CHECKS_PER_ROUND))
            if layouts.layout.forgetting != seen:
                seen, since = layouts.layout.forgetting, loop.time()
            elif loop.time() - since >= pause_s and self._collector.is_first() and is_upgraded():
                try:
                    await self.forget(commit)
                except FAILURES as error:
                    logger.info(f"event=forgetting_delayed {error=}")
                else:
                    seen, since = layouts.layout.forgetting, loop.time()

    async def forget(self, commit: Commit) -> int:
        """Run a round; return how many registers it has forgotten. Raises one of FAILURES."""
        layout = self._context.layouts.layout
        storing = [one.id for one in layout.placement.candidates()]
        nodes = list(dict.fromkeys([*storing, *layout.voters]))  # voters must know the command
        alive = dict.fromkeys(self._context.members.alive())
        if layout.previous or not all(node in alive for node in nodes):
            raise Unavailable("the storage layout is changing, or one of its nodes is down")
        if (await self._collector.state()).held:
            raise Unavailable("garbage collection is on hold")
        forgetting = await self._mark(layout, nodes)
        if forgetting is None:
            return 0
        if refused := await commit(Forget(forgetting)):
            raise Unavailable(refused)
        epoch = await self._adopted(layout.epoch + 1)
        forgotten = 0
        for node in storing:
            after: bytes | None = b""
            while after is not None:
                due = await self._call(node, DUE, Rows(after), epoch)
                forgotten += await self._erase(due.names, epoch)
                after = due.after or None
        logger.info(f"event=registers_forgotten count={forgotten} {epoch=}")
        return forgotten

    async def _mark(self, layout: Layout, nodes: Sequence[NodeId]) -> Forgetting | None:
        """Let all nodes mark their tombstones; None if there are none."""
        tombstones, version = 0, layout.forgetting.version

        async def mark(node: NodeId) -> None:
            nonlocal tombstones, version
            after: bytes | None = b""
            while after is not None:
                marked = await self._call(node, MARK, Rows(after), layout.epoch)
                tombstones, version = tombstones + marked.tombstones, max(version, marked.version)
                after = marked.after or None

        await each(nodes, mark)
        if not tombstones:
            return None
        return Forgetting(layout.epoch, layout.forgetting.epoch, version, tuple(nodes))

    async def _adopted(self, epoch: int) -> int:
        for _ in range(ADOPTION_CHECKS_MAX):
            if self._context.layouts.epoch >= epoch:
                return epoch
            await asyncio.sleep(self._context.config.operation_timeout_s / ADOPTION_CHECKS_MAX)
        raise Unavailable("the new storage layout has not arrived")

    async def _erase(self, names: Sequence[str], epoch: int) -> int:
        """Forget those of the registers that are due on all replicas; return their number."""
        before = self._context.layouts.layout.forgetting.before

        async def peek(node: NodeId, some: Sequence[str]) -> dict[str, AcceptorResponse]:
            peeks = AcceptorRequests(tuple(map(Peek, some)))
            held = await self._call(node, ACCEPT, peeks, epoch)
            return dict(zip(some, complete(node, held.items, some), strict=True))

        due: dict[str, Ballot] = {}
        differing = []
        for name, held in (await self._ask_replicas(names, epoch, peek)).items():
            if any(one.accepted != held[0].accepted for one in held):
                differing.append(name)
            elif all(one.granted and acceptor.is_due(one.promised, before) for one in held):
                due[name] = held[0].accepted
        cleared = await self._on_all(due, epoch, removes=False)
        removed = await self._on_all(dict.fromkeys(cleared, ZERO), epoch, removes=True)
        await each(differing, self._spread)
        return len(removed)

    async def _on_all(
        self, ballots: Mapping[str, Ballot], epoch: int, *, removes: bool
    ) -> list[str]:
        """Clear or remove rows; return the names of which all replicas have done so."""

        async def erase(node: NodeId, some: Sequence[str]) -> dict[str, bool]:
            request = Erase({name: ballots[name] for name in some}, removes)
            erased = dict.fromkeys((await self._call(node, ERASE, request, epoch)).names)
            return {name: name in erased for name in some}

        done = await self._ask_replicas(list(ballots), epoch, erase)
        return [name for name, on_each in done.items() if all(on_each)]

    async def _spread(self, name: str) -> None:
        """Give all replicas the same value, for a later round."""
        await self._router.submit(name, Operation(READ))

    async def _ask_replicas(
        self,
        names: Sequence[str],
        epoch: int,
        ask: Callable[[NodeId, Sequence[str]], Awaitable[Mapping[str, T]]],
    ) -> dict[str, list[T]]:
        """Ask each node once about all of the names that it has; return what all have said."""
        if self._context.layouts.epoch != epoch:
            raise StaleEpoch
        asks: dict[NodeId, list[str]] = {}
        for name in names:
            for node in self._context.layouts.register_set(partition_of_name(name)):
                asks.setdefault(node, []).append(name)
        said: dict[str, list[T]] = {name: [] for name in names}

        async def ask_one(node: NodeId) -> None:
            for name, response in (await ask(node, asks[node])).items():
                said[name].append(response)

        await each(list(asks), ask_one)
        return said

    async def _call(self, node: NodeId, method: Method[Q, A], request: Q, epoch: int) -> A:
        timeout_s = self._context.config.operation_timeout_s
        return await self._context.epochs.call(
            node, method, request, timeout_s=timeout_s, epoch=epoch
        )
