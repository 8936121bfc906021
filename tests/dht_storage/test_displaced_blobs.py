"""A read that misses a blob's replica set uses a Kademlia lookup before it asks all nodes."""

import asyncio
import random

import pytest

from peerdisco_common.codec import encode
from peerdisco_dht import NoSuchBlob
from peerdisco_dht.blobs.identity import chunk_list_of, key_of_blob
from peerdisco_dht.blobs.service import HAS
from peerdisco_dht.kademlia.locations import HOLDERS_MAX, Locations, assign_to_nearest
from peerdisco_dht.kademlia.messages import NODES_BYTES_MAX, STORE_KEYS_MAX, Store
from peerdisco_dht.keys import key_of_node, node_of_key
from peerdisco_dht.layout.layout import SetRegisterReplicas
from tests.dht_storage.conftest import Bus, in_cluster

pytestmark = pytest.mark.ci

NODES = 14
DATA = b"displaced"
BLOB = chunk_list_of(DATA).id


async def displace(cluster):
    """Upload a blob while the disks of its replicas are full. Return the nodes without a copy."""
    cluster.bus = Bus()
    nodes = [cluster.start(f"n{number}") for number in range(NODES)]
    cluster.add(*range(NODES))
    cluster.change(SetRegisterReplicas(5))  # as in every cluster of this size
    replicas = nodes[0].storage.blobs.replica_set(BLOB)
    for replica in replicas:
        cluster.by_id(replica).disk.space = full_disk(cluster.by_id(replica).disk)
    await asyncio.sleep(5)
    writer = next(node for node in nodes if node.id not in replicas)
    await writer.storage.blobs.put_bytes(DATA)
    await asyncio.sleep(5)
    assert not set(replicas) & set(cluster.replicas(BLOB))
    cluster.network.calls.clear()
    return [node for node in nodes if not node.holds(BLOB)]


def full_disk(disk):
    measure = disk.space

    async def space():
        found = await measure()
        return type(found)(free_bytes=1, total_bytes=found.total_bytes)

    return space


async def read(node, blob=BLOB):
    return await node.storage.blobs.read(blob, limit_bytes=100)


@in_cluster(0)
async def test_every_node_finds_a_displaced_blob_without_asking_all_nodes(cluster):
    for node in await displace(cluster):
        assert await read(node) == DATA
    assert HAS.name not in cluster.network.calls


@pytest.mark.quick
@in_cluster(0)
async def test_the_lookup_survives_the_loss_of_the_nearest_node_and_of_a_holder(cluster):
    readers = await displace(cluster)
    distance_to = int.from_bytes(key_of_blob(BLOB), "big").__xor__
    nearest = min(
        readers, key=lambda node: distance_to(int.from_bytes(key_of_node(node.id), "big"))
    )
    for lost in (nearest, cluster.by_id(cluster.replicas(BLOB)[0])):
        await cluster.crash(lost.name)
        del cluster.bus.handlers[lost.address_of(lost.id)]
    for node in readers:
        if node is not nearest:
            assert await read(node) == DATA
    assert HAS.name not in cluster.network.calls


@in_cluster(0)
async def test_a_wrong_announcement_neither_hides_a_blob_nor_proves_that_it_exists(cluster):
    liar, reader, *_ = await displace(cluster)
    for node in cluster.nodes.values():
        node.storage.kademlia._locations = Locations()
    absent = chunk_list_of(b"absent").id
    liar.storage.kademlia.announce([key_of_blob(BLOB), key_of_blob(absent)])
    await asyncio.sleep(0.01)
    assert await reader.storage.kademlia.find_holders(key_of_blob(BLOB)) == (liar.id,)
    assert await read(reader) == DATA
    with pytest.raises(NoSuchBlob):
        await read(reader, absent)


@in_cluster(0)
async def test_a_blob_on_its_replica_set_is_neither_announced_nor_looked_up(cluster):
    cluster.bus = Bus()
    nodes = [cluster.start(f"n{number}") for number in range(6)]
    cluster.add(*range(6))
    await asyncio.sleep(5)
    sent = cluster.bus.sent
    await nodes[0].storage.blobs.put_bytes(DATA)
    await asyncio.sleep(2 * cluster.config.repair_interval_s)
    assert [await read(node) for node in nodes] == [DATA] * 6
    assert cluster.bus.sent == sent


def test_announcements_go_to_the_nearest_nodes_and_fit_into_a_datagram():
    nodes = [node_of_key(bytes([first]) + bytes(19)) for first in (0x00, 0x10, 0x7F, 0x80, 0xF0)]
    key = b"\x81" + bytes(19)
    assert assign_to_nearest([key], nodes) == {nodes[3]: [key], nodes[4]: [key], nodes[0]: [key]}
    keys = tuple(random.Random(number).randbytes(20) for number in range(STORE_KEYS_MAX))
    assert len(encode(Store(keys))) <= NODES_BYTES_MAX


def test_only_the_most_recent_holders_are_remembered():
    locations = Locations()
    for holder in "abcadb":
        locations.add(b"key", holder)
    assert locations.get(b"key") == ("b", "d", "a")[:HOLDERS_MAX]
