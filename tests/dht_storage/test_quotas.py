"""Quotas: refused with a reason before anything is stored, as far as a node knows what is used."""

import asyncio

import pytest

from peerdisco_common.codec import encode
from peerdisco_dht import BadName, Caller, Limit, OverQuota, Quota, QuotaKind
from peerdisco_dht.capacity import quotas, usage
from peerdisco_dht.capacity.quotas import COUNT_AGE_S, REGISTER, TABLE_AGE_S, QuotaTable
from tests.dht_storage.conftest import in_cluster

pytestmark = pytest.mark.ci

PREFIX = Quota(QuotaKind.PREFIX, "logs:", bytes_max=1000, tags_max=2)
OWNER = Quota(QuotaKind.OWNER, "ann", bytes_max=5000)


async def store(node, tag, size, *, owner=""):
    """What a client does."""
    storage = node.storage
    covering = await storage.quotas.find_applicable(tag, owner)
    new = not await storage.tags.exists(tag)
    await storage.quotas.admit(covering, size=size, tags=int(new))
    info = await storage.blobs.put_bytes(tag.encode() + bytes(size - len(tag)))
    await storage.tags.append(tag, [[f"blob:{info.id}"]], caller=Caller(name=owner))


@pytest.mark.parametrize(
    ("used", "more", "reason"),
    [
        ((900, 1), (100, 1), ""),
        ((900, 1), (101, 0), "900 of 1000 bytes used, 101 more requested"),
        ((0, 2), (1, 1), "2 of 2 tags used, 1 more requested"),
        ((1000, 5), (0, 0), ""),
        ((1001, 0), (0, 0), "1001 of 1000 bytes used, 0 more requested"),
    ],
)
def test_a_refusal_names_the_quota_its_limit_and_its_use(used, more, reason):
    refusal = PREFIX.explain_refusal(*used, *more)
    assert refusal == (f"quota of prefix 'logs:' exceeded: {reason}" if reason else "")


@in_cluster(4)
async def test_writes_over_a_quota_are_refused_on_every_node(cluster):
    await cluster[0].storage.quotas.set(PREFIX)
    await cluster[1].storage.quotas.set(OWNER)
    await store(cluster[1], "logs:a", 600, owner="ann")
    await store(cluster[1], "other", 4000, owner="ann")
    with pytest.raises(OverQuota, match="600 of 1000 bytes used, 500 more requested"):
        await store(cluster[2], "logs:a", 500)
    with pytest.raises(OverQuota, match="owner 'ann' exceeded: 4600 of 5000 bytes"):
        await store(cluster[0], "third", 401, owner="ann")
    await store(cluster[0], "third", 4000, owner="bob")
    await store(cluster[2], "logs:b", 100)
    with pytest.raises(OverQuota, match="2 of 2 tags used"):
        await store(cluster[2], "logs:c", 50)
    assert [used.tags for _, used in await cluster[0].storage.quotas.usage()] == [2, 2]


@in_cluster(3)
async def test_deleted_tags_free_their_quota_after_the_next_count(cluster):
    node = cluster[0]
    await node.storage.quotas.set(PREFIX)
    await store(node, "logs:a", 900)
    with pytest.raises(OverQuota):
        await store(node, "logs:a", 300)
    await node.storage.tags.delete("logs:a")
    await asyncio.sleep(COUNT_AGE_S + 1)
    with pytest.raises(OverQuota):
        await store(node, "logs:b", 300)
    await asyncio.sleep(1)
    await store(node, "logs:b", 300)


@in_cluster(3)
async def test_a_quota_that_is_changed_or_removed_holds_everywhere_soon(cluster):
    first, second = cluster[0].storage.quotas, cluster[1].storage.quotas
    await first.set(PREFIX)
    assert await second.find_applicable("logs:x", "") == [PREFIX]
    await first.set(Quota(QuotaKind.PREFIX, "logs:", bytes_max=10_000))
    larger = Quota(QuotaKind.PREFIX, "logs:", bytes_max=10_000, tags_max=PREFIX.tags_max)
    await asyncio.sleep(TABLE_AGE_S)
    await second.find_applicable("other", "")
    await asyncio.sleep(0.1)
    assert await second.find_applicable("logs:x", "") == [larger]
    assert await second.find_applicable("log", "") == []
    await second.remove(QuotaKind.PREFIX, "logs:")
    await second.remove(QuotaKind.PREFIX, "never there")
    assert await first.all() == ()


@in_cluster(3)
async def test_nothing_is_refused_while_usage_cannot_be_counted(cluster):
    await cluster[0].storage.quotas.set(PREFIX)
    covering = await cluster[0].storage.quotas.find_applicable("logs:a", "")
    await cluster.crash("n1")
    await cluster.crash("n2")
    await cluster[0].storage.quotas.admit(covering, size=10**9)


def test_node_keeps_working_when_usage_is_too_large_to_count(world, monkeypatch):
    """And it tries again after a minute only, not with each write."""
    monkeypatch.setattr(usage, "BLOBS_MAX", 1)

    async def story(cluster):
        node = cluster[0]
        for tag in ("logs:a", "logs:b"):
            await store(node, tag, 100)
        await node.storage.quotas.set(PREFIX)
        await store(node, "logs:a", 10**4)
        monkeypatch.setattr(usage, "BLOBS_MAX", 10)
        await store(node, "logs:a", 10**4)
        await asyncio.sleep(COUNT_AGE_S)
        with pytest.raises(OverQuota):
            await store(node, "logs:a", 10**4)

    world(story, 3)


@in_cluster(3)
async def test_a_stale_usage_count_stops_refusing_writes_once_counting_overflows(
    cluster, monkeypatch
):
    node = cluster[0]
    await node.storage.quotas.set(PREFIX)
    for tag in ("logs:a", "logs:b"):
        await store(node, tag, 500)
    with pytest.raises(OverQuota):
        await store(node, "logs:a", 100)
    monkeypatch.setattr(usage, "BLOBS_MAX", 1)
    await asyncio.sleep(COUNT_AGE_S)
    with pytest.raises(OverQuota):  # it begins the count that fails
        await store(node, "logs:a", 100)
    await asyncio.sleep(1)
    await store(node, "logs:a", 100)


@in_cluster(1)
async def test_invalid_quota_prefix_is_rejected_and_harmless_if_stored(cluster):
    bad = Quota(QuotaKind.PREFIX, "logs.", tags_max=1)
    with pytest.raises(BadName):
        await cluster[0].storage.quotas.set(bad)
    await cluster[0].storage.registers.create(REGISTER, encode(QuotaTable((bad,))))
    covering = await cluster[0].storage.quotas.find_applicable("logs.2026", "")
    assert covering == [bad]
    await cluster[0].storage.quotas.admit(covering, size=1)
    await asyncio.sleep(1)  # a storage that ended would be noticed now


@in_cluster(3)
async def test_unreadable_quotas_delay_no_write(cluster):
    loop = asyncio.get_running_loop()
    await cluster[0].storage.quotas.set(PREFIX)
    assert await cluster[0].storage.quotas.find_applicable("logs:a", "") == [PREFIX]
    await cluster.crash("n1")
    await cluster.crash("n2")
    await asyncio.sleep(TABLE_AGE_S + 1)
    began = loop.time()
    assert await cluster[0].storage.quotas.find_applicable("logs:a", "") == [PREFIX]
    assert loop.time() == began


@in_cluster(1)
async def test_a_count_that_takes_long_holds_writers_up_only_once(cluster, monkeypatch):
    loop, storage = asyncio.get_running_loop(), cluster[0].storage
    await storage.quotas.set(PREFIX)
    covering = await storage.quotas.find_applicable("logs:a", "")

    async def endless(_questions):
        await asyncio.sleep(3600)
        return []

    monkeypatch.setattr(storage.usage, "count", endless)
    await storage.quotas.admit(covering, size=1)
    waited = loop.time()
    for _ in range(3):
        await storage.quotas.admit(covering, size=1)
    assert loop.time() == waited


def test_number_of_quotas_is_limited(world, monkeypatch):
    monkeypatch.setattr(quotas, "QUOTAS_MAX", 2)

    async def story(cluster):
        table = cluster[0].storage.quotas
        for name in "ab":
            await table.set(Quota(QuotaKind.OWNER, name, tags_max=1))
        with pytest.raises(Limit):
            await table.set(Quota(QuotaKind.OWNER, "c", tags_max=1))

    world(story, 1)
