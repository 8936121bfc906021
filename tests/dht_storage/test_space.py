"""A disk that fills up: copies go elsewhere, come back, and nothing is ever half there."""

import asyncio
import errno
import random
from dataclasses import replace

import pytest

from peerdisco_dht import (
    Durability,
    NodeState,
    RemoveNodes,
    SetState,
    SpaceState,
    StorageFull,
    Unavailable,
)
from peerdisco_dht.blobs.acknowledgement import rank
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.messages import Role
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.blobs.service import HOLD
from peerdisco_dht.capacity import space
from peerdisco_dht.capacity.space import CACHE_IDLE_S, EVICTION_INTERVAL_S, state_of
from peerdisco_dht.tags.head import TAIL_MAX
from tests.dht_storage.conftest import CONFIG, in_cluster

MIB, GIB = 1 << 20, 1 << 30
SIZES = (300, 100_000)


def fill_up(node, free):
    """Let a disk have so much space left, of a hundred MiB."""
    node.disk.total_bytes = 100 * MIB
    used = sum(map(len, node.disk.files.values()))
    node.disk.files["ballast"] = range(100 * MIB - used - free)  # only its length counts


def make_room(node):
    node.disk.files.pop("ballast")


def counting(cluster, blob):
    """Nodes whose copies count."""
    return [
        node.id
        for node in cluster.nodes.values()
        if (row := node.storage._blob_store.row(blob)) and row.role is Role.REPLICA
    ]


@pytest.mark.ci
@pytest.mark.parametrize(
    ("free", "total", "state"),
    [
        (50, 100, SpaceState.OK),
        (10, 100, SpaceState.OK),
        (9, 100, SpaceState.LOW),
        (1, 100, SpaceState.READ_ONLY),
        (5 * GIB, 1000 * GIB, SpaceState.OK),
        (5 * GIB - 1, 1000 * GIB, SpaceState.LOW),
        (GIB - 1, 1000 * GIB, SpaceState.READ_ONLY),
    ],
)
def test_space_threshold_is_the_smaller_of_fraction_and_bytes(free, total, state):
    assert state_of(free, total, CONFIG) is state


@pytest.mark.ci
@pytest.mark.parametrize("size", SIZES)
@in_cluster(5, config=replace(CONFIG, repair_interval_s=5.0))
async def test_other_nodes_store_what_does_not_fit_until_there_is_space(cluster, size):
    data = random.Random(1).randbytes(size)
    blob = chunk_list_of(data).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    full = cluster.by_id(replica_set[1])
    fill_up(full, 5 * MIB)
    await asyncio.sleep(2)
    info = await cluster.by_id(replica_set[0]).storage.blobs.put_bytes(data)
    assert info.copies == 2
    await cluster.eventually(lambda: len(counting(cluster, blob)) == 3)
    assert full.id not in cluster.replicas(blob)
    pushed = len(cluster.network.pushes)
    await asyncio.sleep(30)
    assert len(cluster.network.pushes) == pushed, "nobody is asked in vain with all the bytes"
    make_room(full)
    await cluster.eventually(lambda: set(counting(cluster, blob)) == set(replica_set))


@in_cluster(9)
async def test_there_are_enough_copies_although_replicas_and_the_next_node_are_full(cluster):
    data = random.Random(1).randbytes(100_000)
    blob = chunk_list_of(data).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    others = [node for node in cluster.ids if node not in replica_set]
    first = min(others, key=lambda node: rank(blob, node))
    for node in (*replica_set[1:], first):
        fill_up(cluster.by_id(node), 5 * MIB)
    await asyncio.sleep(2)
    await cluster.by_id(replica_set[0]).storage.blobs.put_bytes(data)
    await cluster.eventually(lambda: len(counting(cluster, blob)) == 3)
    for node in counting(cluster, blob):
        if node != replica_set[0]:
            await cluster.crash(cluster.by_id(node).name)
    await cluster.eventually(lambda: len(cluster.replicas(blob)) == 3, 150.0)
    await asyncio.sleep(300)
    assert len(cluster.replicas(blob)) == 3


@pytest.mark.ci
@in_cluster(8, config=replace(CONFIG, repair_interval_s=3600.0))
async def test_full_replicas_are_not_asked_repeatedly(cluster):
    data = random.Random(1).randbytes(100_000)
    blob = chunk_list_of(data).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    for node in replica_set:
        fill_up(cluster.by_id(node), 5 * MIB)
    await asyncio.sleep(2)
    writer = next(node for node in cluster.nodes.values() if node.id not in replica_set)
    await writer.storage.blobs.put_bytes(data)
    await cluster.eventually(lambda: len(counting(cluster, blob)) >= 3)
    await asyncio.sleep(10)
    asked = cluster.network.calls[HOLD.name]
    await asyncio.sleep(30)
    assert cluster.network.calls[HOLD.name] == asked


@pytest.mark.ci
@in_cluster(5)
async def test_full_node_does_not_count_as_a_replica_of_its_own_puts(cluster):
    data = random.Random(1).randbytes(100_000)
    blob = chunk_list_of(data).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    full = cluster.by_id(replica_set[0])
    fill_up(full, 5 * MIB)
    await asyncio.sleep(2)
    info = await full.storage.blobs.put_bytes(data)
    assert info.copies == 2
    assert len({*counting(cluster, blob)} - {full.id}) >= 2


@pytest.mark.ci
@in_cluster(
    8,
    config=replace(CONFIG, repair_interval_s=5.0),
    zone=lambda number: "left" if number < 7 else "right",
)
async def test_one_full_zone_of_two_refuses_no_puts(cluster):
    full = cluster[7]
    fill_up(full, 5 * MIB)
    await asyncio.sleep(2)
    for size in SIZES:
        info = await cluster[0].storage.blobs.put_bytes(random.Random(1).randbytes(size))
        assert 2 <= info.copies <= 3, "the rest of the good zone is left in peace"
        assert full.id not in cluster.replicas(info.id)
    make_room(full)
    await cluster.eventually(lambda: full.id in cluster.replicas(info.id))


@pytest.mark.ci
@in_cluster(6)
async def test_repair_finds_other_nodes_when_the_new_replicas_are_full(cluster):
    datas = [random.Random(n).randbytes(70_000) for n in range(20)]
    blobs = [
        (await cluster[0].storage.blobs.put_bytes(data, durability=Durability.ALL)).id
        for data in datas
    ]
    fill_up(cluster[1], 5 * MIB)
    await asyncio.sleep(2)
    await cluster.crash("n0")
    cluster.change(RemoveNodes((cluster[0].id,)))
    await cluster.eventually(
        lambda: all(len({*counting(cluster, blob)} - {cluster[0].id}) >= 3 for blob in blobs)
    )


@in_cluster(6)
async def test_a_node_is_drained_although_another_is_full(cluster):
    datas = [random.Random(n).randbytes(70_000) for n in range(20)]
    blobs = [
        (await cluster[0].storage.blobs.put_bytes(data, durability=Durability.ALL)).id
        for data in datas
    ]
    fill_up(cluster[1], 5 * MIB)
    await asyncio.sleep(2)
    leaver = cluster[2].id
    cluster.change(SetState(leaver, NodeState.DRAINING))
    await cluster.eventually(lambda: not _held(cluster[2], blobs), 120.0)
    for blob in blobs:
        assert len(counting(cluster, blob)) >= 3


@pytest.mark.ci
@in_cluster(4)
async def test_a_read_only_node_refuses_puts_but_serves_reads_and_deletes(cluster):
    node = cluster[0]
    info = await node.storage.blobs.put_bytes(b"early", owner="o", durability=Durability.ALL)
    fill_up(node, MIB)
    await asyncio.sleep(2)
    with pytest.raises(StorageFull, match=r"disk of this node is full: /data has 1 of \d+ MB free"):
        await node.storage.blobs.put_bytes(b"late")
    assert await node.storage.blobs.read(info.id, limit_bytes=9) == b"early"
    many = [[f"raw://{number}"] for number in range(3 * TAIL_MAX)]
    await node.storage.tags.append("t", [*many, [f"blob:{info.id}"]])
    await node.storage.tags.delete("t")
    await node.storage.blobs.delete(info.id, owner="o")
    conditions = await cluster[1].storage.health.conditions()
    assert conditions[node.id].space.state is SpaceState.READ_ONLY
    assert (await cluster[1].storage.blobs.put_bytes(b"elsewhere")).copies == 2


@in_cluster(1)
async def test_a_disk_that_fills_up_or_has_space_again_is_reported_at_once(cluster):
    node = cluster[0]
    health = node.storage.health

    async def measure():
        health.news.clear()
        await asyncio.sleep(2)
        return (await health.space()).state, health.news.is_set()

    fill_up(node, MIB)
    assert await measure() == (SpaceState.READ_ONLY, True)
    assert await measure() == (SpaceState.READ_ONLY, False)
    make_room(node)
    assert await measure() == (SpaceState.OK, True)


def test_room_is_made_within_hours_of_a_deletion(world):
    """And only where it is needed: elsewhere the trash is kept."""
    day_s = 86400.0

    async def story(cluster):
        loop = asyncio.get_running_loop()
        cluster.wall_time = lambda: 1.5e9 + loop.time()
        full, *others = cluster.nodes.values()
        blobs, tags = full.storage.blobs, full.storage.tags
        info = await blobs.put_bytes(bytes(12 * MIB), durability=Durability.ALL)
        await tags.append("large", [[f"blob:{info.id}"]])
        await asyncio.sleep(day_s)
        fill_up(full, MIB)
        await asyncio.sleep(60)
        with pytest.raises(StorageFull):
            await blobs.put_bytes(b"late")
        await tags.delete("large", now=True)
        await asyncio.sleep(3 * 3600)
        await blobs.put_bytes(b"later")
        assert sorted(cluster.replicas(info.id)) == sorted(node.id for node in others)

    world(story, 3, config=replace(CONFIG, repair_interval_s=3600.0), limit_s=2 * day_s)


@pytest.mark.ci
@pytest.mark.parametrize("at_a_time", [7, 50_000])
def test_low_space_evicts_caches_but_not_replicas(world, monkeypatch, at_a_time):
    monkeypatch.setattr(space, "EVICTIONS_MAX", at_a_time)
    monkeypatch.setattr(space, "PAGE_ROWS", 5)

    async def story(cluster):
        loop = asyncio.get_running_loop()
        cluster.wall_time = lambda: 1.5e9 + loop.time()
        writer = cluster[0]
        blobs = [
            (
                await writer.storage.blobs.put_bytes(
                    random.Random(n).randbytes(100_000), durability=Durability.ALL
                )
            ).id
            for n in range(30)
        ]
        await asyncio.sleep(CACHE_IDLE_S)
        for n in range(10):  # their rows stay as a memory for a month, and are the oldest
            released = f"b3-{n:064x}"
            await writer.storage._blob_store.keep_inline(
                released, b"", Pins(("x/1",)), Role.CACHE, 1e9
            )
            await writer.storage._blob_store.release(released, "x")
        checks = cluster.network.calls.get(HOLD.name, 0)
        fill_up(writer, 9 * MIB)
        cached = [blob for blob in blobs if writer.id not in counting(cluster, blob)]
        held = [blob for blob in blobs if blob not in cached]
        assert cached
        assert held
        await cluster.eventually(lambda: not set(cached) & set(_held(writer, blobs)))
        await asyncio.sleep(5)
        assert cluster.network.calls.get(HOLD.name, 0) == checks, (
            "no replica has to repair anything"
        )
        assert set(held) <= set(_held(writer, blobs))
        for blob in cached:
            assert await writer.storage.blobs.size(blob) == 100_000

    world(story, 5, config=replace(CONFIG, repair_interval_s=3600.0))


@pytest.mark.ci
@in_cluster(5, config=replace(CONFIG, repair_interval_s=3600.0))
async def test_a_cache_that_is_the_last_copy_stays_however_full_the_disk_is(cluster):
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    data = random.Random(1).randbytes(100_000)
    blob = chunk_list_of(data).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    writer = next(node for node in cluster.nodes.values() if node.id not in replica_set)
    await writer.storage.blobs.put_bytes(data, durability=Durability.ALL)
    await asyncio.sleep(CACHE_IDLE_S)
    assert _held(writer, [blob])
    for node in replica_set:
        await cluster.crash(cluster.by_id(node).name)
    fill_up(writer, 5 * MIB)
    await asyncio.sleep(3 * EVICTION_INTERVAL_S)
    assert await writer.storage.blobs.read(blob, limit_bytes=len(data)) == data


def _held(node, blobs):
    return [blob for blob in blobs if node.holds(blob)]


@pytest.mark.ci
@in_cluster(3, config=replace(CONFIG, low_bytes=0, read_only_bytes=0))
async def test_a_disk_that_fills_up_in_the_middle_of_a_put_keeps_nothing_of_it(cluster):
    data = random.Random(1).randbytes(3 * MIB)
    blob = chunk_list_of(data).id
    for node in cluster.nodes.values():
        fill_up(node, MIB)
    with pytest.raises(OSError, match="no space") as failure:
        await cluster[0].storage.blobs.put_bytes(data)
    assert failure.value.errno == errno.ENOSPC
    assert not cluster.replicas(blob)
    make_room(cluster[0])
    with pytest.raises(Unavailable, match="no space"):
        await cluster[0].storage.blobs.put_bytes(data)
    for node in list(cluster.nodes.values())[1:]:
        assert set(node.disk.files) <= {"ballast"}
        assert not node.holds(blob)
        make_room(node)
    assert (await cluster[0].storage.blobs.put_bytes(data)).copies == 2


@pytest.mark.ci("1")
@pytest.mark.parametrize(
    "seed", [0, pytest.param(1, marks=pytest.mark.slow), pytest.param(2, marks=pytest.mark.slow)]
)
def test_disks_that_fill_up_and_nodes_that_crash_lose_nothing_together(world, seed):
    stormy = replace(CONFIG, repair_interval_s=5.0)

    async def story(cluster):
        draws = random.Random(seed)
        acknowledged: dict[str, bytes] = {}
        full: list[str] = []
        for _ in range(60):
            up = [each for each in cluster.nodes.values() if each.id in cluster.network.up]
            node = draws.choice(up)
            event = draws.random()
            if event < 0.15 and len(full) < 3 and node.name not in full:
                full.append(node.name)
                fill_up(node, draws.choice((5 * MIB, MIB)))
            elif event < 0.3 and full:
                make_room(cluster.nodes[full.pop()])
            elif event < 0.4 and len(up) == len(cluster.nodes):
                ballast = node.disk.files.pop("ballast", None)
                await cluster.crash(node.name)
                await asyncio.sleep(draws.uniform(0, 3))
                again = cluster.start(node.name)
                again.storage.adopt(cluster.layout)
                if ballast is not None:
                    again.disk.total_bytes = node.disk.total_bytes
                    again.disk.files["ballast"] = ballast
            else:
                data = draws.randbytes(draws.choice(SIZES))
                try:
                    info = await node.storage.blobs.put_bytes(data)
                except Unavailable, StorageFull:
                    continue
                acknowledged[info.id] = data
            await asyncio.sleep(draws.uniform(0, 1))
        assert len(acknowledged) > 10
        for name in full:
            make_room(cluster.nodes[name])
        await cluster.eventually(
            lambda: all(
                set(cluster[0].storage.blobs.replica_set(blob)) <= set(cluster.replicas(blob))
                for blob in acknowledged
            ),
            120.0,
        )
        for blob, data in acknowledged.items():
            assert await cluster[5].storage.blobs.read(blob, limit_bytes=len(data)) == data
        await asyncio.sleep(60)
        for blob in acknowledged:
            assert set(counting(cluster, blob)) == set(cluster[0].storage.blobs.replica_set(blob))

    world(story, 6, seed=seed, config=stormy)


@pytest.mark.ci
@in_cluster(2)
async def test_node_low_on_space_accepts_vital_blobs(cluster):
    first, second = cluster.nodes.values()
    fill_up(second, 8 * MIB)
    await asyncio.sleep(space.AGE_S)
    with pytest.raises(Unavailable, match="low disk space"):
        await first.storage.blobs.put_bytes(b"data")
    assert (await first.storage.blobs.put_bytes(b"result", vital=True)).copies == 2


@pytest.mark.parametrize("is_noticed", [True, False])
@pytest.mark.parametrize("size", [*SIZES, 3 * MIB])
def test_vital_blob_can_be_put_through_a_full_node(world, size, is_noticed):
    async def story(cluster):
        full, *others = cluster.nodes.values()
        fill_up(full, 0)
        if is_noticed:
            await asyncio.sleep(3 * space.AGE_S)
        data = random.Random(size).randbytes(size)
        info = await full.storage.blobs.put_bytes(data, vital=True)
        assert info.copies >= 2
        await asyncio.sleep(1)
        assert {node.id for node in others} <= set(counting(cluster, info.id))
        assert await full.storage.blobs.read(info.id, limit_bytes=size) == data
        make_room(full)
        await asyncio.sleep(60)
        assert len(counting(cluster, info.id)) == 3

    world(story, 3)


@pytest.mark.ci
@in_cluster(2)
async def test_a_node_that_could_not_keep_a_vital_blob_does_not_count_as_a_copy(cluster):
    fill_up(cluster[0], 0)
    with pytest.raises(Unavailable, match="1 of 2 copies"):
        await cluster[0].storage.blobs.put_bytes(bytes(100_000), vital=True)
