"""What a change of the layout moves: known before, and moved before anything is deleted."""

import random

import pytest

from peerdisco_dht import Durability, NodeState, RemoveNodes, SetReplicas, SetState
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.layout.movement import between
from tests.dht_storage.conftest import in_cluster

pytestmark = pytest.mark.ci


def test_a_movement_counts_what_new_replicas_receive():
    before = [("a", "b")] * PARTITIONS
    after = [("a", "b"), ("a", "c"), ("c", "b"), *[("a", "b")] * (PARTITIONS - 3)]
    moved = between(tuple(before), tuple(after), {1: (2, 10), 2: (1, 5), 3: (9, 99)})
    assert (moved.partitions, moved.blobs_moved, moved.bytes_moved) == (2, 3, 15)
    c = moved.shares[2]
    assert (c.node, c.partitions_before, c.partitions_after, c.bytes_in) == ("c", 0, 2, 15)
    assert moved.replicas == 2 * PARTITIONS


@in_cluster(5)
async def test_a_dry_run_tells_exactly_what_a_drain_then_moves(cluster):
    data = [random.Random(n).randbytes(1000 + 70_000 * (n % 2)) for n in range(60)]
    blobs = [(await cluster[0].storage.blobs.put_bytes(each)).id for each in data]
    await cluster.eventually(lambda: all(len(cluster.replicas(b)) >= 3 for b in blobs))
    leaving = cluster[3].id
    command = SetState(leaving, NodeState.DRAINING)
    plan = await cluster[1].storage.movement(command)
    mine = [b for b in blobs if leaving in cluster[0].storage.blobs.replica_set(b)]
    sizes = {b: len(each) for b, each in zip(blobs, data, strict=True)}
    assert plan.bytes_moved == sum(sizes[b] for b in mine) > 0
    assert plan.blobs_moved == len(mine)
    assert next(s for s in plan.shares if s.node == leaving).partitions_after == 0
    assert cluster.layout.node(leaving).state is NodeState.UP

    before = {b: cluster.replicas(b) for b in blobs}
    cluster.change(command)
    await cluster.hand_over()

    def drained():
        for blob in blobs:
            holders = cluster.replicas(blob)
            kept = [n for n in before[blob] if n in holders]
            assert len(kept) >= 2, "copies are dropped only when the new ones are there"
        return not any(leaving in cluster.replicas(b) for b in mine)

    await cluster.eventually(drained, 300)
    inventory = await cluster[0].storage.health.inventory()
    assert inventory.holdings[leaving].replicas == inventory.holdings[leaving].leaving == (0, 0)
    assert inventory.silent == ()
    for blob in blobs:
        assert set(cluster[0].storage.blobs.replica_set(blob)) <= set(cluster.replicas(blob))


@in_cluster(3)
async def test_a_node_that_has_not_heard_of_its_drain_is_not_taken_for_empty(cluster):
    await cluster[0].storage.blobs.put_bytes(b"data", durability=Durability.ALL)
    leaver = cluster[2]
    adopt = leaver.storage.adopt
    leaver.storage.adopt = lambda layout: False
    cluster.change(SetState(leaver.id, NodeState.DRAINING))
    inventory = await cluster[0].storage.health.inventory()
    assert leaver.id in inventory.silent
    assert leaver.id not in inventory.holdings
    adopt(cluster.layout)
    inventory = await cluster[0].storage.health.inventory()
    assert inventory.holdings[leaver.id].leaving == (1, 4)


@in_cluster(4)
async def test_an_impossible_change_says_why(cluster):
    plan = await cluster[0].storage.movement(SetState("nobody", NodeState.GONE))
    assert "node nobody is not in the layout" in plan.refused
    everybody = RemoveNodes(tuple(node.id for node in cluster.layout.nodes))
    assert "at least one node" in (await cluster[0].storage.movement(everybody)).refused
    more = await cluster[0].storage.movement(SetReplicas(5))
    assert more.partitions == PARTITIONS
