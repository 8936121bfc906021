"""Blobs: acknowledged means kept, read means verified."""

import asyncio
import random

import pytest

from peerdisco_dht import Durability, Limit, NoSuchBlob, RemoveNodes, Unavailable
from peerdisco_dht.blobs.blob_store import ROWS, file_path
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.service import HOLD
from peerdisco_dht.blobs.verification import TRUSTED_S
from tests.dht_storage.conftest import in_cluster
from tests.dht_storage.corruption import corrupt

MIB = 1 << 20


def content(size, seed=0):
    return random.Random(seed).randbytes(size)


async def stream(data, step=300_001):
    for start in range(0, len(data), step):
        yield data[start : start + step]


@pytest.mark.quick("0-1", "0-5", "1-1")
@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
@pytest.mark.parametrize("size", [0, 1, 64 << 10, (64 << 10) + 1, MIB, 3 * MIB + 17])
def test_stored_blob_is_readable_from_every_node(world, nodes, size):
    async def story(cluster):
        data = content(size)
        info = await cluster[0].storage.blobs.put(stream(data))
        assert (info.id, info.size) == (chunk_list_of(data).id, size)
        assert info.copies == min(2, nodes)
        for number in range(nodes):
            blobs = cluster[number].storage.blobs
            assert await blobs.size(info.id) == size
            assert await blobs.exists(info.id)
            assert await blobs.read(info.id, limit_bytes=size) == data
            if size:
                with pytest.raises(Limit):
                    await blobs.read(info.id, limit_bytes=size - 1)
        await cluster.eventually(
            lambda: (
                set(cluster[0].storage.blobs.replica_set(info.id)) <= set(cluster.replicas(info.id))
            )
        )

    world(story, nodes)


@pytest.mark.ci
@pytest.mark.parametrize("size", [1, 64 << 10, 3 * MIB + 17])
@in_cluster()
async def test_a_file_of_the_node_becomes_a_blob_without_being_written_again(cluster, size):
    data, node = content(size), cluster[0]
    node.disk.files["segments/job/1"] = bytearray(data)
    node.disk.create = None
    info = await node.storage.blobs.adopt("segments/job/1", size, owner="job")
    assert (info.id, info.size, info.copies) == (chunk_list_of(data).id, size, 2)
    if size > MIB:
        assert "segments/job/1" not in node.disk.files, "it was moved"
    await cluster.eventually(lambda: len(cluster.replicas(info.id)) == 3)
    await cluster.crash("n0")
    again = cluster.start("n0")
    again.storage.adopt(cluster.layout)
    await again.storage.wait_started()
    path = await again.storage.blobs.local_path(info.id)
    assert path is not None, "it was synced before it counted"
    assert await again.disk.read(path) == data
    again.disk.files["short"] = bytearray(data[1:])
    with pytest.raises(OSError, match="bytes instead of"):
        await again.storage.blobs.adopt("short", size)


@pytest.mark.ci
@in_cluster(3)
async def test_a_reader_that_stopped_taking_pieces_does_not_slow_repair_down(cluster):
    """A laptop that sleeps amid a download keeps its connection for a quarter of an hour."""
    blobs, loop = cluster[0].storage.blobs, asyncio.get_running_loop()
    info = await blobs.put(stream(content(3 * MIB)))
    async with blobs.get(info.id) as pieces:
        await anext(pieces)
        assert blobs._traffic.is_busy(loop.time())
        await asyncio.sleep(5.0)
        assert not blobs._traffic.is_busy(loop.time())
        assert 2 * MIB == sum([len(piece) async for piece in pieces])


@in_cluster(3)
async def test_slow_clients_do_not_block_other_puts(cluster):
    blobs, rest = cluster[0].storage.blobs, asyncio.Event()

    async def slow(number):
        yield content(2 * MIB, number)
        await rest.wait()
        yield b"the end"

    async with asyncio.TaskGroup() as group:
        count = 2 * cluster.config.transfers_max
        puts = [group.create_task(blobs.put(slow(number))) for number in range(count)]
        await asyncio.sleep(5)
        async with asyncio.timeout(10):
            await blobs.put(stream(content(3 * MIB, 99)))
        assert not any(put.done() for put in puts)
        rest.set()
    for number, put in enumerate(puts):
        assert put.result().id == chunk_list_of(content(2 * MIB, number) + b"the end").id


@pytest.mark.ci
@in_cluster(5)
async def test_ranges_are_cut_exactly(cluster):
    data = content(3 * MIB + 5)
    info = await cluster[0].storage.blobs.put(stream(data))
    for reader in range(5):
        for offset, size in [(0, 1), (MIB - 1, 2), (2 * MIB, None), (5, 0), (len(data), 9)]:
            parts = []
            blobs = cluster[reader].storage.blobs
            async with blobs.get(info.id, offset=offset, size=size) as pieces:
                async for piece in pieces:
                    parts.append(piece)
            end = None if size is None else offset + size
            assert b"".join(parts) == data[offset:end]


@pytest.mark.quick
@in_cluster(4)
async def test_a_missing_blob_is_distinguished_from_an_unreachable_one(cluster):
    blob = chunk_list_of(b"never put").id
    with pytest.raises(NoSuchBlob):
        await cluster[0].storage.blobs.read(blob, limit_bytes=99)
    assert not await cluster[0].storage.blobs.exists(blob)
    await cluster.crash("n1")
    with pytest.raises(Unavailable):
        await cluster[0].storage.blobs.read(blob, limit_bytes=99)


@in_cluster(6)
async def test_reading_survives_the_loss_of_all_replicas_but_one(cluster):
    data = content(2 * MIB)
    info = await cluster[0].storage.blobs.put(stream(data), durability=Durability.ALL)
    replica_set = cluster[0].storage.blobs.replica_set(info.id)
    assert info.copies == 3
    reader = next(n for n in cluster.nodes.values() if n.id not in replica_set and n.name != "n0")
    for node in replica_set[:2]:
        await cluster.crash(cluster.by_id(node).name)
    if "n0" in cluster.nodes and cluster[0].id in cluster.network.up:
        await cluster.crash("n0")
    assert await reader.storage.blobs.read(info.id, limit_bytes=3 * MIB) == data


@in_cluster(6)
async def test_read_fails_over_when_a_replica_dies_in_mid_stream(cluster):
    data = content(8 * MIB)
    info = await cluster[0].storage.blobs.put(stream(data), durability=Durability.ALL)
    replica_set = cluster[0].storage.blobs.replica_set(info.id)
    reader = next(n for n in cluster.nodes.values() if n.id not in replica_set and n.name != "n0")
    got = bytearray()
    async with reader.storage.blobs.get(info.id) as pieces:
        async for piece in pieces:
            got += piece
            if len(got) == 2 * MIB:
                for node in replica_set[:2]:
                    await cluster.crash(cluster.by_id(node).name)
    assert bytes(got) == data


@pytest.mark.ci
@in_cluster(6)
async def test_a_chunk_that_was_changed_on_the_way_is_read_again_elsewhere(cluster):
    data = content(4 * MIB)
    info = await cluster[0].storage.blobs.put(stream(data), durability=Durability.ALL)
    replica_set = cluster[0].storage.blobs.replica_set(info.id)
    liars = replica_set[:2]
    reader = next(n for n in cluster.nodes.values() if n.id not in replica_set and n.name != "n0")

    def tamper(peer, method, piece):
        broken = peer in liars and method == "dht/blob/get" and len(piece) == MIB
        return piece[:-1] + bytes([piece[-1] ^ 1]) if broken else piece

    cluster.network.tamper = tamper
    assert await reader.storage.blobs.read(info.id, limit_bytes=5 * MIB) == data


@pytest.mark.ci
@in_cluster(3)
async def test_a_corrupt_copy_is_set_aside_and_replaced(cluster):
    data = content(2 * MIB)
    info = await cluster[0].storage.blobs.put(stream(data), durability=Durability.ALL)
    victim = cluster[0]
    victim.disk.files[file_path(info.id)][MIB + 7] ^= 1
    assert await victim.storage.blobs.read(info.id, limit_bytes=3 * MIB) == data
    assert bytes(victim.disk.files[f"dht/set_aside/{info.id}"]) != data
    await cluster.eventually(lambda: victim.holds(info.id))
    assert bytes(victim.disk.files[file_path(info.id)]) == data


@pytest.mark.quick
@in_cluster(3)
async def test_a_small_corrupt_copy_is_not_returned_either(cluster):
    """Its chunk list is made from its bytes, whatever these are."""
    node = cluster[0]
    info = await node.storage.blobs.put_bytes(b"small", durability=Durability.ALL)
    corrupt(node, info.id)
    assert await node.storage.blobs.read(info.id, limit_bytes=9) == b"small"
    await cluster.eventually(lambda: node.holds(info.id))


@pytest.mark.quick
@in_cluster(6)
async def test_a_slow_replica_does_not_delay_a_read(cluster):
    data = content(MIB)
    info = await cluster[0].storage.blobs.put(stream(data), durability=Durability.ALL)
    replica_set = cluster[0].storage.blobs.replica_set(info.id)
    reader = next(n for n in cluster.nodes.values() if n.id not in replica_set and n.name != "n0")
    cluster.network.slow[replica_set[0]] = 0.9
    before = asyncio.get_running_loop().time()
    assert await reader.storage.blobs.read(info.id, limit_bytes=MIB) == data
    assert asyncio.get_running_loop().time() - before < 0.2


@pytest.mark.quick
@in_cluster(3)
async def test_a_put_is_not_acknowledged_without_two_copies(cluster):
    await cluster.crash("n1")
    await cluster.crash("n2")
    with pytest.raises(Unavailable):
        await cluster[0].storage.blobs.put_bytes(b"alone")
    with pytest.raises(Unavailable):
        await cluster[0].storage.blobs.put(stream(content(MIB)))
    info = await cluster[0].storage.blobs.put_bytes(b"alone", durability=Durability.LOCAL)
    assert info.copies == 1
    cluster.start("n1").storage.adopt(cluster.layout)
    assert (await cluster[0].storage.blobs.put_bytes(b"together")).copies == 2
    await cluster.eventually(lambda: len(cluster.replicas(info.id)) == 2)


@pytest.mark.quick
@in_cluster(6)
async def test_a_put_uses_other_nodes_while_replicas_are_down_and_repair_restores_them(cluster):
    data = content(MIB)
    blob = chunk_list_of(data).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    writer = next(n for n in cluster.nodes.values() if n.id not in replica_set)
    for node in replica_set:
        await cluster.crash(cluster.by_id(node).name)
    info = await writer.storage.blobs.put(stream(data))
    assert info.copies == 2
    for node in replica_set:
        cluster.start(cluster.by_id(node).name).storage.adopt(cluster.layout)
    await cluster.eventually(lambda: set(replica_set) <= set(cluster.replicas(blob)))
    roles = [
        n.storage._blob_store.row(blob).role
        for n in cluster.nodes.values()
        if n.id not in replica_set and n.holds(blob)
    ]
    await asyncio.sleep(10)
    assert roles


@pytest.mark.quick
@in_cluster(3)
async def test_the_replica_that_should_send_a_copy_is_notified(cluster):
    """Regression: all nodes waited for the first replica to send, but it was never told."""
    info = await cluster[0].storage.blobs.put_bytes(b"needs three copies")
    await cluster.eventually(lambda: len(cluster.replicas(info.id)) == 3)
    first, second, third = (cluster.by_id(n) for n in cluster[0].storage.blobs.replica_set(info.id))
    await asyncio.sleep(3)
    await second.index.commit([(ROWS + info.id.encode(), None)])
    assert second.id not in cluster.replicas(info.id)
    third.storage._repair.check_soon(info.id)
    await cluster.eventually(lambda: second.id in cluster.replicas(info.id), 20.0)
    assert first.id in cluster.replicas(info.id)


@pytest.mark.quick
@in_cluster(4)
async def test_a_writer_outside_the_replica_set_repairs_a_replica_that_it_did_not_reach(cluster):
    """Regression: repair ignored the writer's copy, because that was only a cache."""
    data = b"written by a stranger"
    replica_set = cluster[0].storage.blobs.replica_set(chunk_list_of(data).id)
    writer = next(n for n in cluster.nodes.values() if n.id not in replica_set)
    cluster.network.island[replica_set[-1]] = 1
    writer.known_dead = []  # it does not know yet, and asks in vain
    info = await writer.storage.blobs.put_bytes(data)
    await asyncio.sleep(5)
    cluster.network.island.clear()
    assert replica_set[-1] not in cluster.replicas(info.id)
    await cluster.eventually(lambda: replica_set[-1] in cluster.replicas(info.id), 30.0)


@pytest.mark.quick
@in_cluster(6, zone=lambda number: "left" if number < 4 else "right")
async def test_two_copies_lie_in_two_zones(cluster):
    for number in range(40):
        info = await cluster[0].storage.blobs.put_bytes(f"blob {number}".encode())
        zones = {
            cluster[0].storage._layouts.zone(node)
            for node in cluster.replicas(info.id)
            if cluster.by_id(node).storage._blob_store.row(info.id).role == "replica"
        }
        assert zones == {"left", "right"}


@in_cluster(5)
async def test_a_crash_before_the_sync_loses_nothing_that_was_acknowledged(cluster):
    acknowledged: list[tuple[str, bytes]] = []

    async def writer(number):
        for count in range(15):
            data = content(
                random.Random(count).choice([100, 70_000, MIB + 1]), 100 * number + count
            )
            try:
                info = await cluster[number].storage.blobs.put(stream(data))
            except Unavailable, OSError, asyncio.CancelledError:
                continue
            acknowledged.append((info.id, data))

    async def chaos():
        for _ in range(12):
            await asyncio.sleep(cluster.rng.uniform(0.005, 0.05))
            name = f"n{cluster.rng.randrange(3, 5)}"
            await cluster.crash(name)
            await asyncio.sleep(cluster.rng.uniform(0.005, 0.05))
            cluster.start(name).storage.adopt(cluster.layout)

    async with asyncio.TaskGroup() as group:
        for number in range(3):
            group.create_task(writer(number))
        group.create_task(chaos())
    assert len(acknowledged) > 30
    for number in range(5):
        await cluster.crash(f"n{number}")
    for number in range(5):
        cluster.start(f"n{number}").storage.adopt(cluster.layout)
    await asyncio.sleep(1)
    for blob, data in acknowledged:
        assert await cluster[4].storage.blobs.read(blob, limit_bytes=2 * MIB) == data


@pytest.mark.quick
@in_cluster(3)
async def test_node_that_has_an_offered_blob_does_not_store_it_again(cluster):
    data, network = content(MIB), cluster.network
    first = await cluster[0].storage.blobs.put_bytes(data, durability=Durability.ALL, owner="one")
    assert network.pushed_bytes == 2 * MIB
    assert HOLD.name not in network.calls, "it was asked for before it was sent"
    again = await cluster[1].storage.blobs.put_bytes(data, durability=Durability.ALL, owner="two")
    assert again.copies == 3
    assert network.pushed_bytes == 2 * MIB
    await cluster[0].storage.blobs.delete(first.id, owner="one")
    assert len(cluster.replicas(first.id)) == 3, "the second owner needs it"


@pytest.mark.quick
@in_cluster(3)
async def test_one_owner_deleting_leaves_the_same_content_of_another(cluster):
    blobs = cluster[0].storage.blobs
    for data in (b"same result", content(MIB)):
        one = await blobs.put_bytes(data, owner="job-1")
        two = await cluster[1].storage.blobs.put_bytes(data, owner="job-2")
        assert one.id == two.id
        await cluster.eventually(lambda: len(cluster.replicas(one.id)) == 3)  # noqa: B023
        await blobs.delete(one.id, owner="job-1")
        assert await blobs.read(one.id, limit_bytes=MIB) == data
        await blobs.delete(one.id, owner="job-2")
        await cluster.eventually(lambda: not cluster.replicas(one.id))  # noqa: B023
        with pytest.raises(NoSuchBlob):
            await blobs.read(one.id, limit_bytes=MIB)
        await blobs.put_bytes(data, owner="job-1")
        assert await blobs.read(one.id, limit_bytes=MIB) == data


@pytest.mark.ci
@in_cluster(5)
async def test_disown_keeps_only_blobs_that_other_owners_pinned(cluster):
    blobs = cluster[0].storage.blobs
    contents = [content(MIB), b"of a twin", b"tagged", b"alone"]
    large, twin, tagged, small = [
        (await blobs.put_bytes(data, owner="job", durability=Durability.ALL)).id
        for data in contents
    ]
    await blobs.put_bytes(b"of a twin", owner="job-2")
    await cluster[1].storage.tags.append("t", [[f"blob:{tagged}"]])
    await cluster[2].storage.blobs.release_owners(["job", "@tags"])
    held = {blob for number in range(5) for blob, _ in cluster[number].storage.blobs.list_local()}
    assert {twin, tagged} == held & {large, twin, tagged, small}

    late = await blobs.put_bytes(b"of an attempt that still ran", owner="job")
    await cluster.eventually(lambda: not cluster.replicas(late.id), seconds=10)
    assert [3, 3] == [len(cluster.replicas(blob)) for blob in (twin, tagged)]


@pytest.mark.quick
@in_cluster(3)
async def test_a_node_that_was_down_is_told_that_an_owner_has_ended(cluster):
    await cluster.crash("n0")
    await cluster.crash("n1")
    alone = await cluster[2].storage.blobs.put_bytes(b"x", owner="job", durability=Durability.LOCAL)
    await cluster.crash("n2")
    cluster.start("n0")
    await cluster[0].storage.wait_started()
    await cluster[0].storage.blobs.release_owners(["job"])
    cluster.start("n2")
    assert [cluster[2].id] == cluster.replicas(alone.id)
    await cluster.eventually(lambda: not cluster.replicas(alone.id), seconds=15)


@pytest.mark.quick
@in_cluster(3)
async def test_tagging_a_blob_with_one_replica_waits_for_a_second(cluster):
    info = await cluster[0].storage.blobs.put_bytes(b"collected elsewhere")
    await cluster.eventually(lambda: len(cluster.replicas(info.id)) == 3)
    for number in (1, 2):
        await cluster[number].storage._blob_store.drop(info.id)
    await cluster[1].storage.tags.append("t", [[f"blob:{info.id}"]])
    await cluster.crash("n0")
    assert await cluster[1].storage.blobs.read(info.id, limit_bytes=MIB) == b"collected elsewhere"


@pytest.mark.quick
@in_cluster(3)
async def test_a_replica_that_missed_a_delete_learns_of_it(cluster):
    info = await cluster[0].storage.blobs.put_bytes(b"short lived", durability=Durability.ALL)
    await cluster.crash("n2")
    await cluster[0].storage.blobs.delete(info.id)
    cluster.start("n2")
    assert cluster[2].storage.layout == cluster.layout
    assert cluster.replicas(info.id) == [cluster[2].id]
    await cluster.eventually(lambda: not cluster.replicas(info.id))


@pytest.mark.quick
@in_cluster(3)
async def test_small_and_large_blobs_have_a_local_path(cluster):
    for data in (b"small", content(MIB)):
        info = await cluster[0].storage.blobs.put_bytes(data)
        path = await cluster[0].storage.blobs.local_path(info.id)
        assert path is not None
        assert await cluster[0].disk.read(path) == data
    assert await cluster[0].storage.blobs.local_path(chunk_list_of(b"x").id) is None


@pytest.mark.parametrize("size", [1000, 3 * MIB])
@in_cluster(3)
async def test_no_corrupt_copy_is_returned_as_a_path(cluster, size):
    data, node = content(size), cluster[0]
    info = await node.storage.blobs.put_bytes(data, durability=Durability.ALL)
    corrupt(node, info.id)
    assert await node.storage.blobs.local_path(info.id) is None
    assert await node.storage.blobs.read(info.id, limit_bytes=size) == data
    await cluster.eventually(lambda: node.holds(info.id))
    path = await node.storage.blobs.local_path(info.id)
    assert path is not None
    assert await node.disk.read(path) == data


@in_cluster(1, limit_s=2 * TRUSTED_S)
async def test_a_file_that_many_tasks_open_is_verified_once_a_day(cluster):
    node = cluster[0]
    blob = (await node.storage.blobs.put_bytes(content(3 * MIB))).id
    reads = []
    read = node.disk.read

    async def counted(path, offset=0, size=None):
        reads.append(offset)
        return await read(path, offset, size)

    node.disk.read = counted
    await asyncio.gather(*(node.storage.blobs.local_path(blob) for _ in range(5)))
    assert reads == [0, MIB, 2 * MIB]
    await asyncio.sleep(TRUSTED_S)
    await node.storage.blobs.local_path(blob)
    assert len(reads) == 6


@in_cluster(3)
async def test_new_nodes_get_their_copies_and_lost_ones_are_replaced(cluster):
    blobs = {}
    for number in range(60):
        data = content(random.Random(number).choice([10, 100_000]), number)
        info = await cluster[number % 3].storage.blobs.put(stream(data))
        blobs[info.id] = data

    def at_home():
        living = list(cluster.network.up)
        return all(
            {n for n in cluster[0].storage.blobs.replica_set(b) if n in living}
            <= set(cluster.replicas(b))
            for b in blobs
        )

    cluster.start("n3")
    cluster.start("n4")
    cluster.add(3, 4)
    await cluster.eventually(at_home)
    await cluster.hand_over()
    await cluster.crash("n1")
    cluster.change(RemoveNodes((cluster[1].id,)))
    await cluster.eventually(at_home)
    for blob, data in blobs.items():
        assert (
            len(set(cluster.replicas(blob)) & set(cluster[0].storage.blobs.replica_set(blob))) == 3
        )
        assert await cluster[4].storage.blobs.read(blob, limit_bytes=MIB) == data


@pytest.mark.quick
@in_cluster(3)
async def test_blob_with_local_durability_can_be_tagged_at_once(cluster):
    for number in (1, 2):
        cluster[number].disk.total_bytes = 1
    storage = cluster[0].storage
    data = content(MIB)
    info = await storage.put(stream(data), tag="t", durability=Durability.LOCAL)
    assert (await storage.tags.append("t", [[f"blob:{info.id}"]])).version == 1
    assert await cluster[1].storage.blobs.read(info.id, limit_bytes=MIB) == data
