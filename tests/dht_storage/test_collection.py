"""Garbage collection: what nothing names goes, after a while; what something names stays."""

import asyncio
import itertools
import logging
import random
from dataclasses import replace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_common.codec import encode
from peerdisco_dht import Conflict, Durability, NoSuchBlob, Unavailable
from peerdisco_dht.blobs.blob_store import CHUNKS, INLINE, ROWS, file_path
from peerdisco_dht.blobs.bloom_filter import BloomFilter
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.messages import BlobRow, Role, Trashed, Verdict, Where
from peerdisco_dht.blobs.pins import LIVE_MAX, Pins
from peerdisco_dht.collection import collector, participant
from peerdisco_dht.collection.collector import DUE_CHECK_MAX_S
from peerdisco_dht.collection.marker import MARK
from peerdisco_dht.collection.participant import BEGIN, SWEEP
from peerdisco_dht.collection.rules import Generation, decide
from peerdisco_dht.layout.epochs import EpochResponse, Status
from peerdisco_dht.registers.acceptors import ACCEPT
from peerdisco_dht.registers.service import SUBMIT
from tests.dht_storage.collecting import LEASE_S, TRASH_S, collect, with_calendar
from tests.dht_storage.conftest import CONFIG, MemoryDisk, in_cluster
from tests.dht_storage.corruption import corrupt

COLLECTED = replace(CONFIG, lease_s=LEASE_S, trash_s=TRASH_S, collection_interval_s=1e9)
ROW = BlobRow(7, Where.FILE, Role.REPLICA, Pins(("o/1",)), lease=10.0, touched=2)
GENERATION = Generation(number=5, began=100.0, trash_s=30.0, released_s=1000.0)


async def until_gone(cluster, *blobs):
    """Two generations, as far apart as it takes."""
    await asyncio.sleep(LEASE_S + 1)
    await collect(cluster)
    for blob in blobs:
        assert cluster.replicas(blob), "a blob in the trash is still there"
    await asyncio.sleep(TRASH_S + 1)
    await collect(cluster, 1)
    for blob in blobs:
        assert not cluster.replicas(blob)


@pytest.mark.parametrize("read_by_one", [100, 0])
def test_unreferenced_blob_is_deleted_after_its_lease_and_trash_time(
    world,
    caplog,
    monkeypatch,
    read_by_one,
):
    monkeypatch.setattr(collector, "SINGLE_MARKER_REGISTERS_MAX", read_by_one)

    async def story(cluster):
        with_calendar(cluster)
        small = (await cluster[0].storage.blobs.put_bytes(b"small")).id
        large = (await cluster[3].storage.blobs.put_bytes(bytes(200_000))).id
        assert (await collect(cluster)).counts.keys() == {Verdict.KEEP}
        with caplog.at_level(logging.INFO, "peerdisco_dht.collection"):
            await until_gone(cluster, small, large)
        for blob in (small, large):
            lines = [line for line in caplog.messages if f"verdict=remove blob={blob}" in line]
            assert len(lines) >= 3
            assert any("not referenced by a tag in generations 2 and 3" in line for line in lines)
            with pytest.raises(NoSuchBlob):
                await cluster[0].storage.blobs.read(blob, limit_bytes=1 << 20)
        assert not any(
            "dht/blobs" in path for node in cluster.nodes.values() for path in node.disk.files
        )
        assert not any(
            key.startswith((b"dht/blob", b"dht/chunks"))
            for node in cluster.nodes.values()
            for key in node.index.rows
        )

    world(story, 4, config=COLLECTED)


@in_cluster(3, config=COLLECTED)
async def test_every_kind_of_tag_reference_keeps_a_blob(cluster):
    with_calendar(cluster)
    blobs, tags = cluster[0].storage.blobs, cluster[1].storage.tags
    kept = [(await blobs.put_bytes(f"kept {n}".encode())).id for n in range(3)]
    many = [(await blobs.put_bytes(f"many {n}".encode())).id for n in range(300)]
    lost = (await blobs.put_bytes(b"lost")).id
    await tags.append("plain", [[f"blob:{kept[0]}"], ["http://elsewhere/b3-x"]])
    await tags.append("replicas", [["http://elsewhere/", f"blob:{kept[1]}"]])
    await tags.append("brief", [[f"blob:{lost}"], [f"blob:{kept[2]}"]])
    await tags.replace("brief", [[f"blob:{kept[2]}"]])
    await tags.drop_versions("brief")
    await tags.append("many", [[f"blob:{blob}"] for blob in many])
    segments = [i.blob for i in (await tags._head("many", stale_ok=False))[1].items]
    await until_gone(cluster, lost)
    for blob in (*kept, *many, *segments):
        assert len(cluster.replicas(blob)) == 3
    await tags.delete("many", now=True)
    await collect(cluster)
    await asyncio.sleep(TRASH_S + 1)
    await collect(cluster)
    assert not any(cluster.replicas(blob) for blob in (*many, *segments))


@in_cluster(3, config=COLLECTED)
async def test_blob_is_kept_while_its_owner_is_alive(cluster):
    with_calendar(cluster)
    registers = cluster[0].storage.registers
    blob = (await cluster[0].storage.blobs.put_bytes(b"half a job", owner="job@1")).id
    other = (await cluster[0].storage.blobs.put_bytes(b"a dead job", owner="job@2")).id
    await registers.create("alive/job@1", b"yes")
    await until_gone(cluster, other)
    assert len(cluster.replicas(blob)) == 3
    assert await registers.compare_and_set("alive/job@1", 1, b"no")
    await collect(cluster)
    await asyncio.sleep(TRASH_S + 1)
    await collect(cluster)
    assert not cluster.replicas(blob)


@pytest.mark.quick
@in_cluster(3, config=COLLECTED)
async def test_shared_blob_is_collected_when_all_possible_owners_have_ended(
    cluster,
):
    with_calendar(cluster)
    blobs, registers = cluster[0].storage.blobs, cluster[0].storage.registers
    await registers.create("alive/job@0", b"yes")
    for number in range(LIVE_MAX + 1):
        blob = (await blobs.put_bytes(b"the input of all", owner=f"job@{number}")).id
    await asyncio.sleep(LEASE_S + 1)
    for number in range(1000, 1004):
        await registers.create(f"alive/job@{number}", b"yes")
        await collect(cluster)
        await asyncio.sleep(TRASH_S + 1)
    assert len(cluster.replicas(blob)) == 3, "one of them lives"
    assert await registers.compare_and_set("alive/job@0", 1, b"no")
    assert await registers.compare_and_set("alive/job@1000", 1, b"no")
    await collect(cluster)
    await asyncio.sleep(TRASH_S + 1)
    await collect(cluster)
    assert not cluster.replicas(blob), "those who live came later"


@pytest.mark.quick
@in_cluster(3, config=COLLECTED)
async def test_a_dry_run_says_what_would_happen_and_changes_nothing(cluster):
    with_calendar(cluster)
    blob = (await cluster[0].storage.blobs.put_bytes(bytes(1000))).id
    await asyncio.sleep(LEASE_S + 1)
    for _ in range(3):
        dry = await collect(cluster, dry_run=True)
        assert dry.counts == {Verdict.TRASH: (3, 3000)}
        assert [entry[0] for entry in dry.sample] == [blob] * 3
        assert "not referenced by a tag" in dry.sample[0][3]
        await asyncio.sleep(TRASH_S + 1)
    assert (await cluster[1].storage.collector.state()).last is None


@pytest.mark.quick
@in_cluster(3, config=COLLECTED)
async def test_an_operator_can_hold_collections(cluster):
    with_calendar(cluster)
    await cluster[2].storage.collector.hold(held=True)
    with pytest.raises(Conflict):
        await cluster[0].storage.collector.start()
    await cluster[1].storage.collector.hold(held=False)
    await cluster[0].storage.collector.start()
    with pytest.raises(Conflict):
        await cluster[0].storage.collector.start()
    await cluster[1].storage.collector.hold(held=True)
    collector = cluster[2].storage.collector
    await cluster.eventually(lambda: not cluster[0].storage.collector._running)
    assert "on hold" in (await collector.progress()).failed


@pytest.mark.ci
@in_cluster(5, config=COLLECTED)
async def test_without_a_majority_of_some_partition_nothing_is_trashed(cluster):
    with_calendar(cluster)
    for number in range(20):
        await cluster[0].storage.blobs.put_bytes(f"{number}".encode(), durability=Durability.ALL)
    await asyncio.sleep(LEASE_S + 1)
    for number in (2, 3):
        await cluster.crash(f"n{number}")
    for _ in range(3):
        try:
            progress = await cluster[0].storage.collector.collect()
        except Unavailable:
            continue
        assert "partition" in progress.failed or "few" in progress.failed
        assert progress.counts == {}
        await asyncio.sleep(TRASH_S + 1)
    for node in (cluster[0], cluster[1], cluster[4]):
        for _, row in node.storage._blob_store.scan("", 1000):
            assert row.trashed is None


@in_cluster(3, config=COLLECTED)
async def test_collection_goes_on_without_one_node_and_waits_for_a_layout_that_moves(cluster):
    with_calendar(cluster)
    blob = (await cluster[0].storage.blobs.put_bytes(b"x", durability=Durability.ALL)).id
    await asyncio.sleep(LEASE_S + 1)
    cluster.start("n3")
    cluster.add(3)
    progress = await cluster[0].storage.collector.collect()
    assert "layout" in progress.failed
    await cluster.hand_over()
    await asyncio.sleep(COLLECTED.repair_interval_s + 5)
    await cluster.crash("n2")
    await collect(cluster)
    await asyncio.sleep(TRASH_S + 1)
    await collect(cluster)
    assert not cluster.replicas(blob)


@in_cluster(3, config=COLLECTED)
async def test_trashed_blobs_are_deleted_although_their_partition_moves(cluster):
    with_calendar(cluster)
    blobs = [
        (await cluster[0].storage.blobs.put_bytes(b"%d" % n, durability=Durability.ALL)).id
        for n in range(20)
    ]
    await asyncio.sleep(LEASE_S + 1)
    await collect(cluster)
    cluster.start("n3")
    cluster.add(3)
    await cluster.hand_over()
    for _ in range(4):
        await asyncio.sleep(TRASH_S + COLLECTED.repair_interval_s)
        await collect(cluster)
    assert not [blob for blob in blobs if cluster.replicas(blob)]


@pytest.mark.ci
@in_cluster(5, config=COLLECTED)
async def test_a_collection_without_anything_to_read_asks_each_node_once(cluster):
    await collect(cluster)
    cluster.network.calls.clear()
    await collect(cluster, 3)
    calls = cluster.network.calls
    own_register = calls.pop(ACCEPT.name) + calls.pop(SUBMIT.name)
    assert own_register < 20
    assert calls.pop(MARK.name) == 1
    assert set(calls.values()) == {5}, calls


@pytest.mark.ci
@in_cluster(4, config=COLLECTED)
async def test_a_node_that_answers_nonsense_counts_as_silent(cluster):
    async def nonsense(peer, body):
        del peer, body
        return encode(EpochResponse(Status.DONE, b"\xff nonsense"))

    cluster[3].rpc.handlers[BEGIN.name] = nonsense
    progress = await collect(cluster)
    assert progress.participants == 3


@in_cluster(3, config=COLLECTED)
async def test_tagging_restores_a_trashed_blob_and_rejects_a_deleted_one(cluster):
    with_calendar(cluster)
    blobs, tags = cluster[0].storage.blobs, cluster[1].storage.tags
    named = (await blobs.put_bytes(b"named late")).id
    again = (await blobs.put_bytes(b"put again")).id
    lost = (await blobs.put_bytes(b"lost")).id
    await asyncio.sleep(LEASE_S + 1)
    assert (await collect(cluster)).counts[Verdict.TRASH] == (9, 69)
    await tags.append("late", [[f"blob:{named}"]])
    assert (await blobs.put_bytes(b"put again")).id == again
    await asyncio.sleep(TRASH_S + 1)
    await collect(cluster)
    assert [len(cluster.replicas(blob)) for blob in (named, again, lost)] == [3, 3, 0]
    with pytest.raises(NoSuchBlob):
        await tags.append("late", [[f"blob:{lost}"]])
    await tags.replace("record", [[f"blob:{lost}"]], missing_ok=True)
    assert (await tags.get("late")).urls == ((f"blob:{named}",),)


@pytest.mark.quick
@in_cluster(3)
async def test_last_copy_is_verified_before_it_is_tagged(cluster):
    """The other copies were garbage and are deleted; this one missed that, and is corrupt (seed
    30216)."""
    put = cluster[0].storage.blobs.put_bytes
    blob = (await put(bytes(100_000), durability=Durability.ALL)).id
    for node in (cluster[0], cluster[1]):
        await node.storage._blob_store.drop(blob)
    corrupt(cluster[2], blob)
    with pytest.raises(NoSuchBlob):
        await cluster[1].storage.tags.append("t", [[f"blob:{blob}"]])


@pytest.mark.quick
@in_cluster(3, config=COLLECTED)
async def test_no_corrupt_copy_is_taken_out_of_the_trash(cluster):
    """Regression: a tag could reference a blob that had no intact copy (seed 10537)."""
    with_calendar(cluster)
    tags = cluster[1].storage.tags
    sizes = (100_000, 200_000)
    saved, lost = [(await cluster[0].storage.blobs.put_bytes(bytes(n))).id for n in sizes]
    await asyncio.sleep(LEASE_S + 1)
    await collect(cluster)
    first, *others = cluster.nodes.values()
    for node in (first, *others):
        corrupt(node, lost)
    for node in others:
        corrupt(node, saved)
    with pytest.raises(NoSuchBlob):
        await tags.append("late", [[f"blob:{lost}"]])
    await tags.append("late", [[f"blob:{saved}"]])
    good = first.disk.files[file_path(saved)]
    await cluster.eventually(
        lambda: all(node.disk.files.get(file_path(saved)) == good for node in others)
    )


@pytest.mark.quick
@in_cluster(3)
async def test_record_accepts_missing_blobs_while_a_node_is_down(cluster):
    """Regression: a job without its pack could not be archived while a node was down."""
    gone = chunk_list_of(b"never stored").id
    await cluster.crash("n2")
    tags = cluster[0].storage.tags
    with pytest.raises(Unavailable, match="does not respond"):
        await tags.append("tag", [[f"blob:{gone}"]])
    await tags.record("record", [[f"blob:{gone}"]], owner="job@1")
    assert (await tags.get("record")).urls == ((f"blob:{gone}",),)


@pytest.mark.ci
@in_cluster(3, config=COLLECTED)
async def test_a_tag_keeps_what_a_job_made_when_the_job_is_purged(cluster):
    blobs, tags = cluster[0].storage.blobs, cluster[1].storage.tags
    own = (await blobs.put_bytes(b"its own", owner="job@1")).id
    shared = (await blobs.put_bytes(b"shared", owner="job@1")).id
    await tags.replace("archive", [[f"blob:{own}"], [f"blob:{shared}"]], owner="job@1")
    await tags.append("mine", [[f"blob:{shared}"]])
    for blob in (own, shared):
        await blobs.delete(blob, owner="job@1")
    await cluster.eventually(lambda: not cluster.replicas(own))
    assert await blobs.read(shared, limit_bytes=99) == b"shared"


@pytest.mark.ci
@in_cluster(5, config=COLLECTED)
async def test_expired_caches_and_orphan_files_are_deleted(cluster):
    with_calendar(cluster)
    data = random.Random(1).randbytes(100_000)
    blob = (await cluster[0].storage.blobs.put_bytes(data)).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    writer = next(n for n in cluster.nodes.values() if n.id not in replica_set)
    assert (await writer.storage.blobs.put_bytes(data)).id == blob
    await cluster[1].storage.tags.append("kept", [[f"blob:{blob}"]])
    await cluster.eventually(lambda: set(cluster.replicas(blob)) >= {*replica_set, writer.id})
    orphan = file_path("b3-" + 64 * "7")
    cluster[2].disk.files[orphan] = bytearray(b"unfinished")
    await asyncio.sleep(LEASE_S + 1)
    await collect(cluster)
    assert sorted(cluster.replicas(blob)) == sorted(replica_set)
    assert orphan not in cluster[2].disk.files


@pytest.mark.ci
@in_cluster(1, config=COLLECTED)
async def test_a_tagged_file_is_kept_although_the_index_has_lost_it(cluster):
    storage = cluster[0].storage
    blob = (await storage.blobs.put_bytes(bytes(100_000))).id
    await storage.tags.append("kept", [[f"blob:{blob}"]])
    await storage._blob_store._commit(blob, storage._blob_store.row(blob), None)
    await collect(cluster)
    assert file_path(blob) in cluster[0].disk.files


@pytest.mark.ci
@in_cluster(1, config=COLLECTED)
async def test_orphan_scan_yields_to_the_event_loop(cluster):
    disk, loop = cluster[0].disk, asyncio.get_running_loop()
    for number in range(5000):
        disk.files[file_path(f"b3-77{number:062}")] = bytearray()
    left = [5000]

    def watch():
        left.append(len(disk.files))
        if left[-1] < left[-2] or left[-1] == 5000:
            loop.call_soon(watch)

    async def list_and_watch(directory):
        names = await MemoryDisk.list(disk, directory)
        if len(names) == 5000:
            loop.call_soon(watch)
        return names

    disk.list = list_and_watch
    await collect(cluster)
    assert not disk.files
    assert max(before - after for before, after in itertools.pairwise(left)) <= 500


@pytest.mark.quick
@in_cluster(4, config=replace(COLLECTED, repair_interval_s=20.0))
async def test_garbage_does_not_come_back_from_a_node_that_keeps_no_data(cluster):
    """It has the cache of what was put through it, and no collection sweeps it."""
    with_calendar(cluster)
    guest = cluster.start("guest")
    guest.storage.adopt(cluster.layout)
    await guest.storage.wait_started()
    small = (await guest.storage.blobs.put_bytes(b"small")).id
    large = (await guest.storage.blobs.put_bytes(bytes(200_000))).id
    assert guest.id in cluster.replicas(small)
    await until_gone(cluster, small, large)
    await asyncio.sleep(60)
    assert not cluster.replicas(small)
    assert not cluster.replicas(large)


@pytest.mark.quick
@in_cluster(4, config=COLLECTED)
async def test_cache_is_kept_if_it_is_the_last_copy_of_a_tagged_blob(cluster):
    """The replicas have lost theirs, and are too full to receive others."""
    with_calendar(cluster)
    data = random.Random(1).randbytes(100_000)
    replica_set = cluster[0].storage.blobs.replica_set(chunk_list_of(data).id)
    writer = next(n for n in cluster.nodes.values() if n.id not in replica_set)
    blob = (await writer.storage.blobs.put_bytes(data, durability=Durability.ALL)).id
    await writer.storage.tags.append("kept", [[f"blob:{blob}"]])
    for node in map(cluster.by_id, replica_set):
        await node.storage._blob_store.drop(blob)
        node.disk.total_bytes = 1 << 20
        node.disk.files["ballast"] = bytearray(1 << 20)
    await asyncio.sleep(LEASE_S + 1)
    await collect(cluster)
    assert cluster.replicas(blob) == [writer.id]
    for node in map(cluster.by_id, replica_set):
        node.disk.files.pop("ballast")
    await cluster.eventually(lambda: set(cluster.replicas(blob)) >= set(replica_set), 120.0)
    await collect(cluster)
    assert sorted(cluster.replicas(blob)) == sorted(replica_set)


@pytest.mark.parametrize("size", [300, 100_000])
@in_cluster(6, config=COLLECTED)
async def test_garbage_is_deleted_although_one_of_its_replicas_is_full(cluster, size):
    """Regression: the full replica's stand-in restored the garbage on the other replicas."""
    with_calendar(cluster)
    data = random.Random(1).randbytes(size)
    replica_set = cluster[0].storage.blobs.replica_set(chunk_list_of(data).id)
    full = cluster.by_id(replica_set[2]).disk
    full.total_bytes, full.files["ballast"] = 1 << 20, bytearray(1 << 20)
    blob = (await cluster.by_id(replica_set[0]).storage.blobs.put_bytes(data)).id
    await cluster.eventually(lambda: len(cluster.replicas(blob)) == 3, 100.0)
    await asyncio.sleep(LEASE_S + 1)
    await collect(cluster)
    await asyncio.sleep(COLLECTED.repair_interval_s + TRASH_S)
    await collect(cluster)
    await asyncio.sleep(COLLECTED.repair_interval_s + 1)
    assert not cluster.replicas(blob)


@pytest.mark.quick
@in_cluster(3, config=COLLECTED)
async def test_unreadable_tag_that_blocks_collection_is_reported_and_deletable(cluster):
    with_calendar(cluster)
    tags = cluster[0].storage.tags
    await tags.append("damaged", [[f"raw://{number}"] for number in range(300)])
    for node in cluster.nodes.values():
        for blob, _ in node.storage._blob_store.scan("", 10):
            await node.storage._blob_store.drop(blob)
    progress = await cluster[0].storage.collector.collect()
    assert "tag damaged" in progress.failed
    await tags.delete("damaged", now=True)
    await collect(cluster)


@in_cluster(3, config=replace(COLLECTED, collection_interval_s=300.0))
async def test_collections_start_by_themselves_when_they_are_due(cluster):
    with_calendar(cluster)
    blob = (await cluster[0].storage.blobs.put_bytes(b"forgotten")).id
    await asyncio.sleep(5 * 300)
    assert not cluster.replicas(blob)
    state = await cluster[0].storage.collector.state()
    assert state.generation in (3, 4)
    assert state.last is not None
    assert not state.last.failed


@pytest.mark.ci
@in_cluster(3, config=replace(COLLECTED, collection_interval_s=300.0))
async def test_collections_go_on_after_a_clock_was_ahead(cluster):
    loop, ahead_s = asyncio.get_running_loop(), 1e7
    cluster.wall_time = lambda: 1.5e9 + ahead_s + loop.time()
    await collect(cluster)
    ahead_s = 0.0
    await asyncio.sleep(300)
    assert (await cluster[0].storage.collector.state()).generation == 2


def test_failed_collection_is_retried_with_backoff(
    world,
):
    interval_s = 6 * 3600.0

    async def story(cluster):
        async def broken(peer, body):
            raise ConnectionError(peer, body)

        with_calendar(cluster)
        sweep, cluster[2].rpc.handlers[SWEEP.name] = cluster[2].rpc.handlers[SWEEP.name], broken
        await asyncio.sleep(interval_s + 2 * DUE_CHECK_MAX_S + 1)
        tried = await cluster[0].storage.collector.state()
        assert tried.last is not None
        assert tried.last.failed
        await asyncio.sleep(interval_s / 2)
        assert 5 < (await cluster[0].storage.collector.state()).generation < 15
        cluster[2].rpc.handlers[SWEEP.name] = sweep
        await asyncio.sleep(interval_s / 2)
        done = await cluster[0].storage.collector.state()
        assert done.last is not None
        assert not done.last.failed
        await asyncio.sleep(interval_s / 4)
        assert await cluster[0].storage.collector.state() == done

    quiet = replace(COLLECTED, collection_interval_s=interval_s, repair_interval_s=interval_s)
    world(story, 3, config=quiet, limit_s=3 * interval_s)


@pytest.mark.quick
@in_cluster(3, config=COLLECTED)
async def test_a_collection_whose_collector_died_is_begun_again_soon(cluster):
    with_calendar(cluster)
    await collect(cluster)
    collector = cluster[1]
    await collector.storage.collector.start()
    await cluster.crash(collector.name)
    await asyncio.sleep(2 * DUE_CHECK_MAX_S)
    state = await cluster[0].storage.collector.state()
    assert state.last is not None
    assert state.last.generation == 3


@in_cluster(3, config=replace(COLLECTED, collection_interval_s=86400.0), limit_s=10000.0)
async def test_a_dry_run_does_not_trigger_an_early_collection(cluster):
    with_calendar(cluster)
    await asyncio.sleep(1.5 * DUE_CHECK_MAX_S)
    first = cluster.by_id(cluster.layout.nodes[0].id)  # it begins those that are due
    await first.storage.collector.collect(dry_run=True)
    await asyncio.sleep(3 * DUE_CHECK_MAX_S)
    assert (await first.storage.collector.state()).generation == 1


@pytest.mark.parametrize("collected", [False, True])
@in_cluster(3, config=COLLECTED)
async def test_a_clock_that_was_a_year_ahead_does_not_keep_garbage(cluster, *, collected):
    loop, ahead_s = asyncio.get_running_loop(), 365 * 86400.0
    cluster.wall_time = lambda: 1.5e9 + ahead_s + loop.time()
    blob = (await cluster[0].storage.blobs.put_bytes(b"x", durability=Durability.ALL)).id
    if collected:
        await asyncio.sleep(LEASE_S + 1)
        await collect(cluster)
    ahead_s = 0.0
    for _ in range(2):
        assert (await collect(cluster)).counts.keys() == {Verdict.KEEP}
    for _ in range(3):
        await asyncio.sleep(LEASE_S + 1)
        await collect(cluster)
    assert not cluster.replicas(blob)


@in_cluster(3, config=replace(COLLECTED, collection_interval_s=300.0))
async def test_dry_runs_do_not_put_off_collections(cluster):
    with_calendar(cluster)
    for _ in range(6):
        await asyncio.sleep(100)
        await collect(cluster, dry_run=True)
    assert (await cluster[0].storage.collector.state()).last is not None


@in_cluster(3, config=replace(COLLECTED, collection_interval_s=300.0))
async def test_no_node_is_asked_before_a_collection_can_be_due(cluster):
    with_calendar(cluster)
    await asyncio.sleep(300 + 2 * 50 + 1)  # a look every 50 s, and the first one sets the date
    assert (await cluster[0].storage.collector.state()).generation == 1
    cluster.network.calls.clear()
    await asyncio.sleep(200)
    assert ACCEPT.name not in cluster.network.calls
    await asyncio.sleep(100 + 50)
    assert (await cluster[0].storage.collector.state()).generation == 2


@pytest.mark.quick
@in_cluster(1, config=COLLECTED)
async def test_the_bytes_of_a_blob_with_a_corrupt_row_are_kept(cluster):
    """They may be the last there are."""
    with_calendar(cluster)
    small, large = b"small", bytes(200_000)
    blobs = [(await cluster[0].storage.blobs.put_bytes(data)).id for data in (small, large)]
    await cluster[0].storage.tags.append("kept", [[f"blob:{blob}"] for blob in blobs])
    index = cluster[0].index
    for blob in blobs:
        index.rows[ROWS + blob.encode()] = b"\xff"
    await asyncio.sleep(LEASE_S + 1)
    for _ in range(2):
        await collect(cluster)
        await asyncio.sleep(TRASH_S + 1)
    assert index.rows[INLINE + blobs[0].encode()] == small
    assert index.rows[CHUNKS + blobs[1].encode()] == chunk_list_of(large).hashes
    assert cluster[0].disk.files[file_path(blobs[1])] == large


@pytest.mark.quick
def test_corrupt_index_key_does_not_abort_a_collection(world, monkeypatch):
    monkeypatch.setattr(participant, "PAGE_ROWS", 5)

    async def story(cluster):
        with_calendar(cluster)
        blobs = [(await cluster[0].storage.blobs.put_bytes(b"%d" % n)).id for n in range(20)]
        index, first = cluster[0].index, ROWS + min(blobs).encode()
        index.fill({first[:-1] + b"\xff": index.rows.pop(first)})
        await until_gone(cluster, *sorted(blobs)[1:])

    world(story, 2, config=COLLECTED)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("row", "is_replica", "named", "held", "verdict"),
    [
        (ROW, True, False, False, Verdict.TRASH),
        (ROW, True, True, False, Verdict.KEEP),
        (ROW, True, False, True, Verdict.KEEP),
        (msgspec.structs.replace(ROW, lease=100.0), True, False, False, Verdict.KEEP),
        (msgspec.structs.replace(ROW, touched=5), True, False, False, Verdict.KEEP),
        (
            msgspec.structs.replace(ROW, trashed=Trashed(4, 70.0)),
            True,
            False,
            False,
            Verdict.REMOVE,
        ),
        (
            msgspec.structs.replace(ROW, trashed=Trashed(4, 71.0)),
            True,
            False,
            False,
            Verdict.KEEP,
        ),
        (
            msgspec.structs.replace(ROW, trashed=Trashed(5, 0.0)),
            True,
            False,
            False,
            Verdict.KEEP,
        ),
        (
            msgspec.structs.replace(ROW, trashed=Trashed(4, 70.0)),
            True,
            True,
            False,
            Verdict.RESTORE,
        ),
        (ROW, False, False, False, Verdict.KEEP),
        (msgspec.structs.replace(ROW, role=Role.CACHE), False, False, False, Verdict.REMOVE),
        (
            msgspec.structs.replace(ROW, role=Role.CACHE, lease=100.0),
            False,
            False,
            False,
            Verdict.KEEP,
        ),
        (msgspec.structs.replace(ROW, where=Where.NOWHERE), True, False, False, Verdict.KEEP),
        (
            msgspec.structs.replace(ROW, where=Where.NOWHERE, lease=99.0 - GENERATION.released_s),
            True,
            False,
            False,
            Verdict.FORGET,
        ),
    ],
)
def test_decide_returns_the_expected_verdict(row, is_replica, named, held, verdict):
    decision = decide(
        row,
        GENERATION,
        is_replica=is_replica,
        is_referenced=named,
        is_pinned=held,
        is_replicated=True,
    )
    assert decision.verdict is verdict
    assert decision.reason
    if verdict is Verdict.TRASH:
        assert decision.trashed == Trashed(5, 100.0)


@given(st.integers(0, 400), st.integers(1, 10_000))
def test_bloom_filter_has_no_false_negatives_and_few_false_positives(count, generation):
    rng = random.Random(generation)
    marks = BloomFilter(count, generation)
    added = [rng.randbytes(32) for _ in range(count)]
    for digest in added:
        marks.add(digest)
    assert all(digest in marks for digest in added)
    assert sum(rng.randbytes(32) in marks for _ in range(500)) < 25
