"""Moving registers to their new replica sets after the layout changed.

While the layout is joint, every operation needs majorities of the old and new replica sets. The
first live new replica of each moved partition asks a majority of every old replica set for its
registers (their acceptors refuse older epochs from then on), and runs one round on each register:
after this a majority of the new replica set has its newest value *and* a promise above all older
ballots. When all partitions are complete, the leader of the layout proposes FinishHandover.

A name with promises but no value is moved too: otherwise a late minority acceptance in the old
replica set could outrank what the new one chooses.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Container, Mapping, Sequence

from peerdisco_common.codec import BadMessage, Message
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.keys import PARTITIONS, partition_of_name
from peerdisco_dht.layout.cache import ABSENT, QuorumSets
from peerdisco_dht.layout.epochs import EpochRpc, StaleEpoch
from peerdisco_dht.layout.layout import Layout
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.messages import Operation, PartitionsRequest
from peerdisco_dht.registers.proposer import Proposer
from peerdisco_dht.registers.service import PARTITIONS as LIST_PARTITIONS
from peerdisco_dht.registers.value import READ

logger = logging.getLogger(__name__)

ROUNDS_AT_A_TIME = 16
PARTITIONS_AT_A_TIME = 1024


class HandedOver(Message, frozen=True, array_like=True):
    """A bit map of the partitions that a node has handed over to the placement of `since`."""

    since: int
    bits: bytes


DONE = Method("dht/handover/done", Nothing, HandedOver)


class Handover:
    """Moves this node's share of the registers to their new replica sets."""

    def __init__(self, context: StorageContext, proposer: Proposer) -> None:
        self._context = context
        self._proposer = proposer
        self._since = -1
        self._done: dict[int, None] = {}
        self._began = 0.0
        self._left = 0
        """Partitions that this node has yet to hand over."""
        self._settled_with: list[NodeId] | None = None
        """The live nodes when this node finished its share; other live nodes may mean more work."""
        self._changed = asyncio.Event()
        context.layouts.subscribe(self._on_layout)
        context.epochs.serve(DONE, self._serve_done)

    async def run(self) -> None:
        """Hand over this node's partitions, for every layout, until cancelled."""
        while True:
            self._changed.clear()
            left = await self._work()
            try:
                async with asyncio.timeout(self._context.config.retry_s if left else None):
                    await self._changed.wait()
            except TimeoutError:
                continue

    async def finished(self) -> bool:
        """Whether all nodes together have handed over every partition of the placement."""
        layout = self._context.layouts.layout
        if not layout.previous:
            return True
        timeout_s = self._context.config.call_timeout_s
        responses = await ask_all(
            self._context.members.alive(),
            lambda node: self._context.epochs.call(node, DONE, NOTHING, timeout_s=timeout_s),
        )
        union = 0
        for response in responses.values():
            if isinstance(response, HandedOver) and response.since == layout.since:
                union |= int.from_bytes(response.bits, "big")
        return all(
            union >> partition & 1 for partition in self._context.layouts.moving_partitions()
        )

    def left_s(self) -> float:
        """Estimate the seconds left for this node's share of the handover; -1 while unknown."""
        if not self._context.layouts.layout.previous:
            return 0.0
        if not self._done:
            return -1.0
        elapsed_s = asyncio.get_running_loop().time() - self._began
        return elapsed_s * self._left / len(self._done)

    def awaited(self) -> tuple[NodeId, ...]:
        """Silent nodes without which some registers can be neither handed over nor used."""
        moving = self._context.layouts.moving_partitions()
        alive = self._context.members.alive()
        replica_sets = dict.fromkeys(
            replica_set
            for each in moving
            for replica_set in self._context.layouts.quorum_sets(each)
        )
        short = [
            replica_set for replica_set in replica_sets if not quorum.reached(alive, (replica_set,))
        ]
        absent = dict.fromkeys(
            node for replica_set in short for node in replica_set if node not in alive
        )
        return tuple(node for node in absent if node != ABSENT)

    def _on_layout(self, layout: Layout) -> None:
        del layout
        self._changed.set()

    async def _serve_done(self, _peer: NodeId, _request: Nothing) -> HandedOver:
        bits = sum(1 << partition for partition in self._done)
        return HandedOver(self._since, bits.to_bytes(PARTITIONS // 8, "big"))

    async def _work(self) -> bool:
        """Hand over this node's partitions once; return whether the handover is still going on."""
        layout = self._context.layouts.layout
        if layout.since != self._since:
            self._since, self._done, self._settled_with = layout.since, {}, None
            self._began = asyncio.get_running_loop().time()
        moving, living = self._context.layouts.moving_partitions(), self._context.members.alive()
        if living == self._settled_with:
            return bool(moving)
        alive = dict.fromkeys(living)
        # Thousands of partitions share a few replica sets: each is evaluated once.
        is_mine = functools.cache(lambda replica_set: self._is_mine(replica_set, alive))
        mine = [
            p
            for p in moving
            if p not in self._done and is_mine(self._context.layouts.register_set(p))
        ]
        self._left = len(mine)
        for start in range(0, len(mine), PARTITIONS_AT_A_TIME):
            done = await self._hand_over(mine[start : start + PARTITIONS_AT_A_TIME])
            if self._context.layouts.layout.since == self._since:
                self._done.update(dict.fromkeys(done))
                self._left -= len(done)
        if all(partition in self._done for partition in mine):
            self._settled_with = living
        return bool(moving)

    def _is_mine(self, replica_set: tuple[NodeId, ...], alive: Container[NodeId]) -> bool:
        """Whether this node is the first live new replica; at worst two nodes believe so."""
        return self._context.me == next((node for node in replica_set if node in alive), None)

    async def _hand_over(self, partitions: Sequence[int]) -> list[int]:
        """Hand over partitions; returns those that are complete, the others must be repeated."""
        since = self._context.layouts.layout.since
        old = {
            partition: self._context.layouts.quorum_sets(partition)[1:] for partition in partitions
        }
        ask = functools.cache(self._nodes_to_ask)
        responses = await names_at_replicas(
            self._context.epochs,
            {partition: ask(sets) for partition, sets in old.items()},
            self._context.config.call_timeout_s,
        )
        if self._context.layouts.layout.since != since:
            return []
        named = {node: names for node, names in responses.items() if isinstance(names, list)}

        @functools.cache
        def has_quorum(sets: QuorumSets) -> bool:
            # Other nodes may have responded too, but only about other partitions.
            return quorum.reached([node for node in ask(sets) if node in named], sets)

        names: dict[QuorumSets, list[str]] = {sets: [] for sets in old.values() if has_quorum(sets)}
        for name in dict.fromkeys(name for some in named.values() for name in some):
            if (sets := old.get(partition_of_name(name), ())) in names:
                names[sets].append(name)
        is_done = {sets: await self._rounds(some) for sets, some in names.items()}
        return [partition for partition, sets in old.items() if is_done.get(sets)]

    def _nodes_to_ask(self, old: QuorumSets) -> tuple[NodeId, ...]:
        """The old replicas to ask: only the live ones if they make a quorum.

        A call to a dead node would last until its timeout.
        """
        asked, alive = quorum.acceptors(old), dict.fromkeys(self._context.members.alive())
        living = tuple(node for node in asked if node in alive)
        return living if quorum.reached(living, old) else asked

    async def _rounds(self, names: Sequence[str]) -> bool:
        """Move registers that share their old replica sets; False when one of them failed."""
        for start in range(0, len(names), ROUNDS_AT_A_TIME):
            done = await ask_all(names[start : start + ROUNDS_AT_A_TIME], self._round)
            if not all(ok is True for ok in done.values()):
                return False
        if names:
            logger.info(f"event=handed_over registers={len(names)}")
        return True

    async def _round(self, name: str) -> bool:
        """Move one register by a round without a change, under old and new replica sets."""
        try:
            await self._proposer.submit(name, [Operation(READ)])
        except (Unavailable, StaleEpoch, BadMessage) as error:
            logger.debug(f"event=handover_failed register={name} error={error!r}")
            return False
        return True


async def names_at_replicas(
    epochs: EpochRpc, replica_sets: Mapping[int, Sequence[NodeId]], timeout_s: float
) -> dict[NodeId, list[str] | Exception]:
    """Ask the replicas of partitions for their registers; return each node's names or error.

    Partitions share their replica sets in many combinations; each node is asked once for all of
    them.
    """
    asks: dict[NodeId, list[int]] = {}
    for partition in sorted(replica_sets):
        for node in replica_sets[partition]:
            asks.setdefault(node, []).append(partition)
    return await ask_all(
        list(asks), lambda node: _names_of(epochs, node, tuple(asks[node]), timeout_s)
    )


async def _names_of(
    epochs: EpochRpc, node: NodeId, partitions: tuple[int, ...], timeout_s: float
) -> list[str]:
    """Fetch the names of all registers that a replica has in partitions, in the current epoch."""
    names: list[str] = []
    after = b""
    while True:
        request = PartitionsRequest(partitions, after)
        page = await epochs.call(node, LIST_PARTITIONS, request, timeout_s=timeout_s)
        names += page.names
        if not page.after:
            return names
        after = page.after
