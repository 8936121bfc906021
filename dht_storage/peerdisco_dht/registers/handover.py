"""`Handover`: moves registers to their new replica sets after the layout has changed.

During a handover, every operation needs a majority of both the old and the new replica sets. The
first usable node of a partition's new replica set moves the partition:

1. It asks a majority of every old replica set for the names of its registers. These acceptors
   refuse requests from older epochs from then on, so no register can be created unnoticed.
2. It runs one Paxos round on each register. A majority of the new replica set then has the newest
   value, and a promise above all older ballots.

When all partitions are complete, the leader of the layout proposes FinishHandover, and the old
replica sets are no longer needed.

A register that has promises but no value is moved too. Otherwise a value that a minority of the old
replica set accepts late could outrank the value that the new replica set chooses.
"""

import asyncio
import functools
import logging
from collections.abc import Mapping, Sequence

from peerdisco_common.background import set_within
from peerdisco_common.codec import BadMessage, Message
from peerdisco_common.grouping import group_pairs
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.keys import PARTITIONS, partition_of_name
from peerdisco_dht.layout.cache import ABSENT, QuorumSets
from peerdisco_dht.layout.epochs import EpochRpc, StaleEpoch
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
    """A node's report of the metadata partitions that it has moved to their new nodes.

    Attributes:
        since: The version of the storage layout that assigned the new nodes.
        bits: A bitmap with one bit for each partition.
    """

    since: int
    bits: bytes


DONE = Method("dht/handover/done", Nothing, HandedOver)


class Handover:
    """Copies metadata, such as tags, to its new nodes when storage nodes are added or removed.

    Every node runs one instance, which moves the partitions that this node is responsible for.
    """

    def __init__(self, context: StorageContext, proposer: Proposer) -> None:
        self._context = context
        self._proposer = proposer
        self._since = -1
        self._done: dict[int, None] = {}
        self._began_at = 0.0
        self._partitions_left = 0
        self._members_when_done: tuple[list[NodeId], list[NodeId]] | None = None
        """The live and the usable nodes when this node finished. A change may bring more work."""
        self._layout_changed = asyncio.Event()
        context.layouts.subscribe(lambda _: self._layout_changed.set())
        context.epochs.serve(DONE, self._serve_done)

    async def run(self) -> None:
        """Move this node's share of the partitions after every layout change, until cancelled."""
        while True:
            self._layout_changed.clear()
            is_in_progress = await self._move_own_partitions()
            retry_s = self._context.config.retry_s
            await set_within(self._layout_changed, retry_s if is_in_progress else None)

    async def is_finished(self) -> bool:
        """Return True if every metadata partition has moved to its new nodes.

        All live nodes are asked for their progress.
        """
        layout = self._context.layouts.layout
        if not layout.previous:
            return True
        timeout_s = self._context.config.call_timeout_s
        responses = await ask_all(
            self._context.members.alive(),
            lambda node: self._context.epochs.call(node, DONE, NOTHING, timeout_s=timeout_s),
        )
        done_bits = 0
        for response in responses.values():
            if isinstance(response, HandedOver) and response.since == layout.since:
                done_bits |= int.from_bytes(response.bits, "big")
        moving = self._context.layouts.moving_partitions()
        return all(done_bits >> partition & 1 for partition in moving)

    def estimate_remaining_s(self) -> float:
        """Estimate the seconds until this node has moved its partitions. Returns -1 if unknown."""
        if not self._context.layouts.layout.previous:
            return 0.0
        if not self._done:
            return -1.0
        elapsed_s = asyncio.get_running_loop().time() - self._began_at
        return elapsed_s * self._partitions_left / len(self._done)

    def find_blocking_nodes(self) -> tuple[NodeId, ...]:
        """Return the dead nodes that block the move of metadata to its new nodes.

        A move is blocked if a partition has no majority of live replicas.

        The metadata in such a partition can be neither used nor moved.
        """
        layouts = self._context.layouts
        alive = self._context.members.alive()
        replica_sets = dict.fromkeys(
            replica_set
            for partition in layouts.moving_partitions()
            for replica_set in layouts.quorum_sets(partition)
        )
        blocked = [nodes for nodes in replica_sets if not quorum.is_reached(alive, (nodes,))]
        dead = dict.fromkeys(node for nodes in blocked for node in nodes if node not in alive)
        return tuple(node for node in dead if node != ABSENT)

    async def _serve_done(self, _peer: NodeId, _request: Nothing) -> HandedOver:
        bits = sum(1 << partition for partition in self._done)
        return HandedOver(since=self._since, bits=bits.to_bytes(PARTITIONS // 8, "big"))

    async def _move_own_partitions(self) -> bool:
        """Make one attempt to move the metadata partitions that this node is responsible for.

        Returns True while the cluster still has partitions to move.
        """
        layouts = self._context.layouts
        if layouts.layout.since != self._since:
            self._since = layouts.layout.since
            self._done = {}
            self._members_when_done = None
            self._began_at = asyncio.get_running_loop().time()
        moving = layouts.moving_partitions()
        members = self._context.members
        current_members = members.alive(), members.usable()
        if current_members == self._members_when_done:
            return bool(moving)
        # Thousands of partitions share a few replica sets, so each set is evaluated only once.
        # If two nodes both believe that they are responsible, they only duplicate work.
        choose_mover = functools.cache(members.choose_performer)
        own = [
            partition
            for partition in moving
            if partition not in self._done
            if choose_mover(layouts.register_set(partition)) == self._context.me
        ]
        self._partitions_left = len(own)
        for start in range(0, len(own), PARTITIONS_AT_A_TIME):
            moved = await self._move_partitions(own[start : start + PARTITIONS_AT_A_TIME])
            if layouts.layout.since == self._since:
                self._done.update(dict.fromkeys(moved))
                self._partitions_left -= len(moved)
        if all(partition in self._done for partition in own):
            self._members_when_done = current_members
        return bool(moving)

    async def _move_partitions(self, partitions: Sequence[int]) -> list[int]:
        """Move all keys of `partitions` to their new nodes, and return the completed partitions."""
        layouts = self._context.layouts
        since = layouts.layout.since
        old_sets = {partition: layouts.quorum_sets(partition)[1:] for partition in partitions}
        choose_nodes = functools.cache(self._choose_nodes_to_ask)
        responses = await fetch_register_names(
            self._context.epochs,
            {partition: choose_nodes(sets) for partition, sets in old_sets.items()},
            self._context.config.call_timeout_s,
        )
        if layouts.layout.since != since:
            return []
        listings = {node: names for node, names in responses.items() if isinstance(names, list)}

        @functools.cache
        def has_quorum(sets: QuorumSets) -> bool:
            # Other nodes may have responded too, but only about other partitions.
            return quorum.is_reached(
                [node for node in choose_nodes(sets) if node in listings], sets
            )

        names_by_sets: dict[QuorumSets, list[str]] = {
            sets: [] for sets in old_sets.values() if has_quorum(sets)
        }
        for name in dict.fromkeys(name for names in listings.values() for name in names):
            sets = old_sets.get(partition_of_name(name), ())
            if sets in names_by_sets:
                names_by_sets[sets].append(name)
        is_done = {sets: await self._move_registers(names) for sets, names in names_by_sets.items()}
        return [partition for partition, sets in old_sets.items() if is_done.get(sets)]

    def _choose_nodes_to_ask(self, old_sets: QuorumSets) -> tuple[NodeId, ...]:
        """Choose which of the former replicas in `old_sets` to contact.

        If the live replicas form a quorum, only they are chosen. Otherwise, all replicas are
        chosen.

        Dead nodes are avoided because a call to one lasts until its timeout.
        """
        acceptors = quorum.list_acceptors(old_sets)
        alive = dict.fromkeys(self._context.members.alive())
        live_acceptors = tuple(node for node in acceptors if node in alive)
        return live_acceptors if quorum.is_reached(live_acceptors, old_sets) else acceptors

    async def _move_registers(self, names: Sequence[str]) -> bool:
        """Move the named keys to their new nodes. Return False as soon as one move fails."""
        for start in range(0, len(names), ROUNDS_AT_A_TIME):
            outcomes = await ask_all(names[start : start + ROUNDS_AT_A_TIME], self._move_register)
            if not all(outcome is True for outcome in outcomes.values()):
                return False
        if names:
            logger.info(f"event=handed_over registers={len(names)}")
        return True

    async def _move_register(self, name: str) -> bool:
        """Copy a replicated key to the nodes that should now store it. Return True on success."""
        try:
            # A read through the proposer writes the value back to the old and new replica sets.
            await self._proposer.submit(name, [Operation(READ)])
        except (Unavailable, StaleEpoch, BadMessage) as error:
            logger.debug(f"event=handover_failed register={name} error={error!r}")
            return False
        return True


async def fetch_register_names(
    epochs: EpochRpc, replica_sets: Mapping[int, Sequence[NodeId]], timeout_s: float
) -> dict[NodeId, list[str] | Exception]:
    """Ask nodes which replicated keys they store. Return each node's list of names, or its error.

    `replica_sets` maps each partition to the nodes to ask. A node is asked about all of its
    partitions together.
    """
    partitions_by_node = group_pairs(
        (node, partition) for partition in sorted(replica_sets) for node in replica_sets[partition]
    )
    return await ask_all(
        list(partitions_by_node),
        lambda node: _fetch_all_pages(epochs, node, tuple(partitions_by_node[node]), timeout_s),
    )


async def _fetch_all_pages(
    epochs: EpochRpc, node: NodeId, partitions: tuple[int, ...], timeout_s: float
) -> list[str]:
    names: list[str] = []
    after = b""
    while True:
        request = PartitionsRequest(partitions, after)
        page = await epochs.call(node, LIST_PARTITIONS, request, timeout_s=timeout_s)
        names += page.names
        if not page.after:
            return names
        after = page.after
