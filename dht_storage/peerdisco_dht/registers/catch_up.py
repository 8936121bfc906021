"""`CatchUp`: brings a replica's registers up to date after its node was down or faulty.

Quorums do not need this, because each of them includes a node that has the newest value. But if a
cluster loses its majority for good, the survivor's copies are all that is left. Without a repair,
the survivor would still lack every tag that was last written during one of its reboots.
"""

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence
from itertools import batched

from peerdisco_common.background import loop_time
from peerdisco_common.backoff import Backoff
from peerdisco_common.codec import BadMessage
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.keys import PARTITIONS, partition_of_name
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.acceptors import fetch_rows
from peerdisco_dht.registers.handover import PARTITIONS_AT_A_TIME, fetch_register_names
from peerdisco_dht.registers.messages import AcceptorResponse, Operation
from peerdisco_dht.registers.proposer import Proposer
from peerdisco_dht.registers.value import READ

logger = logging.getLogger(__name__)

POLL_S = 2.0
RETRY_S_MAX = 60.0
FULL_PASS_S = 6 * 3600.0
"""All registers are compared this often, because a short outage may go unnoticed."""
REGISTERS_AT_A_TIME = 32
PAUSE_S = 0.02
"""The pause after each batch of registers, which leaves most of the time to clients."""


class CatchUp:
    """Compares this node's registers with the other replicas, and rewrites those that differ."""

    def __init__(self, context: StorageContext, proposer: Proposer) -> None:
        self._context = context
        self._proposer = proposer

    async def run(self) -> None:
        """Compare registers after this node's start or another node's return, until cancelled."""
        backoff = Backoff(POLL_S, RETRY_S_MAX)
        full_pass_at = loop_time()
        due: set[int] = set()
        was_down: set[NodeId] = set()
        has_warned = False
        while True:
            await asyncio.sleep(backoff.next())
            down = {*self._context.layouts.list_down_nodes(self._context.members.usable())}
            if loop_time() >= full_pass_at:
                full_pass_at = loop_time() + FULL_PASS_S
                due = {*range(PARTITIONS)}
            elif returned := was_down - down:
                due.update(self._list_own_share(returned, was_down | down))
            was_down = down
            try:
                while batch := sorted(due)[:PARTITIONS_AT_A_TIME]:
                    await self._repair_partitions(batch, down)
                    due.difference_update(batch)
                backoff.reset()
                has_warned = False
            except (OSError, BadMessage, StaleEpoch, Unavailable) as error:
                # A recovery relies on this repair, so a lasting failure must be visible.
                is_lasting = backoff.pause_s >= RETRY_S_MAX
                level = logging.WARNING if is_lasting and not has_warned else logging.DEBUG
                logger.log(level, f"event=catch_up_delayed {error=}")
                has_warned = is_lasting

    def _list_own_share(self, returned: set[NodeId], absent: set[NodeId]) -> list[int]:
        """List the returned nodes' partitions in which this node is the first that has stayed."""
        replica_sets = map(self._context.layouts.register_set, range(PARTITIONS))
        return [
            partition
            for partition, nodes in enumerate(replica_sets)
            if not returned.isdisjoint(nodes)
            if self._context.me == next((node for node in nodes if node not in absent), None)
        ]

    async def _repair_partitions(self, partitions: Sequence[int], down: Collection[NodeId]) -> None:
        context = self._context
        replicas = {
            partition: [node for node in nodes if node not in down]
            for partition in partitions
            if context.me in (nodes := context.layouts.register_set(partition)) and len(nodes) > 1
        }
        timeout_s = context.config.call_timeout_s
        found: set[str] = set()
        for listing in (await fetch_register_names(context.epochs, replicas, timeout_s)).values():
            if isinstance(listing, Exception):
                raise listing
            found.update(listing)
        for batch in batched(sorted(found), REGISTERS_AT_A_TIME, strict=False):
            await self._repair({name: replicas.get(partition_of_name(name), []) for name in batch})
            await asyncio.sleep(PAUSE_S)

    async def _repair(self, replicas: Mapping[str, Sequence[NodeId]]) -> None:
        """Rewrite each of these registers if one of its replicas lacks the committed value."""
        context = self._context
        rows: dict[str, dict[NodeId, AcceptorResponse]] = {name: {} for name in replicas}

        async def peek(node: NodeId) -> None:
            names = [name for name, nodes in replicas.items() if node in nodes]
            timeout_s = context.config.call_timeout_s
            for name, row in (await fetch_rows(context.epochs, node, names, timeout_s)).items():
                rows[name][node] = row

        asked = sorted({node for nodes in replicas.values() for node in nodes})
        for outcome in (await ask_all(asked, peek)).values():
            if isinstance(outcome, Exception):
                raise outcome
        for name, copies in rows.items():
            # A failed write that only a minority has accepted must not be completed here.
            sets = context.layouts.quorum_sets(partition_of_name(name))
            chosen = quorum.find_chosen(copies, sets)
            if chosen and any(copy.accepted < chosen.accepted for copy in copies.values()):
                await self._proposer.submit(name, [Operation(READ)])
