"""Counts the copies of blobs on all nodes, without repairing anything."""

import asyncio
from collections.abc import Mapping, Sequence

import msgspec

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


class Copies(msgspec.Struct, frozen=True):
    """How many copies of some blobs exist, and how many there should be.

    Attributes:
        wanted: The number of copies that each blob should have.
        found: The number of replicas that were found for each blob, in order, excluding caches.
        silent: The number of nodes that appear to be alive, but did not respond.
    """

    wanted: int
    found: Sequence[int]
    silent: int


async def count_copies(
    context: StorageContext,
    blobs: Sequence[str],
    attributes: Mapping[str, str],
    enough: int = 0,
    *,
    checks_files: bool = False,
    nodes: Sequence[NodeId] = (),
) -> Copies:
    """Ask the live nodes how many copies they have of up to BATCH_MAX distinct blobs.

    `attributes` are those of the blobs' tag, and set the wanted number of copies. Nodes outside a
    blob's replica set are searched only if it has fewer than `enough` copies, which
    defaults to the wanted number. With `checks_files`, the nodes do not just trust their indexes.
    If `nodes` are given, only their copies count.
    """
    assert len(blobs) <= BATCH_MAX
    sets = ReplicaSets(context.layouts)
    replicas = replicas_of(attributes)
    wanted = sets.count(replicas)
    alive = set(nodes or context.members.alive())
    assigned_nodes = {blob: sets.nodes(blob, replicas) for blob in blobs}
    found = dict.fromkeys(blobs, 0)
    silent: set[NodeId] = set()

    async def ask(task: tuple[NodeId, tuple[str, ...]]) -> None:
        node, some = task
        request = CheckRequest(some, report_only=True, checks_files=checks_files)
        try:
            async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                response = await context.call(node, CHECK, request)
            for blob, has in zip(some, complete(node, response.held, some), strict=True):
                found[blob] += has
        except OSError, StaleEpoch, BadMessage:
            silent.add(node)

    # Non-replicas are asked only for scarce blobs: they may stand in, or have yet to send a copy.
    for is_assigned in (True, False):
        lacking = [blob for blob in blobs if found[blob] < (enough or wanted)]
        tasks = [
            (node.id, some)
            for node in context.layouts.layout.nodes
            if node.id in alive and node.id not in silent
            if (
                some := tuple(
                    blob for blob in lacking if (node.id in assigned_nodes[blob]) is is_assigned
                )
            )
        ]
        await each(tasks, ask)
    return Copies(wanted, tuple(found.values()), len(silent))
