"""Usage: what tags hold, each blob once."""

import asyncio

import pytest

from peerdisco_dht import Caller, Durability, Unavailable, UsageQuery, Used
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.capacity import usage
from peerdisco_dht.pacing import STEP
from tests.dht_storage.conftest import in_cluster

pytestmark = pytest.mark.ci


async def put(cluster, size, seed):
    data = bytes([seed]) * size
    info = await cluster[0].storage.blobs.put_bytes(data, durability=Durability.ALL)
    return f"blob:{info.id}"


@in_cluster(5)
async def test_each_blob_counts_once_per_query(cluster):
    small, large = await put(cluster, 10, 1), await put(cluster, 100_000, 2)
    tags = cluster[1].storage.tags
    await tags.append("logs:a", [[small], [large]], caller=Caller(name="ann"))
    await tags.append("logs:b", [[small], ["tag://logs:a"], ["http://x/"]])
    await tags.append("other", [[large]], caller=Caller(name="ann"))
    questions = [UsageQuery("logs:"), UsageQuery(owner="ann"), UsageQuery("o"), UsageQuery("none")]
    assert await cluster[2].storage.usage.count(questions) == [
        Used(2, 2, 100_010),
        Used(2, 2, 100_010),
        Used(1, 1, 100_000),
        Used(),
    ]
    await tags.delete("logs:a")
    assert await cluster[2].storage.usage.count([UsageQuery("logs:")]) == [Used(1, 1, 10)]


@in_cluster(3)
async def test_segments_of_long_tags_count_and_protected_tags_too(cluster):
    tags = cluster[0].storage.tags
    urls = [[f"http://x/{number}"] for number in range(1000)]
    await tags.append("long", urls, caller=Caller("secret"))
    (used,) = await cluster[1].storage.usage.count([UsageQuery("long")])
    assert (used.tags, used.blobs, used.unknown) == (1, 1, 0)
    assert used.bytes > 5000


def test_counting_many_blobs_lets_other_tasks_run(world, monkeypatch):
    looked_at = 0

    def counted(blob):
        nonlocal looked_at
        looked_at += 1
        return partition_of_blob(blob)

    monkeypatch.setattr(usage, "partition_of_blob", counted)

    async def story(cluster):
        nonlocal looked_at
        storage = cluster[0].storage
        urls = [[f"blob:b3-{number:064x}"] for number in range(5000)]
        await storage.tags.replace("t", urls, missing_ok=True)
        counting = asyncio.create_task(storage.usage.count([UsageQuery("t")]))
        while not counting.done():
            looked_at = 0
            await asyncio.sleep(0)
            assert looked_at <= STEP
        assert counting.result()[0].unknown == 5000

    world(story, 1)


@in_cluster(3)
async def test_incomplete_usage_count_raises_an_error(cluster):
    await cluster[0].storage.tags.append("t", [["http://x/"]])
    await cluster.crash("n1")
    await cluster.crash("n2")
    with pytest.raises(Unavailable):
        await cluster[0].storage.usage.count([UsageQuery("t")])
