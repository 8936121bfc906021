"""Large blobs go by movers, and arrive all the same wherever a mover stops."""

import asyncio
import random
from dataclasses import replace

import pytest

from peerdisco_dht import Durability
from peerdisco_dht.blobs.blob_store import SET_ASIDE, SPOOL, file_path
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.service import PULL, PUSH
from peerdisco_dht.pacing import Throttle, Traffic
from peerdisco_sim.world.movers import READ, MoverFaults
from tests.dht_storage.conftest import CONFIG, in_cluster

MIB = 1 << 20
DATA = random.Random(0).randbytes(4 * MIB + 17)
BLOB = chunk_list_of(DATA).id


async def put(cluster):
    """Store the blob on all its replicas; returns a node that has no copy, if there is one."""
    await cluster[0].storage.blobs.put_bytes(DATA, durability=Durability.ALL)
    return next((one for one in cluster.nodes.values() if not copy_on(one)), None)


def copy_on(node, blob=BLOB):
    return node.disk.synced.get(file_path(blob))


async def fetch(node, blob=BLOB):
    """The part of a blob that a mover brings, and the rest."""
    async with node.storage.blobs.open(blob) as reader:
        file = await node.disk.create("fetched")
        moved = sum([size async for size in reader.move(0, reader.size, file)])
        rest = b"".join([piece async for piece in reader.pieces(moved, None)])
    return await node.disk.read("fetched"), rest


@in_cluster(5)
async def test_large_blobs_are_transferred_by_movers(cluster):
    assert await fetch(await put(cluster)) == (DATA, b"")
    assert PUSH not in cluster.network.calls


@in_cluster(5)
async def test_movers_may_die_or_hang_anywhere(cluster):
    draws, halfway = random.Random(1), 0
    for node in cluster.nodes.values():
        node.rpc.movers.faults = MoverFaults(draws.random, crash=0.1, hang=0.05)
    for number in range(5):
        data = DATA[number:]
        await (await cluster[0].disk.create("result")).write([data])
        blob = (await cluster[0].storage.blobs.adopt("result", len(data))).id
        assert chunk_list_of(data).id == blob
        await asyncio.sleep(1)
        for node in cluster.nodes.values():
            assert node.id not in node.storage.blobs.replica_set(blob) or data == copy_on(
                node, blob
            )
            assert not await node.disk.list(SPOOL)
            moved, rest = await fetch(node, blob)
            assert data == moved + rest
            halfway += bool(moved and rest)
    assert halfway


@pytest.mark.ci
@in_cluster(5)
async def test_a_corrupt_source_is_set_aside_and_the_rest_comes_from_another(cluster):
    reader = await put(cluster)
    first = cluster.network.up[reader.storage.blobs.replica_set(BLOB)[0]]
    first.disk.files[file_path(BLOB)][2 * MIB + 1] ^= 1
    assert await fetch(reader) == (DATA[: 2 * MIB], DATA[2 * MIB :])
    assert await first.disk.list(SET_ASIDE) == [BLOB]


@pytest.mark.ci
@pytest.mark.parametrize("size", [2 * MIB, 2 * MIB + 17])
def test_blob_file_with_extra_bytes_is_not_given_to_a_task(world, size):
    async def scenario(cluster):
        blob = (await cluster[0].storage.blobs.put_bytes(DATA[:size])).id
        cluster[0].disk.files[file_path(blob)] += b"one more line\n"
        assert await cluster[0].storage.blobs.local_path(blob) is None

    world(scenario, nodes=1)


@in_cluster(3)
async def test_bytes_that_change_on_the_way_never_become_a_replica(cluster):
    cluster.network.tamper = lambda _, method, piece: piece[::-1] if method == READ else piece
    await put(cluster)
    assert all(copy_on(node) == DATA for node in cluster.nodes.values())


@pytest.mark.ci
@in_cluster(5)
async def test_a_mover_brings_only_whole_chunks_of_a_range(cluster):
    async with (await put(cluster)).storage.blobs.open(BLOB) as reader:
        for offset, size, moved in ((1, 3 * MIB, 0), (MIB, MIB + 9, MIB), (4 * MIB, MIB, 17)):
            assert moved == sum([one async for one in reader.move(offset, size, None)])


@pytest.mark.parametrize(("sender", "receiver"), [(4 * MIB, 1 << 30), (1 << 30, 4 * MIB)])
def test_a_pull_for_repair_keeps_the_rate_of_either_side(world, sender, receiver):
    async def scenario(cluster):
        other, storage = await put(cluster), cluster[0].storage
        cluster.network.calls.clear()
        pins, began = storage._blob_store.row(BLOB).pins, asyncio.get_running_loop().time()
        throttle = Throttle(Traffic(), sender, sender)
        await storage._repair._sender.send(other.id, BLOB, pins, throttle=throttle)
        assert asyncio.get_running_loop().time() - began == pytest.approx(1.0, abs=0.1)
        assert copy_on(other) == DATA
        assert (PULL in cluster.network.calls, PUSH in cluster.network.calls) == (True, False)

    config = replace(CONFIG, repair_bytes_per_s=receiver, repair_busy_bytes_per_s=receiver)
    world(scenario, nodes=5, config=config)
