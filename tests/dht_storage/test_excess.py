"""A node removes excess copies when others have read theirs."""

import asyncio
import errno
from dataclasses import replace

import pytest

from peerdisco_dht import Durability, NodeState, SetReplicas, SetState
from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_dht.blobs.identity import chunk_list_of, partition_of_blob
from peerdisco_dht.blobs.messages import Role
from tests.dht_storage.conftest import CONFIG, in_cluster
from tests.dht_storage.corruption import corrupt
from tests.dht_storage.repairing import LARGE, all_in_place, fill


async def put_everywhere(cluster):
    """A blob of which each of four nodes has a copy."""
    cluster.change(SetReplicas(4))
    info = await cluster[0].storage.blobs.put_bytes(bytes(LARGE), durability=Durability.ALL)
    return info.id


@in_cluster(5)
async def test_a_drained_node_is_empty_in_the_end_and_everything_is_elsewhere(cluster):
    blobs = await fill(cluster, 40)
    leaver = cluster[2]
    cluster.change(SetState(leaver.id, NodeState.DRAINING))
    await cluster.eventually(lambda: all_in_place(cluster, blobs), 120.0)

    def rest():
        rows = [leaver.storage._blob_store.row(blob) for blob in blobs]
        return [row.where for row in rows if row and row.role is Role.REPLICA]

    await cluster.eventually(lambda: not rest(), 120.0)


@pytest.mark.quick
@in_cluster(4)
async def test_a_drained_node_relies_on_no_corrupt_cache(cluster):
    """Regression: the drained node deleted the last intact copy (seed 961)."""
    data = bytes(LARGE)
    blob = chunk_list_of(data).id
    replicas = cluster[0].storage._layouts.replica_set(partition_of_blob(blob))
    [writer] = [node for node in cluster.nodes.values() if node.id not in replicas]
    await writer.storage.blobs.put_bytes(data, durability=Durability.ALL)
    leaver, *others = map(cluster.by_id, replicas)
    good = leaver.disk.files[file_path(blob)]
    for node in (writer, *others):
        corrupt(node, blob)
    cluster.change(SetState(leaver.id, NodeState.DRAINING))
    await cluster.eventually(lambda: writer.disk.files.get(file_path(blob)) == good)


@in_cluster(4)
async def test_a_drained_node_keeps_its_copies_until_others_have_read_theirs(cluster):
    """Regression: the other copies were corrupt, and the node deleted its own (seed 20715)."""
    blob = await put_everywhere(cluster)
    leaver, *others = cluster.nodes.values()
    good = leaver.disk.files[file_path(blob)]
    for node in others:
        assert await node.storage.blobs.local_path(blob), "what was read before does not count"
        corrupt(node, blob)
    cluster.change(SetState(leaver.id, NodeState.DRAINING))
    await cluster.eventually(
        lambda: any(node.disk.files.get(file_path(blob)) == good for node in others)
    )


@in_cluster(4)
async def test_a_former_replica_keeps_its_copy_until_others_have_read_theirs(cluster):
    """As a cache it would not count, and be deleted when its lease is over."""
    blob = await put_everywhere(cluster)
    nodes = list(cluster.nodes.values())
    cluster.change(SetReplicas(3))
    replicas = nodes[0].storage._layouts.replica_set(partition_of_blob(blob))
    [former] = [node for node in nodes if node.id not in replicas]
    others = [node for node in nodes if node is not former]
    good = former.disk.files[file_path(blob)]
    for node in others:
        corrupt(node, blob)
    await cluster.eventually(
        lambda: all(node.disk.files.get(file_path(blob)) == good for node in others)
    )
    await cluster.eventually(
        lambda: not former.storage._blob_store.has_healthy_replica(blob), 120.0
    )


def test_a_copy_that_takes_longer_to_read_than_a_call_is_read_once(world):
    readings = []

    async def story(cluster):
        blob = await put_everywhere(cluster)
        leaver, *others = cluster.nodes.values()
        for node in others:
            verification = node.storage.blobs._verifier
            read = verification._read

            async def late(blob, throttle, read=read):
                readings.append(blob)
                await asyncio.sleep(20 * CONFIG.call_timeout_s)
                good: bool = await read(blob, throttle)
                return good

            verification._read = late
        cluster.change(SetState(leaver.id, NodeState.DRAINING))
        await cluster.eventually(lambda: not leaver.holds(blob), 600.0)
        assert len(readings) <= len(others)

    world(story, 4)


@pytest.mark.quick
@in_cluster(4)
async def test_a_node_is_drained_although_a_disk_cannot_read_what_it_has(cluster):
    blob = await put_everywhere(cluster)
    leaver, *others = cluster.nodes.values()
    for node in others:
        node.disk.unreadable[file_path(blob)] = errno.EIO
    cluster.change(SetState(leaver.id, NodeState.DRAINING))
    await cluster.eventually(lambda: not leaver.holds(blob), 120.0)
    assert [node for node in others if await node.storage.blobs.local_path(blob)]


@in_cluster(4, config=replace(CONFIG, call_timeout_s=30.0))
async def test_cancelled_drain_deletes_no_copies(cluster):
    blobs = await fill(cluster, 12, LARGE)
    leaver = cluster[2]
    before = [blob for blob in blobs if leaver.storage._blob_store.has_healthy_replica(blob)]
    slow = asyncio.Event()
    for node in (cluster[0], cluster[1], cluster[3]):
        node.storage.blobs._verifier._read = _after(slow, node)
    cluster.change(SetState(leaver.id, NodeState.DRAINING))
    await asyncio.sleep(10)
    cluster.change(SetState(leaver.id, NodeState.UP))
    slow.set()
    await asyncio.sleep(0.1)  # later others would have sent them back
    assert before
    assert all(leaver.holds(blob) for blob in before)


def _after(event, node):
    """Reading that waits for the event."""
    read = node.storage.blobs._verifier._read

    async def late(blob, throttle):
        await event.wait()
        return await read(blob, throttle)

    return late


@in_cluster(5)
async def test_disk_and_index_errors_do_not_stop_the_storage(cluster):
    """The harness fails when a storage has ended."""
    blobs = await fill(cluster, 10)
    leaver = cluster[2]

    def rest():
        rows = [leaver.storage._blob_store.row(blob) for blob in blobs]
        return sum(row is not None and row.role is Role.REPLICA for row in rows)

    leaver.disk.remove_error = errno.EIO
    leaver.index.refuses = True
    before = rest()
    cluster.change(SetState(leaver.id, NodeState.DRAINING))
    await cluster.eventually(lambda: all_in_place(cluster, blobs), 120.0)
    await asyncio.sleep(10)
    assert rest() == before > 0
    leaver.index.refuses = False
    await cluster.eventually(lambda: not rest(), 120.0)


@pytest.mark.parametrize("seed", range(4))
def test_drained_node_drops_copies_that_others_sent_without_a_rescan(world, seed):
    async def story(cluster):
        blobs = await fill(cluster, 6)
        leaver = cluster[3]
        cluster.change(SetState(leaver.id, NodeState.DRAINING))
        blob_store = leaver.storage._blob_store
        await cluster.eventually(
            lambda: (
                not any(
                    row.role is Role.REPLICA
                    for blob in blobs
                    if (row := blob_store.row(blob)) is not None
                )
            ),
            30.0,
        )

    world(story, 4, seed=seed, config=replace(CONFIG, repair_interval_s=3600.0))
