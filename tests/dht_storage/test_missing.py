"""Missing copies: the last good copy of a blob restores the replicas, even a cache."""

import asyncio
import random
from dataclasses import replace

import pytest

from peerdisco_dht import Durability
from peerdisco_dht.blobs.blob_store import ROWS, file_path
from peerdisco_dht.repair.missing import CHECK
from tests.dht_storage.conftest import CONFIG, in_cluster
from tests.dht_storage.corruption import corrupt, scrubbed
from tests.dht_storage.repairing import put_with_a_cache

pytestmark = pytest.mark.ci

UNWALKED = replace(CONFIG, repair_interval_s=36_000.0)
SIZES = (300, 100_000)


def is_in_place(blob, replicas):
    return all(node.storage._blob_store.has_good(blob) for node in replicas)


@pytest.mark.parametrize("size", SIZES)
@in_cluster(6, config=UNWALKED)
async def test_a_writers_cache_restores_replicas_that_are_all_corrupt(cluster, size):
    blob, _, replicas = await put_with_a_cache(cluster, size)
    for node in replicas:
        corrupt(node, blob)
    await scrubbed(cluster, replicas[0])
    await cluster.eventually(lambda: is_in_place(blob, replicas), 30.0)


@in_cluster(3, config=UNWALKED)
async def test_a_copy_on_a_dead_node_is_not_reported_but_restores_the_others(cluster):
    first, second, last = cluster[0], cluster[1], cluster[2]
    blob = (await first.storage.blobs.put_bytes(bytes(SIZES[1]))).id
    await cluster.eventually(lambda: is_in_place(blob, (first, second, last)))
    await cluster.crash(last.name)
    for node in (first, second):
        corrupt(node, blob)
    await first.storage.health.scrub()
    await asyncio.sleep(120)
    assert not is_in_place(blob, [first])
    assert [node.storage._repair.missing.fewest() for node in (first, second)] == [0, 0]
    cluster.start(last.name).storage.adopt(cluster.layout)
    await cluster.eventually(lambda: is_in_place(blob, (first, second)), 120.0)


@pytest.mark.quick
@in_cluster(6, config=UNWALKED)
async def test_a_corrupt_copy_is_replaced_although_its_reader_was_cancelled(cluster):
    blob, _, replicas = await put_with_a_cache(cluster, SIZES[1])
    victim, path = replicas[0], file_path(blob)
    good = bytearray(victim.disk.files[path])
    corrupt(victim, blob)
    read, reads = victim.disk.read, 0

    async def cut_short(path, offset=0, size=None):
        nonlocal reads
        reads += 1
        if reads == 2:
            raise asyncio.CancelledError
        return await read(path, offset, size)

    victim.disk.read = cut_short
    chunks = victim.storage._blob_store.chunk_list(blob)
    assert chunks
    with pytest.raises(asyncio.CancelledError):
        await victim.storage._blob_store.read_chunk(blob, chunks, 0)
    await cluster.eventually(lambda: victim.disk.files.get(path) == good)
    assert is_in_place(blob, replicas)


@pytest.mark.parametrize("what", ["key", "value"])
@pytest.mark.parametrize("size", SIZES)
@in_cluster(6)
async def test_a_corrupt_row_costs_one_copy_for_a_moment_and_not_the_node(cluster, size, what):
    blob, _, replicas = await put_with_a_cache(cluster, size)
    name, key = replicas[0].name, ROWS + blob.encode()
    await cluster.crash(name)
    rows = cluster.durable[replicas[0].id][1]
    if what == "key":
        rows[key[:-1] + b"\xff"] = rows.pop(key)
    else:
        rows[key] = b"\xff" + rows[key][1:]
    again = cluster.start(name)
    again.storage.adopt(cluster.layout)
    await again.storage.wait_started()
    replicas[0] = again
    await cluster.eventually(lambda: is_in_place(blob, replicas), 90.0)
    inventory = await cluster[0].storage.health.inventory()
    assert inventory.holdings[again.id].replicas == (1, size)


@in_cluster(6, config=UNWALKED)
async def test_a_cache_that_was_out_of_reach_is_found_when_it_is_back(cluster):
    blob, writer, replicas = await put_with_a_cache(cluster, SIZES[0])
    cluster.network.island[writer.id] = 1
    for node in replicas:
        corrupt(node, blob)
    await replicas[0].storage.health.scrub()
    await cluster.eventually(lambda: not any(node.holds(blob) for node in replicas), 60.0)
    await asyncio.sleep(10)
    cluster.network.island.clear()
    await cluster.eventually(lambda: is_in_place(blob, replicas), 60.0)


@in_cluster(6)
async def test_a_cache_restores_replicas_that_have_lost_their_disks(cluster):
    """A node that starts with an empty disk does not know what it lacks."""
    blob, _, replicas = await put_with_a_cache(cluster, SIZES[0])
    names = [node.name for node in replicas]
    for node in replicas:
        await cluster.crash(node.name)
    for node in replicas:
        del cluster.durable[node.id]
        cluster.start(node.name).storage.adopt(cluster.layout)
    replicas = [cluster.nodes[name] for name in names]
    await cluster.eventually(lambda: is_in_place(blob, replicas), 2 * CONFIG.repair_interval_s)


@in_cluster(10, config=UNWALKED)
async def test_while_a_replica_has_a_copy_no_other_node_is_asked_for_one(cluster):
    blob, _, replicas = await put_with_a_cache(cluster, SIZES[0])
    corrupt(replicas[0], blob)
    cluster.network.calls.pop(CHECK.name, None)
    await scrubbed(cluster, replicas[0])
    await cluster.eventually(lambda: is_in_place(blob, replicas), 30.0)
    assert cluster.network.calls[CHECK.name] <= len(replicas), "the others, and the sender"


@in_cluster(5, config=UNWALKED)
async def test_many_missing_copies_share_requests_which_end_when_no_node_has_one(cluster):
    draws, node = random.Random(2), cluster[0]
    put = node.storage.blobs.put_bytes
    blobs = [(await put(draws.randbytes(50), durability=Durability.ALL)).id for _ in range(100)]
    for blob in blobs:
        for each in cluster.nodes.values():
            corrupt(each, blob)
    cluster.network.calls.pop(CHECK.name, None)
    await scrubbed(cluster, node)
    await cluster.eventually(lambda: not any(map(cluster.replicas, blobs)), 60.0)
    await asyncio.sleep(10)
    asked = cluster.network.calls[CHECK.name]
    assert asked < len(blobs), "some for each node, not for each blob"
    await asyncio.sleep(1000)
    assert cluster.network.calls[CHECK.name] == asked


@pytest.mark.quick
@in_cluster(3, config=UNWALKED)
async def test_lost_copy_is_reported_as_scarce_until_it_is_replaced(cluster):
    """Regression: the last holder went on reporting three copies until its next scan."""
    blob = (await cluster[0].storage.blobs.put_bytes(b"x" * 300, durability=Durability.ALL)).id
    first, second, last = (
        cluster.by_id(node) for node in cluster[0].storage.blobs.replica_set(blob)
    )
    assert fewest(first) == 0
    cluster.network.island[last.id] = 1
    for node in (first, second):
        node.known_dead = []  # The last holder is silent, but not known to be down.
        corrupt(node, blob)
        node.storage.health.news.clear()
    await first.storage.health.scrub()
    await cluster.eventually(lambda: fewest(first) == fewest(second) == 1, 60.0)
    await first.storage.health.news.wait()
    cluster.network.island.clear()
    await cluster.eventually(lambda: is_in_place(blob, [first, second]), 60.0)
    assert fewest(first) == fewest(second) == 0


@in_cluster(4, config=UNWALKED)
async def test_lost_copy_is_not_reported_once_its_blob_is_deleted(cluster):
    """A node that does not respond might have the last copy, but nobody needs that copy."""
    blobs = cluster[0].storage.blobs
    blob = (await blobs.put_bytes(b"x" * 300, owner="job", durability=Durability.ALL)).id
    *reached, silent = (cluster.by_id(node) for node in blobs.replica_set(blob))
    cluster.network.island[silent.id] = 1
    for node in cluster.nodes.values():
        node.storage._blob_store.suspect(blob)
    await cluster.eventually(lambda: fewest(reached[0]) == 1, 60.0)
    for node in reached:
        await node.storage._blob_store.release(blob, "job")
    await asyncio.sleep(60)
    assert fewest(reached[0]) == 0
    assert not reached[0].storage.health.condition().repair.is_counting


@in_cluster(3, config=UNWALKED)
async def test_one_lost_copy_of_three_is_no_danger(cluster):
    blob = (await cluster[0].storage.blobs.put_bytes(b"x" * 300, durability=Durability.ALL)).id
    node = cluster[0]
    corrupt(node, blob)
    node.storage.health.news.clear()
    await node.storage.health.scrub()
    await node.storage.health.news.wait()
    assert fewest(node) == 0


def fewest(node):
    return node.storage.health.condition().repair.fewest
