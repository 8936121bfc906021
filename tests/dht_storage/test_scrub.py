"""Scrub: corruption is found before a client reads the copy, and never made worse."""

import asyncio
import errno
import random
from dataclasses import replace

import pytest

from peerdisco_dht import Durability
from peerdisco_dht.blobs.blob_store import SET_ASIDE, file_path
from peerdisco_dht.repair.scrub import ROW
from tests.dht_storage.conftest import CONFIG, in_cluster
from tests.dht_storage.corruption import corrupt, scrubbed, state_of

pytestmark = pytest.mark.ci

MIB = 1 << 20
SIZES = (10, 100_000, 2 * MIB + 5)


async def fill(cluster, sizes=SIZES):
    draws = random.Random(3)
    blobs = cluster[0].storage.blobs
    return [
        (await blobs.put_bytes(draws.randbytes(size), durability=Durability.ALL)).id
        for size in sizes
    ]


@pytest.mark.parametrize("size", SIZES)
@in_cluster(3)
async def test_a_corrupt_copy_is_found_set_aside_and_replaced(cluster, size):
    blobs = await fill(cluster)
    blob, victim = blobs[SIZES.index(size)], cluster[1]
    corrupt(victim, blob)
    state = await scrubbed(cluster, victim)
    assert state.last
    assert (state.last.blobs, state.last.corrupt) == (len(SIZES) - 1, 1)
    assert f"{SET_ASIDE}/{blob}" in victim.disk.files
    await cluster.eventually(lambda: victim.holds(blob))
    state = await scrubbed(cluster, victim)
    assert state.last
    assert (state.last.blobs, state.last.corrupt, state.aside) == (len(SIZES), 0, 0)
    assert f"{SET_ASIDE}/{blob}" not in victim.disk.files


@in_cluster(1)
async def test_the_last_copy_is_kept_although_it_is_corrupt(cluster):
    (blob,) = await fill(cluster, (100_000,))
    corrupt(cluster[0], blob)
    remains = bytes(cluster[0].disk.files[file_path(blob)])
    for _ in range(3):
        state = await scrubbed(cluster, cluster[0])
        assert state.aside == 1
    assert bytes(cluster[0].disk.files[f"{SET_ASIDE}/{blob}"]) == remains


@in_cluster(1)
async def test_a_corrupt_copy_is_kept_while_its_replacement_cannot_be_read(cluster):
    node = cluster[0]
    (blob,) = await fill(cluster, (100_000,))
    data = bytes(node.disk.files[file_path(blob)])
    corrupt(node, blob)
    await scrubbed(cluster, node)
    await node.storage.blobs.put_bytes(data)
    node.disk.unreadable[file_path(blob)] = errno.EIO
    state = await scrubbed(cluster, node)
    assert state.aside == 1
    assert f"{SET_ASIDE}/{blob}" in node.disk.files


@in_cluster(3)
async def test_a_copy_that_cannot_be_read_is_brought_again_and_stays_until_then(cluster):
    (blob,) = await fill(cluster, (100_000,))
    victim = cluster[2]
    path = file_path(blob)
    pushes = len(cluster.network.pushes)
    victim.disk.unreadable[path] = errno.EIO
    state = await scrubbed(cluster, victim)
    assert state.last
    assert (state.last.unreadable, state.last.corrupt) == (1, 0)
    assert path in victim.disk.files
    await cluster.eventually(lambda: len(cluster.network.pushes) > pushes)
    await cluster.eventually(lambda: victim.storage._blob_store.has_good(blob))
    assert path not in victim.disk.unreadable, "the file was written anew"
    state = await scrubbed(cluster, victim)
    assert state.last
    assert (state.last.blobs, state.last.unreadable) == (1, 0)


@in_cluster(1, config=replace(CONFIG, scrub_bytes_per_s=MIB))
async def test_a_new_copy_is_not_set_aside_for_one_that_was_deleted_while_it_was_read(cluster):
    """A job is purged and run again while the scrub reads one of its long results."""
    node = cluster[0]
    data = random.Random(1).randbytes(9 * MIB)
    blob = (await node.storage.blobs.put_bytes(data, owner="first")).id
    await node.storage.health.scrub()
    await cluster.eventually(lambda: state_of(node).running is not None)
    await asyncio.sleep(2.5)
    await node.storage.blobs.delete(blob, owner="first")
    await asyncio.sleep(2)
    await node.storage.blobs.put_bytes(data, owner="second")
    await cluster.eventually(lambda: state_of(node).last is not None)
    assert await node.storage.blobs.read(blob, limit_bytes=len(data)) == data
    assert not await node.disk.list(SET_ASIDE)


@in_cluster(1, config=replace(CONFIG, scrub_bytes_per_s=100000))
async def test_a_scrub_keeps_its_rate_limit_and_resumes_after_a_restart(cluster):
    loop = asyncio.get_running_loop()
    count, size = 50, 100_000
    await fill(cluster, (size,) * count)
    node = cluster[0]
    began = loop.time()
    await node.storage.health.scrub()
    await asyncio.sleep(25)
    await cluster.crash("n0")
    row = node.index.rows[ROW]
    assert row, "the place is saved now and then"
    node = cluster.start("n0")
    node.storage.adopt(cluster.layout)
    await cluster.eventually(lambda: state_of(node).last is not None, 100)
    last = state_of(node).last
    assert last
    assert last.blobs == count
    assert count - 2 <= loop.time() - began <= count + 15, "hardly anything was read twice"


@in_cluster(0, config=replace(CONFIG, scrub_period_s=1000.0))
async def test_a_pass_begins_when_the_period_is_over_and_after_a_calendar_was_set_back(cluster):
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    node = cluster.start("n0")
    cluster.add(0)
    await asyncio.sleep(900)
    assert state_of(node).last is None
    await asyncio.sleep(200)
    first = state_of(node).last
    assert first
    cluster.wall_time = lambda: 1.4e9 + loop.time()
    await asyncio.sleep(120)
    second = state_of(node).last
    assert second
    assert second.began < first.began
    await asyncio.sleep(500)
    assert state_of(node).last == second


@pytest.mark.parametrize("is_replica", [True, False])
@in_cluster(4)
async def test_a_damaged_copy_is_reported_only_until_it_is_replaced(cluster, is_replica):
    data = b"x" * 100_000
    blob = (await cluster[0].storage.blobs.put_bytes(data, durability=Durability.ALL)).id
    replicas = cluster[0].storage.blobs.replica_set(blob)
    victim = next(node for node in cluster.nodes.values() if (node.id in replicas) is is_replica)
    await victim.storage.blobs.put_bytes(data, durability=Durability.ALL)
    corrupt(victim, blob)
    cluster.network.island[victim.id] = 1
    assert await victim.storage._blob_store.set_aside(blob, 0)
    await cluster.eventually(lambda: state_of(victim).aside == 1)
    cluster.network.island.clear()
    await cluster.eventually(lambda: state_of(victim).aside == 0, 120)
    assert victim.holds(blob) is is_replica
