"""Every way in which a blob comes to need more copies creates them without waiting for a scan."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco_dht.blobs.messages import Role
from peerdisco_dht.blobs.pins import TAG_OWNER
from peerdisco_dht.blobs.replica_sets import ATTRIBUTE
from peerdisco_dht.layout.layout import SetReplicas
from peerdisco_dht.repair.requests import REQUEST
from tests.dht_storage.conftest import CONFIG, in_cluster

pytestmark = pytest.mark.ci

RARE_SCANS = replace(CONFIG, repair_interval_s=3000.0)
CONTENTS = [b"%d" % number * size for number in range(3) for size in (20, 100_000)]


def count_copies(cluster, blobs):
    """Return the distinct numbers of replicas that the blobs have on the running nodes."""
    stores = [node.storage._blob_store for node in cluster.network.up.values()]
    rows = [[store.row(blob) for store in stores if store.holds(blob)] for blob in blobs]
    return {sum(row.role is Role.REPLICA for row in some) for some in rows}


def is_cautious(cluster):
    reports = (node.storage.health.condition().repair for node in cluster.network.up.values())
    return any(report.fewest == 1 for report in reports)


def make_urls(blobs):
    return [[f"blob:{blob}"] for blob in blobs]


async def upload(cluster, replicas, node=0):
    put = cluster[node].storage.blobs.put_bytes
    return [(await put(data, replicas=replicas, owner=TAG_OWNER)).id for data in CONTENTS]


async def push(cluster, replicas=1):
    await asyncio.sleep(2)  # The first scans end.
    blobs = await upload(cluster, replicas if replicas < 3 else None)
    await cluster[0].storage.tags.append("t", make_urls(blobs), replicas=replicas)
    await settle(cluster, blobs, replicas)
    return blobs


async def settle(cluster, blobs, copies):
    await cluster.eventually(lambda: count_copies(cluster, blobs) == {copies}, 30)
    await asyncio.sleep(10)
    assert count_copies(cluster, blobs) == {copies}
    assert not is_cautious(cluster)


async def collect(cluster):
    assert not (await cluster[0].storage.collector.collect(dry_run=False)).failed


async def restart(cluster, names):
    for name in names:
        cluster.start(name).storage.adopt(cluster.layout)
    await asyncio.sleep(0.1)


async def set_attribute(cluster, _blobs):
    await cluster[1].storage.tags.set_attribute("t", ATTRIBUTE, "3")


async def delete_attribute(cluster, _blobs):
    await cluster[1].storage.tags.delete_attribute("t", ATTRIBUTE)


async def append_with_number(cluster, _blobs):
    await cluster[1].storage.tags.append("t", [], replicas=3)


async def tag_on_same_node(cluster, blobs):
    await cluster[0].storage.tags.append("u", make_urls(blobs))


async def tag_on_other_node(cluster, blobs):
    await cluster[1].storage.tags.replace("u", make_urls(blobs))


async def push_to_default_tag(cluster, _blobs):
    await cluster[0].storage.tags.append("u", [])
    await cluster[0].storage.tags.append("u", make_urls(await upload(cluster, 1)), replicas=1)


async def upload_again(cluster, _blobs):
    await upload(cluster, None, node=2)


async def raise_earlier_version(cluster, _blobs):
    await cluster[1].storage.tags.replace("t", [])
    await cluster[1].storage.tags.delete_attribute("t", ATTRIBUTE)


async def revert_to_predecessor(cluster, _blobs):
    tags = cluster[1].storage.tags
    version = (await tags.get("t")).version
    await tags.delete("t")
    await tags.append("t", [])
    await tags.revert("t", version)


async def undelete_and_raise(cluster, _blobs):
    tags = cluster[1].storage.tags
    await tags.delete("t")
    await tags.undelete("t")
    await tags.delete_attribute("t", ATTRIBUTE)


@pytest.mark.parametrize("is_collected", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        set_attribute,
        delete_attribute,
        append_with_number,
        tag_on_same_node,
        tag_on_other_node,
        push_to_default_tag,
        upload_again,
        raise_earlier_version,
        revert_to_predecessor,
        undelete_and_raise,
    ],
)
@in_cluster(4, config=RARE_SCANS)
async def test_single_copies_are_reported_until_they_are_copied(cluster, change, is_collected):
    blobs = await push(cluster)
    if is_collected:
        await collect(cluster)
    await change(cluster, blobs)
    async with asyncio.timeout(30):
        while 1 in count_copies(cluster, blobs):
            assert is_cautious(cluster)
            await asyncio.sleep(0.01)
    await settle(cluster, blobs, 3)
    await cluster[0].storage.health.repair()
    await settle(cluster, blobs, 3)


@in_cluster(4, config=RARE_SCANS)
async def test_scans_and_deletions_of_a_single_copy_tag_cause_no_copies_and_no_alarm(cluster):
    blobs = await push(cluster)
    await cluster[0].storage.health.repair()
    await settle(cluster, blobs, 1)
    await cluster[0].storage.tags.delete("t")
    assert not is_cautious(cluster)
    await cluster[0].storage.tags.undelete("t")
    await cluster[1].storage.tags.append("parent", [["tag://t"]])
    await settle(cluster, blobs, 1)


@in_cluster(4, config=RARE_SCANS)
async def test_an_increase_survives_a_crash_of_all_nodes(cluster):
    blobs = await push(cluster)

    async def refuse(_peer, _body):
        raise OSError("refused")

    for node in cluster.nodes.values():
        node.rpc.handlers[REQUEST.name] = refuse
    await delete_attribute(cluster, blobs)
    await asyncio.sleep(60)
    assert count_copies(cluster, blobs) == {1}
    assert is_cautious(cluster)
    for name in cluster.nodes:
        await cluster.crash(name)
    await restart(cluster, list(cluster.nodes))
    await settle(cluster, blobs, 3)


@in_cluster(4, config=RARE_SCANS)
async def test_a_holder_that_was_down_learns_of_an_increase(cluster):
    blobs = await push(cluster)
    holder = cluster.by_id(cluster[0].storage.blobs.replica_set(blobs[1])[0]).name
    await cluster.crash(holder)
    other = next(iter(cluster.network.up.values()))
    await other.storage.tags.delete_attribute("t", ATTRIBUTE)
    await asyncio.sleep(300)
    await restart(cluster, [holder])
    await settle(cluster, blobs, 3)


@in_cluster(5, config=RARE_SCANS)
async def test_a_number_is_raised_again_after_a_collection_has_lowered_it(cluster):
    blobs = await push(cluster, 4)
    await cluster[0].storage.tags.set_attribute("t", ATTRIBUTE, "1")
    await collect(cluster)
    for _ in range(2):  # The fourth node learns the number only when it scans.
        await cluster[0].storage.health.repair()
        await asyncio.sleep(10)
    await settle(cluster, blobs, 1)
    await cluster[0].storage.tags.set_attribute("t", ATTRIBUTE, "4")
    await settle(cluster, blobs, 4)


@in_cluster(4, config=RARE_SCANS)
async def test_a_collection_does_not_undo_an_increase_after_its_mark_phase(cluster):
    blobs = await push(cluster)
    is_raised = asyncio.Event()

    def delay(sweep):
        async def delayed(peer, body):
            await is_raised.wait()
            return await sweep(peer, body)

        return delayed

    for node in cluster.nodes.values():
        node.rpc.handlers["dht/collection/sweep"] = delay(node.rpc.handlers["dht/collection/sweep"])
    collecting = asyncio.create_task(collect(cluster))
    await cluster.eventually(lambda: "dht/collection/sweep" in cluster.network.calls, per_s=100)
    await delete_attribute(cluster, blobs)
    await asyncio.sleep(0.3)
    is_raised.set()
    await collecting
    await settle(cluster, blobs, 3)


@in_cluster(4, config=RARE_SCANS)
async def test_an_upload_is_raised_again_if_a_collection_precedes_its_tag(cluster):
    blobs = await push(cluster)
    await upload(cluster, None)
    await collect(cluster)
    await settle(cluster, blobs, 1)
    await tag_on_same_node(cluster, blobs)
    await settle(cluster, blobs, 3)


@in_cluster(4, config=RARE_SCANS)
async def test_a_blob_with_few_copies_does_not_replace_an_upload(cluster):
    blobs = await push(cluster, 2)
    assert await cluster[0].storage.blobs.pin_existing(blobs, owner="job") == []


@in_cluster(6, config=RARE_SCANS)
async def test_a_changed_default_keeps_the_highest_request(cluster):
    blobs = await push(cluster, 4)
    await tag_on_other_node(cluster, blobs)
    await collect(cluster)
    cluster.change(SetReplicas(5))
    await cluster.hand_over()
    await settle(cluster, blobs, 5)
    await cluster[0].storage.tags.set_attribute("t", ATTRIBUTE, "5")
    await collect(cluster)
    cluster.change(SetReplicas(3))
    await cluster.hand_over()
    await asyncio.sleep(30)
    await settle(cluster, blobs, 5)
