"""Tests that all remaining nodes help to rebuild the blobs of a permanently lost machine.

Real daemons store blobs, then their bandwidth is limited and one machine dies. Each node's repair
traffic is counted from the layout that drops the machine until the last blob has all its replicas.
Ideally all remaining links are saturated throughout.
"""

from collections.abc import Callable, Mapping, Sequence

from peerdisco.node.assembly import Node
from peerdisco_dht import Durability
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.blobs.messages import Offer
from peerdisco_sim.checkers.taps import before
from peerdisco_sim.network.network import Conditions
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.stored import has_intact

BLOBS_PER_NODE, BLOB_BYTES = 100, 66_000
"""Enough blobs to spread evenly by chance, each just too large to be stored in the index."""
LINK_BYTES_PER_S = 200_000.0
SHARE_OF_LINKS_MIN = 0.5
"""The minimum fraction of the total bandwidth that the rebuild must use.

60 to 65 % is typical: ramping up and down takes a second or two of this short rebuild, and calls
queue behind bulk data, because links have no fair queueing.
"""
SHARE_OF_MEAN_MIN, SHARE_OF_MEAN_MAX = 0.3, 2.5
"""The bounds of what one node sends or receives, relative to the mean."""
START_S_MAX = 60.0
DROP_S_MAX = 60.0
REBUILD_S_MAX = 600.0
STEP_S = 0.25


def run(arena: Arena) -> int:
    """Fill a cluster, lose its last node, and wait until its blobs are rebuilt."""
    count = arena.schedule.nodes
    world = arena.world
    cluster = arena.cluster
    traffic = _count_repair(arena)
    for number in range(1, count + 1):
        arena.add_node(f"n{number}")
    _wait_until(
        arena,
        lambda: _layout_sizes(arena) == [count] * count,
        START_S_MAX,
        "no layout of all nodes",
    )
    fills = [cluster.node(name).spawn(_fill(arena, name)) for name in cluster.names]
    blobs = [blob for fill in fills for blob in world.run_until_done(fill, REBUILD_S_MAX)]
    complete = _replicated(arena, blobs)
    _wait_until(arena, complete, REBUILD_S_MAX, "replicas missing")

    cluster.degrade(Conditions(bytes_per_s=LINK_BYTES_PER_S))
    cluster.cut_power(f"n{count}")
    for counted in traffic.values():
        counted.update(dict.fromkeys(cluster.running, 0))
    _wait_until(
        arena,
        lambda: count - 1 in _layout_sizes(arena),
        DROP_S_MAX,
        "the dead node was not dropped",
    )
    began = world.now
    _wait_until(arena, complete, REBUILD_S_MAX, "not rebuilt")

    for what, counted in traffic.items():
        mean = sum(counted.values()) / len(counted)
        least = SHARE_OF_MEAN_MIN * mean
        most = SHARE_OF_MEAN_MAX * mean
        if not all(least < number < most for number in counted.values()):
            world.fail("uneven rebuild", f"{what}: {counted}")
    capacity = (world.now - began) * LINK_BYTES_PER_S * len(cluster.running)
    if (share := sum(traffic["sent"].values()) / capacity) < SHARE_OF_LINKS_MIN:
        world.fail("slow rebuild", f"{share:.2f} of what the links can carry")
    return len(blobs)


def _count_repair(arena: Arena) -> Mapping[str, dict[str, int]]:
    """Return counters of the repair bytes that each node sends and receives.

    Only nodes that the caller adds to the counters are counted, and each copy is counted once.
    """
    sent: dict[str, int] = {}
    received: dict[str, int] = {}
    pushed: dict[tuple[str, str], None] = {}

    def observe(name: str, node: Node) -> None:
        def pushes(peer: str, offer: Offer, *_: object, **__: object) -> None:
            if name in sent and offer.background and (peer, offer.id) not in pushed:
                pushed[peer, offer.id] = None
                sent[name] += offer.size
                received[arena.name_of(peer)] += offer.size

        for way in ("_request_pull", "_push"):
            before(node.storage._repair._sender, way, pushes)

    arena.observe(observe)
    return {"sent": sent, "received": received}


def _replicated(arena: Arena, blobs: Sequence[str]) -> Callable[[], bool]:
    """Return a function that checks whether `blobs` are on the disks of all their replicas."""
    seen: dict[tuple[str, str], None] = {}

    def has(name: str, blob: str) -> bool:
        if (name, blob) not in seen and has_intact(arena.cluster.node(name), blob):
            seen[name, blob] = None
        return (name, blob) in seen

    def complete() -> bool:
        newest = max(_nodes(arena), key=lambda node: node.storage.layout.epoch)
        layouts = newest.storage._layouts
        return all(
            has(arena.name_of(replica), blob)
            for blob in blobs
            for replica in layouts.replica_set(partition_of_blob(blob))
        )

    return complete


async def _fill(arena: Arena, name: str) -> list[str]:
    node = arena.ready.nodes[name]
    draws = arena.world.stream(node.identity.node_id, "blobs")
    blobs = []
    for _ in range(BLOBS_PER_NODE):
        data = draws.randbytes(BLOB_BYTES)
        blobs.append((await node.storage.blobs.put_bytes(data, durability=Durability.ALL)).id)
    return blobs


def _nodes(arena: Arena) -> list[Node]:
    return list(arena.nodes(arena.cluster.names).values())


def _layout_sizes(arena: Arena) -> list[int]:
    """Return the number of storage nodes that each node knows of."""
    return [len(node.storage.layout.nodes) for node in _nodes(arena)]


def _wait_until(arena: Arena, holds: Callable[[], bool], seconds: float, failure: str) -> None:
    end = arena.world.now + seconds
    while not holds():
        assert arena.world.now <= end, f"{failure} after {seconds:.0f} s"
        arena.world.run_for(STEP_S)
