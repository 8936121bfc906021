"""Entries in the tags of a real storage, in virtual time."""

import asyncio
import random

import pytest
from msgspec.structs import replace

from peerdisco.messages import JobSpec, Recipe, Reuse
from peerdisco.node.output_cache import entries as module
from peerdisco.node.output_cache.entries import EntryTags, NotCached
from peerdisco.node.output_cache.names import cache_tag, resume_tag
from peerdisco.node.output_cache.sweeper import ReuseConfig, Sweeper
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Finished, Output, SideResults, StoredTask
from peerdisco_common.urls import blob_id, blob_url
from peerdisco_dht import Denied, Quota, QuotaKind, TokenKind
from tests.dht_storage.conftest import in_cluster

DAY = 86400.0
MISSING = "blob:b3-" + "0" * 64


def spec_of(name="count@1", *, owner="ada@here", days=7, **parts):
    recipe = Recipe(repr(parts), tuple(parts.items()))
    stages = (StageSpec("map", Grouping.SPLIT),)
    reuse = Reuse((recipe,), days * DAY)
    return JobSpec(name, owner, stages, (), 0, "3.11", reuse=reuse, resumable_s=DAY)


def key(number):
    return random.Random(number).randbytes(16)


def stored(number, blob=""):
    return StoredTask(key(number), Finished((Output(0, "segment://n/p", 10, number),)), 0.0, blob)


class Cache:
    """The entries of each node, and a calendar that the test turns."""

    def __init__(self, cluster, spec=None):
        self.cluster, self.now = cluster, 1.5e9
        cluster.wall_time = lambda: self.now
        self.spec = spec or spec_of()
        self.tag = cache_tag(self.spec, 0)
        self.storage = cluster[0].storage
        self.of = [
            EntryTags(node.storage, cluster.wall_time, cluster.rng.randbytes)
            for node in cluster.nodes.values()
        ]
        self.entries = self.of[0]
        self.sweeper = Sweeper(self.of[1], lambda: True, cluster.wall_time, ReuseConfig())

    async def opened(self):
        await self.entries.open(self.spec, 0)
        return self

    async def blob(self, text, owner=None):
        info = await self.storage.blobs.put_bytes(text.encode(), owner=owner or self.tag)
        return blob_url(info.id)

    async def add(self, number):
        url = await self.blob(f"output {number}")
        await self.entries.add(self.tag, [stored(number, url)])
        return url

    async def numbers(self, tag=None):
        found = await self.of[2].read(tag or self.tag)
        return sorted(one.outcome.outputs[0].records for one in found.values())

    async def has(self, url):
        await asyncio.sleep(1)
        return bool(self.cluster.replicas(blob_id(url)))

    async def pass_days(self, days):
        for _ in range(days):
            self.now += DAY + 1
            await self.sweeper.sweep()
            assert not (await self.storage.collector.collect()).failed


@in_cluster(3)
async def test_all_blobs_of_an_entry_outlive_their_job_and_go_with_the_entry(cluster):
    cache = await Cache(cluster).opened()
    urls = kept, result, side = [await cache.blob(text, "count@1") for text in "krs"]
    logged = blob_url(await cache.storage.blobs.admit(b"logged"))
    outcome = Finished(
        (Output(0, result, 1, 1), Output(1, logged, 6, 1)),
        side_results=SideResults(side, 1, ("a",)),
        logged_results=(b"logged",),
    )
    await cache.entries.add(cache.tag, [StoredTask(key(1), outcome, 0.0, kept)])
    for url in [*urls, logged]:
        await cache.storage.blobs.delete(blob_id(url), owner="count@1")

    await cache.pass_days(6)
    assert [await cache.has(url) for url in [*urls, logged]] == [True] * 4
    assert (await cache.of[1].read(cache.tag))[key(1)].outcome.outputs == outcome.outputs
    await cache.pass_days(1)
    assert [await cache.has(url) for url in [*urls, logged]] == [False] * 4
    assert await cache.entries.names() == ([], True)


@in_cluster(3)
async def test_a_daily_job_over_a_rolling_window_does_not_grow(cluster):
    cache, urls = Cache(cluster, spec_of(days=2)), []
    for day in range(12):
        await cache.entries.open(spec_of(f"count@{day}", days=2), 0)
        urls.append(await cache.add(day))
        await cache.entries.used(cache.tag, [key(n) for n in range(max(0, day - 3), day)])
        await cache.pass_days(1)
    assert await cache.numbers() == [8, 9, 10, 11]
    assert [day for day, url in enumerate(urls) if await cache.has(url)] == [8, 9, 10, 11]
    assert (await cache.storage.tags.get(cache.tag)).entries == 4


@pytest.mark.ci
@in_cluster(3)
async def test_a_cache_tag_is_compacted_only_when_usage_rows_outweigh_its_entries(cluster):
    cache = await Cache(cluster).opened()
    await cache.entries.add(cache.tag, [stored(number) for number in range(300)])
    rows = []
    for _ in range(30):
        cache.now += DAY
        await cache.entries.used(cache.tag, list(await cache.entries.read(cache.tag)))
        rows.append((await cache.storage.tags.get(cache.tag)).entries)
    assert rows[:10] == list(range(301, 311))
    assert rows[-1] < 320
    assert await cache.numbers() == list(range(300))


@pytest.mark.quick
@in_cluster(3)
async def test_entries_expire_after_the_longest_lifetime_even_before_a_sweep(cluster):
    cache = await Cache(cluster).opened()
    await cache.entries.open(spec_of("brief@1", days=1), 0)
    await cache.add(1)
    cache.now += 6 * DAY
    assert await cache.numbers() == [1]
    cache.now += 2 * DAY
    assert await cache.numbers() == []


@in_cluster(3)
async def test_nodes_add_at_once_while_entries_are_removed(cluster):
    cache = await Cache(cluster).opened()
    await cache.add(1000)

    async def add(node):
        for number in range(node, 300, 3):
            await cache.of[node].add(cache.tag, [stored(number)])
            await asyncio.sleep(cluster.rng.uniform(0, 0.2))

    await asyncio.gather(*map(add, range(3)), cache.entries.remove(cache.tag, {key(1000)}))
    assert await cache.numbers() == list(range(300))


@pytest.mark.quick
@in_cluster(3)
async def test_missing_blobs_and_damaged_rows_harm_no_other_entry(cluster):
    cache = await Cache(cluster).opened()
    await cache.entries.add(cache.tag, [stored(1, MISSING), stored(2), stored(3)])
    good = (await cache.storage.tags.get(cache.tag)).urls[1][0]
    head, _, data = good.rpartition(":")
    other = head.replace(key(2).hex(), key(9).hex())
    damaged = [
        f"{other}:{data}",
        f"{head.replace(key(2).hex(), key(8).hex())}:{data[:-8]}",
        "stored:nan:1:00:AAAA",
        "stored:x",
        "used:1.0:é",
        "http://example.invalid/",
    ]
    await cache.storage.tags.append(cache.tag, [(), *((row,) for row in damaged)])
    assert await cache.numbers() == [1, 2, 3]
    assert len(await cache.entries.remove(cache.tag, {key(2)})) == 1
    assert await cache.numbers() == [1, 3]


@pytest.mark.quick
@in_cluster(3)
async def test_the_newest_entry_of_a_key_wins_and_the_sweep_frees_the_others(cluster):
    cache = await Cache(cluster).opened()
    old = await cache.add(1)
    await cache.entries.add(cache.tag, [replace(stored(2), key=key(1))])
    assert await cache.numbers() == [2]
    await cache.sweeper.sweep()
    assert await cache.numbers() == [2]
    assert not await cache.has(old)


@pytest.mark.ci
@in_cluster(3)
async def test_removing_entries_frees_only_blobs_without_another_owner(cluster):
    cache = await Cache(cluster).opened()
    own, shared, result = [await cache.add(number) for number in range(3)]
    await cache.entries.add(cache.tag, [stored(3, shared)])
    await cache.blob("output 2", "count@1")
    await cache.entries.remove(cache.tag, {key(0), key(1), key(2)})
    assert [await cache.has(url) for url in (own, shared, result)] == [False, True, True]
    await cache.entries.drop(cache.tag)
    assert [await cache.has(url) for url in (shared, result)] == [False, True]
    with pytest.raises(NotCached, match="was dropped"):
        await cache.add(4)
    assert await cache.entries.names() == ([], True)


@pytest.mark.quick
@in_cluster(3)
async def test_over_a_quota_nothing_is_cached_and_all_tasks_give_one_warning(cluster):
    cache = await Cache(cluster).opened()
    await cache.storage.quotas.set(Quota(QuotaKind.OWNER, "ada@here", 20, 1))
    await cache.add(1)
    await cache.add(2)
    reasons = set()
    for number in (3, 4000):
        url = await cache.blob(f"output {number}")
        with pytest.raises(NotCached, match="quota of owner 'ada@here' exceeded") as refusal:
            await cache.entries.add(cache.tag, [stored(number, url)])
        reasons.add(str(refusal.value))
        assert not await cache.has(url)
    assert len(reasons) == 1
    assert await cache.numbers() == [1, 2]
    await cache.entries.open(spec_of(map="other"), 0)
    assert await cache.entries.names() == ([cache.tag], True)


@pytest.mark.ci
@in_cluster(3)
async def test_beyond_the_limits_an_entry_is_a_miss(cluster, monkeypatch):
    cache = await Cache(cluster).opened()
    rng = random.Random(1)

    def with_outputs(number, count):
        outputs = (Output(n, f"segment://n/{rng.random()}", 1, number) for n in range(count))
        return StoredTask(key(number), Finished(tuple(outputs)), 0.0)

    await cache.entries.add(cache.tag, [with_outputs(1, 10_000)])
    monkeypatch.setattr(module, "ROW_CHARACTERS_MAX", 10_000)
    monkeypatch.setattr(module, "ROWS_MAX", 3)
    with pytest.raises(NotCached, match="full"):
        await cache.entries.add(cache.tag, [with_outputs(2, 2_000), *map(stored, (3, 4, 5))])
    assert await cache.numbers() == [1, 3, 4]


@in_cluster(3)
async def test_resume_entries_of_a_failed_job_are_replaced_and_expire(cluster):
    cache, tag = Cache(cluster), resume_tag("count@1", 0)
    await cache.entries.keep(cache.spec, 0, [stored(1)])
    await cache.entries.keep(cache.spec, 0, [stored(n, MISSING) for n in range(2, 5000)])
    await cache.sweeper.sweep()
    assert await cache.numbers(tag) == list(range(2, 5000))
    assert (await cache.storage.tags.get(tag, brief=True)).owner == "ada@here"
    await cache.pass_days(1)
    assert await cache.entries.names() == ([], True)


@pytest.mark.quick
@in_cluster(3)
async def test_a_miss_names_the_changed_fingerprint_parts_per_job_name_and_owner(cluster):
    entries = Cache(cluster).entries
    assert await entries.open(spec_of("a@1", map="1", params="1", numpy="1"), 0) == ""
    assert await entries.open(spec_of("b@2", map="2"), 0) == ""
    assert await entries.open(spec_of("a@3", owner="ben@here", map="3"), 0) == ""
    for _ in range(2):
        assert await entries.open(spec_of("a@4", map="1", params="2", pandas="1"), 0) == (
            "Changed in stage map since job a@1: params, pandas (new), numpy (gone)"
        )
    same = spec_of("a@5", map="1", params="2", pandas="1")
    assert "is as in job a@4, but nothing of it is cached" in await entries.open(same, 0)
    await Cache(cluster, same).add(1)
    assert await entries.open(replace(same, name="a@6"), 0) == ""


@pytest.mark.ci
@in_cluster(3)
async def test_only_nodes_can_read_the_cache_of_protected_inputs(cluster):
    cache = await Cache(cluster, replace(spec_of(), protected_tags=("secret",))).opened()
    await cache.add(1)
    await cache.of[1].used(cache.tag, [key(1)])
    assert await cache.numbers() == [1]
    assert await cache.numbers(cache_tag(spec_of(), 0)) == []
    with pytest.raises(Denied):
        await cache.storage.tags.get(cache.tag)
    with pytest.raises(Denied):
        await cache.storage.tags.set_token(cache.tag, TokenKind.READ, None)
    await cache.pass_days(7)
    assert await cache.entries.names() == ([], True)


@pytest.mark.quick
@in_cluster(3)
async def test_a_sweep_reads_no_tag_before_it_is_due(cluster, monkeypatch):
    cache = await Cache(cluster).opened()
    await cache.add(1)
    await cache.sweeper.sweep()
    monkeypatch.setattr(cluster[1].storage.tags, "get", None)
    cache.now += DAY / 2
    await cache.sweeper.sweep()
