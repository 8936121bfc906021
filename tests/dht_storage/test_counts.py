"""The nodes' counts of copies follow the disks, without any periodic scan."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco_dht import Durability, RemoveNodes
from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_dht.blobs.putting import PutOptions
from peerdisco_dht.blobs.sending import Sender
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.repair import core, lost, missing, repair
from peerdisco_dht.tags.head import segments
from tests.dht_storage.collecting import collect
from tests.dht_storage.conftest import CONFIG, in_cluster
from tests.dht_storage.repairing import LARGE, all_in_place, fill, put_with_a_cache, replica_set_of

pytestmark = pytest.mark.ci

UNSCANNED = replace(CONFIG, repair_interval_s=36_000.0, collection_interval_s=1e9)


def reports(cluster):
    return [node.storage.health.condition().repair for node in cluster.network.up.values()]


def lacking(cluster):
    return sum(report.lacking for report in reports(cluster))


def is_calm(cluster):
    return not any(
        report.lacking_copies or report.fewest or report.is_counting for report in reports(cluster)
    )


def on_disk(node, blobs):
    return sum(len(node.disk.files.get(file_path(blob), b"")) == LARGE for blob in blobs)


async def restart(cluster, name, change=lambda files: None):
    """Restart a node, and let `change` alter its files in between."""
    await cluster.crash(name)
    change(cluster.durable[cluster.nodes[name].id][2])
    node = cluster.start(name)
    await node.storage.wait_started()
    return node


async def put_many(cluster, count):
    blobs = cluster[0].storage.blobs
    return [(await blobs.put_bytes(b"%d" % number)).id for number in range(count)]


@pytest.mark.quick
@in_cluster(3, config=UNSCANNED)
async def test_files_that_vanish_while_a_node_is_stopped_are_reported_and_replaced(cluster):
    blobs = await fill(cluster, 4)

    def damage(files):
        del files[file_path(blobs[0])]
        files[file_path(blobs[1])] = files[file_path(blobs[1])][:-1]

    node = await restart(cluster, "n1", damage)
    assert node.storage.health.condition().repair.since != cluster.layout.since
    await cluster.eventually(lambda: on_disk(node, blobs) == 4 and is_calm(cluster), 20.0)
    assert [0, 0, 2] == sorted(report.missing_files for report in reports(cluster))
    assert node.storage.health.condition().repair.since == cluster.layout.since


@in_cluster(3, config=UNSCANNED)
async def test_files_that_vanish_from_a_running_node_are_replaced(cluster, monkeypatch):
    monkeypatch.setattr(missing, "BATCH_MAX", 2)
    monkeypatch.setattr(missing, "LOST_MAX", 3)  # The other nodes' scans must find the rest.
    blobs = await fill(cluster, 8)
    await asyncio.sleep(5.0)
    cluster[2].disk.files.clear()
    await cluster.eventually(lambda: on_disk(cluster[2], blobs) == 8 and is_calm(cluster), 30.0)


@in_cluster(1, config=UNSCANNED)
async def test_the_only_copy_counts_again_when_its_file_is_put_back(cluster):
    (blob,) = await fill(cluster, 1)
    await cluster[0].storage.tags.append("orders", [[f"blob:{blob}"]])
    saved = dict(cluster[0].disk.synced)
    node = await restart(cluster, "n0", dict.clear)
    search = node.storage.lost_blobs
    await cluster.eventually(lambda: search.findings and search.findings.blobs == 1, 20.0)
    for months in (2, 4, 6):
        cluster.wall_time = lambda months=months: 1.5e9 + months * 30 * 86400.0
        await collect(cluster)
    node = await restart(cluster, "n0", lambda files: files.update(saved))
    search = node.storage.lost_blobs
    await cluster.eventually(lambda: search.findings == lost.Findings(), 30.0)
    assert len(await node.storage.blobs.read(blob, limit_bytes=LARGE)) == LARGE


@pytest.mark.quick("all tracked")
@pytest.mark.parametrize("limit", [None, 4], ids=["all tracked", "more than are tracked"])
@in_cluster(3, config=UNSCANNED)
async def test_blobs_that_a_full_disk_refuses_are_counted_until_space_returns(
    cluster, monkeypatch, limit
):
    if limit:
        monkeypatch.setattr(core, "RECORDS_MAX", limit)
        monkeypatch.setattr(core, "PENDING_MAX", limit)
    disk = cluster[2].disk
    total_bytes = disk.total_bytes
    disk.files["filler"] = bytearray(1000)
    disk.total_bytes = 1000
    await asyncio.sleep(2.0)
    blobs = await put_many(cluster, 20)
    await asyncio.sleep(150.0)
    if limit:
        assert lacking(cluster)
        assert any(report.is_counting for report in reports(cluster))
    else:
        assert lacking(cluster) == 20
    assert {report.lacking_copies for report in reports(cluster)} == {0, 2}
    disk.total_bytes = total_bytes
    await cluster.eventually(lambda: all_in_place(cluster, blobs) and is_calm(cluster), 30.0)


@in_cluster(3, config=UNSCANNED)
async def test_a_short_outage_during_many_uploads_leaves_no_shortage(cluster, monkeypatch):
    monkeypatch.setattr(core, "PENDING_MAX", 4)
    monkeypatch.setattr(core, "RECORDS_MAX", 4)
    await asyncio.sleep(5.0)
    cluster.network.island[cluster[2].id] = 1
    blobs = await put_many(cluster, 30)
    await asyncio.sleep(300.0)
    cluster.network.island.clear()
    await cluster.eventually(lambda: all_in_place(cluster, blobs) and is_calm(cluster), 40.0)


async def start_outage(cluster, blob_count):
    """Store blobs, and stop the third node until the survivors have counted them."""
    blobs = await fill(cluster, blob_count, 100)
    await cluster.crash("n2")
    await cluster.eventually(lambda: lacking(cluster) == blob_count, 30.0)
    await asyncio.sleep(10.0)
    return blobs


@pytest.mark.quick
@in_cluster(3, config=UNSCANNED)
async def test_copies_that_only_a_dead_node_lacks_are_hardly_checked_until_it_returns(
    cluster, monkeypatch
):
    monkeypatch.setattr(repair, "BATCH_MAX", 2)
    blobs = await start_outage(cluster, 30)
    asked = []
    hold = Sender.hold

    async def count_holds(sender, node, holds):
        asked.extend(holds)
        return await hold(sender, node, holds)

    monkeypatch.setattr(Sender, "hold", count_holds)
    await asyncio.sleep(3 * repair.SLOW_POLL_S)
    assert 0 < len(asked) <= 3 * 2 * 2, "three slow polls of one batch on each survivor"
    blobs += await put_many(cluster, 5)
    await cluster.eventually(lambda: lacking(cluster) == 35, 5.0)
    cluster.start("n2")
    await cluster.eventually(lambda: all_in_place(cluster, blobs) and is_calm(cluster), 10.0)


@in_cluster(3, config=UNSCANNED)
async def test_a_waiting_blob_is_repaired_although_no_node_reports_its_next_loss(
    cluster, monkeypatch
):
    monkeypatch.setattr(repair, "BATCH_MAX", 2)
    blobs = await start_outage(cluster, 6)
    for blob in blobs:
        await cluster[1].storage._blob_store.drop(blob)
    await cluster.eventually(lambda: all(map(cluster[1].holds, blobs)), 7 * repair.SLOW_POLL_S)


@in_cluster(3, config=UNSCANNED)
async def test_a_waiting_blob_stops_counting_when_it_is_deleted(cluster, monkeypatch):
    monkeypatch.setattr(repair, "SLOW_POLL_S", 1e9)
    blobs = cluster[0].storage.blobs
    blob = (await blobs.put_bytes(b"result", owner="job", durability=Durability.ALL)).id
    await asyncio.sleep(30.0)
    await cluster.crash("n2")
    await cluster.eventually(lambda: lacking(cluster) == 1, 30.0)
    await asyncio.sleep(10.0)
    await blobs.delete(blob, owner="job")
    assert is_calm(cluster)


@in_cluster(3, config=UNSCANNED)
async def test_a_copy_that_is_removed_during_its_first_check_is_not_counted(cluster, monkeypatch):
    monkeypatch.setattr(repair, "SLOW_POLL_S", 1e9)
    (blob,) = await fill(cluster, 1)
    await asyncio.sleep(30.0)
    await cluster.crash("n2")
    hold = Sender.hold

    async def remove_meanwhile(sender, node, holds):
        responses = await hold(sender, node, holds)
        for survivor in (cluster[0], cluster[1]):
            await survivor.storage._blob_store.drop(blob)
        return responses

    monkeypatch.setattr(Sender, "hold", remove_meanwhile)
    await cluster.eventually(lambda: not cluster.replicas(blob), 30.0)
    await asyncio.sleep(1.0)
    assert is_calm(cluster)


@in_cluster(3, config=UNSCANNED)
async def test_a_waiting_blob_stops_counting_when_it_needs_fewer_copies(cluster, monkeypatch):
    monkeypatch.setattr(repair, "SLOW_POLL_S", 1e9)
    blobs = await start_outage(cluster, 12)
    replica_set = cluster[0].storage.blobs.replica_set
    blob = next(blob for blob in blobs if replica_set(blob)[-1] == cluster[2].id)
    for survivor in (cluster[0], cluster[1]):
        await survivor.storage._blob_store.set_replicas(blob, 2)
    await cluster.eventually(lambda: lacking(cluster) == 11, 10.0)


@in_cluster(3, config=UNSCANNED)
async def test_a_blob_that_is_purged_and_stored_again_raises_no_alarm(cluster):
    """Regression: the count of one copy from before the purge stayed until the next scan."""
    blobs = cluster[1].storage.blobs
    blob = (await blobs.put_bytes(b"result", owner="first", durability=Durability.ALL)).id
    await cluster.crash("n0")
    await blobs.delete(blob, owner="first")
    node = cluster.start("n0")
    await cluster.eventually(lambda: not node.holds(blob), 10.0)
    await blobs.put_bytes(b"result", owner="second", durability=Durability.ALL)
    assert is_calm(cluster)


@in_cluster(4, config=UNSCANNED)
async def test_the_replicas_complete_an_upload_whose_diskless_writer_has_vanished(cluster):
    cluster.change(RemoveNodes((cluster[0].id,)))
    await cluster.hand_over()
    data = b"orphan"
    store = cluster[0].storage._blob_store
    whole = store.whole_copy(data, cluster[0].storage.blobs._putter._make_pins(PutOptions()))
    await asyncio.sleep(5.0)
    for replica in cluster[0].storage.blobs.replica_set(whole.id)[:2]:
        await cluster[0].storage._repair._sender.send_whole(replica, whole)
    await cluster.eventually(lambda: all_in_place(cluster, [whole.id]), 10.0)


@in_cluster(4, config=UNSCANNED)
async def test_a_restarted_writer_does_not_count_its_cache_as_the_third_copy(cluster):
    await asyncio.sleep(5.0)
    blob, writer, replicas = await put_with_a_cache(cluster, 300)
    await replicas[0].storage._blob_store.drop(blob)  # The writer has failed before sending it.
    await restart(cluster, writer.name)
    await cluster.eventually(lambda: all_in_place(cluster, [blob]), 10.0)


@in_cluster(3, config=UNSCANNED)
async def test_the_survivors_complete_an_upload_whose_writer_stays_down(cluster):
    await asyncio.sleep(5.0)
    (blob,) = await fill(cluster, 1)
    await cluster[2].storage._blob_store.drop(blob)  # The writer has failed before sending it.
    await cluster.crash("n0")
    await cluster.eventually(lambda: cluster[2].holds(blob), 30.0)


@in_cluster(1, config=UNSCANNED)
async def test_lost_blobs_are_counted_in_more_tags_than_are_remembered(cluster, monkeypatch):
    monkeypatch.setattr(lost, "TAGS_MAX", 2)
    monkeypatch.setattr(lost, "TAGS_AT_A_TIME", 2)
    blobs = await fill(cluster, 6)
    tags = cluster[0].storage.tags
    for number, blob in enumerate(blobs):
        await tags.append(f"day{min(number, 4)}", [[f"blob:{blob}"]])
    await tags.append("intact", [["raw://text"]])
    node = await restart(cluster, "n0", dict.clear)
    search = node.storage.lost_blobs

    def has_found(blobs, tags):
        return search.findings and (blobs, tags) == (search.findings.blobs, search.findings.tags)

    await cluster.eventually(lambda: has_found(6, 5), 20.0)
    checked = await search.check_page("", "day2", 10)
    assert {tag: loss.count for tag, loss in checked.losses.items()} == {"day3": 1, "day4": 2}
    await node.storage.tags.delete("day4")
    await cluster.eventually(lambda: has_found(4, 4), 20.0)
    for tag in ("day1", "day2", "day3"):
        await node.storage.tags.delete(tag)
    await cluster.eventually(lambda: has_found(1, 1), 20.0)
    await node.storage.tags.undelete("day4")
    search.check_soon("day4")
    await cluster.eventually(lambda: has_found(3, 2), 20.0)


@in_cluster(3, config=UNSCANNED)
async def test_a_request_for_a_search_is_repeated_if_it_is_lost(cluster, monkeypatch):
    storage = cluster[0].storage
    await storage.tags.append("day", [[f"blob:{blob}"] for blob in await fill(cluster, 1)])
    await asyncio.sleep(10.0)
    call = StorageContext.call
    recovery_at = asyncio.get_running_loop().time() + 60.0

    async def call_unreliably(context, node, method, *arguments, **options):
        if method is missing.SEARCH and asyncio.get_running_loop().time() < recovery_at:
            raise ConnectionError("the request was lost")
        return await call(context, node, method, *arguments, **options)

    monkeypatch.setattr(StorageContext, "call", call_unreliably)
    nodes = [cluster[number] for number in range(3)]
    for node in nodes:
        node.disk.files.clear()
    searches = [node.storage.lost_blobs for node in nodes]
    await cluster.eventually(lambda: any(s.findings and s.findings.blobs for s in searches), 120.0)


@in_cluster(3, config=UNSCANNED)
async def test_each_series_of_failed_searches_causes_one_warning(cluster, monkeypatch, caplog):
    search = lost.LostBlobs._search
    failures = 0

    async def search_unreliably(self, earlier):
        nonlocal failures
        if failures:
            failures -= 1
            raise Unavailable("the tags cannot be listed")
        return await search(self, earlier)

    monkeypatch.setattr(lost.LostBlobs, "_search", search_unreliably)
    limit = lost.WARNING_FAILURES
    for count, total in ((limit - 1, 0), (limit - 1, 0), (3 * limit, 1), (limit, 2)):
        failures = count
        await asyncio.sleep(60.0)
        assert not failures
        warnings = [record.message for record in caplog.records if record.levelname == "WARNING"]
        assert total == sum("event=lost_blob_search_failed" in message for message in warnings)


@in_cluster(1, config=UNSCANNED)
async def test_a_tag_whose_entries_are_lost_is_reported(cluster):
    storage = cluster[0].storage
    for start in range(0, 3000, 500):
        await storage.tags.append("long", [[f"raw://{n:0100}"] for n in range(start, start + 500)])
    await asyncio.sleep(10.0)
    _, head = await storage.tags._head("long", stale_ok=False)
    await storage._blob_store.drop(segments(head)[0])
    checked = await storage.lost_blobs.check_page("", "", 10)
    assert checked.is_complete
    assert checked.losses["long"].first == segments(head)[0]


@in_cluster(1, config=UNSCANNED)
async def test_a_search_is_incomplete_if_the_files_cannot_be_checked(cluster, monkeypatch):
    (blob,) = await fill(cluster, 1)
    storage = cluster[0].storage
    await storage.tags.append("orders", [[f"blob:{blob}"]])
    assert (await storage.lost_blobs.check_page("", "", 10)).is_complete

    async def fail(_):
        raise OSError("the disk has failed")

    monkeypatch.setattr(cluster[0].disk, "sizes", fail)
    assert not (await storage.lost_blobs.check_page("", "", 10)).is_complete


@in_cluster(6, config=UNSCANNED)
async def test_copies_are_counted_and_sent_although_some_replicas_missed_the_raised_number(cluster):
    blobs = await fill(cluster, 12)
    await cluster.eventually(lambda: all_in_place(cluster, blobs), 20.0)
    nodes = list(cluster.network.up.values())
    total_bytes = nodes[0].disk.total_bytes
    for node in nodes:
        node.disk.total_bytes = 1000
    await asyncio.sleep(2.0)
    for blob in blobs:
        informed = next(node for node in nodes if node.id in replica_set_of(cluster, blob))
        await informed.storage._blob_store.set_replicas(blob, 6)
        informed.storage._repair.check_soon(blob)
    await asyncio.sleep(30.0)
    assert lacking(cluster) == 12
    for node in nodes[:-1]:
        node.disk.total_bytes = total_bytes
    await asyncio.sleep(30.0)
    assert [12] * 5 == [on_disk(node, blobs) for node in nodes[:-1]]
    assert 12 - on_disk(nodes[-1], blobs) == lacking(cluster) > 0
    nodes[-1].disk.total_bytes = total_bytes
    await cluster.eventually(lambda: on_disk(nodes[-1], blobs) == 12 and is_calm(cluster), 30.0)
