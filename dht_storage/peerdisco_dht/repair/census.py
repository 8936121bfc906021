"""Counts the copies of some blobs for display. It repairs nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from peerdisco_common.background import each
from peerdisco_common.codec import BadMessage
from peerdisco_dht.blobs.messages import BATCH_MAX, CheckRequest
from peerdisco_dht.blobs.replica_sets import ReplicaSets, replicas_of
from peerdisco_dht.calls import complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.missing import CHECK

RESPONSE_TIMEOUT_S = 2.0


@dataclass(frozen=True, slots=True)
class Copies:
    """How many copies some blobs have, and should have.

    Attributes:
        found: For each blob, its copies on nodes that have responded. Caches do not count.
        silent: How many nodes seem alive, and did not respond.
    """

    wanted: int
    found: Sequence[int]
    silent: int


async def count_copies(
    context: StorageContext, blobs: Sequence[str], attributes: Mapping[str, str], enough: int = 0
) -> Copies:
    """Count the copies of at most BATCH_MAX different blobs of a tag with these attributes.

    Further copies of a blob that has `enough`, by default all that it should, may be missed.
    """
    assert len(blobs) <= BATCH_MAX
    sets, replicas = ReplicaSets(context.layouts), replicas_of(attributes)
    wanted, alive = sets.count(replicas), set(context.members.alive())
    homes = {blob: sets.nodes(blob, replicas) for blob in blobs}
    found = dict.fromkeys(blobs, 0)
    silent: set[NodeId] = set()

    async def ask(task: tuple[NodeId, tuple[str, ...]]) -> None:
        node, some = task
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                response = await context.call(node, CHECK, CheckRequest(some, report_only=True))
            for blob, has in zip(some, complete(node, response.held, some), strict=True):
                found[blob] += has
        except (OSError, StaleEpoch, BadMessage):
            silent.add(node)

    # Non-replicas are asked only for scarce blobs: they may stand in, or have yet to send a copy.
    for is_home in (True, False):
        lacking = [blob for blob in blobs if found[blob] < (enough or wanted)]
        tasks = [
            (node.id, some)
            for node in context.layouts.layout.nodes
            if node.id in alive and node.id not in silent
            if (some := tuple(blob for blob in lacking if (node.id in homes[blob]) is is_home))
        ]
        await each(tasks, ask)
    return Copies(wanted, tuple(found.values()), len(silent))
