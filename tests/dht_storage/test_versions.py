"""Earlier versions of tags: reading, restoring, tokens, size, expiry and the space budget."""

import asyncio
import random
from dataclasses import replace

import pytest

from peerdisco_common.codec import encode
from peerdisco_dht import Caller, Conflict, Denied, NoSuchTag, TokenKind
from peerdisco_dht.capacity.usage import UsageQuery
from peerdisco_dht.errors import NoSuchVersion
from peerdisco_dht.versions import pages, rules, versioned_tags
from tests.dht_storage.collecting import LEASE_S, TRASH_S, collect, with_calendar
from tests.dht_storage.conftest import in_cluster
from tests.dht_storage.quarantine import COLLECTED, QUARANTINE_S


@pytest.fixture
def small_pages(monkeypatch):
    monkeypatch.setattr(pages, "RECENT_BYTES", 400)
    monkeypatch.setattr(versioned_tags, "LISTED_MAX", 20)


async def readable(tags, name="a", **options):
    numbers, before = [], 0
    while True:
        listing = await tags.versions(name, before=before, **options)
        numbers += [event.version for event, is_readable in listing.versions if is_readable]
        if not (before := listing.next):
            return numbers


async def write_blob(cluster, data, name="a"):
    blob = (await cluster[0].storage.blobs.put_bytes(data)).id
    await cluster[0].storage.tags.replace(name, [[f"blob:{blob}"]])
    return blob


async def collect_garbage(cluster, node=0):
    for _ in range(3):
        await asyncio.sleep(LEASE_S + TRASH_S)
        await collect(cluster, node)


@pytest.mark.usefixtures("small_pages")
@in_cluster(3, config=COLLECTED)
async def test_every_version_of_a_random_history_reads_as_it_was(cluster):
    with_calendar(cluster)
    rng, model, entries = random.Random(1), {}, ()
    for step in range(150):
        tags = cluster[step % 3].storage.tags
        new = tuple((f"u{rng.randrange(900)}",) for _ in range(rng.choice((1, 2, 5, 300))))
        kind = rng.choice(("append", "upsert", "shuffle", "revert", "attribute"))
        if kind != "attribute" and rng.random() < 0.15:
            await tags.delete("a")
            entries = ()
        if kind == "append" or not model:
            entries, info = (*new, *entries), await tags.append("a", new)
        elif kind == "revert":
            target = rng.choice(list(model))
            entries, info = model[target], await tags.revert("a", target)
        elif kind == "attribute":
            info = await tags.set_attribute("a", "step", str(step))
        else:
            share = rng.choice((0, 0.3, 0.99, 1))
            entries = (*(entry for entry in entries if rng.random() < share), *new)
            if kind == "shuffle":
                entries = tuple(rng.sample(entries, len(entries)))
            info = await tags.replace("a", entries)
        model[info.version] = entries
    await collect_garbage(cluster)
    assert await readable(tags) == sorted(model, reverse=True)
    for version, entries in model.items():
        assert (await tags.get_version("a", version)).urls == entries


@pytest.mark.ci
@in_cluster(3)
async def test_concurrent_replaces_keep_each_others_versions(cluster):
    lists = [(("shared",), *[(f"u{number}",)] * number) for number in range(12)]
    await cluster[0].storage.tags.replace("a", [["first"], ["shared"]])
    writes = [cluster[len(one) % 3].storage.tags.replace("a", one) for one in lists]
    for entries, info in zip(lists, await asyncio.gather(*writes), strict=True):
        assert (await cluster[0].storage.tags.get_version("a", info.version)).urls == entries


@in_cluster(1)
async def test_versions_store_only_the_removed_entries(cluster):
    tags = cluster[0].storage.tags
    entries = [(f"part-{number:0100}",) for number in range(1000)]
    for hour in range(100):
        del entries[hour * 7]
        entries.append((f"new-{hour}",))
        await tags.replace("a", entries)
    _, head = await tags._read_head("a")
    assert len(encode(head)) < 20_000
    kept = await cluster[0].storage._retention.kept_blobs(head)
    assert 0 < sum((await cluster[0].storage.usage.sizes(kept.blobs)).values()) < 30_000


@pytest.mark.ci
@in_cluster(1)
async def test_a_revert_undoes_the_last_change_of_the_entries(cluster):
    tags = cluster[0].storage.tags
    many = tuple((f"u{number}",) for number in range(300))
    await tags.replace("a", many)
    await tags.replace("a", [*many, ["x"]], if_version=1)
    await tags.append("a", [["y"]])
    await tags.replace("a", [["y"], *many, ["x"]])
    await tags.set_attribute("a", "colour", "red")
    await tags.revert("a")
    assert (await tags.get("a")).urls == (*many, ("x",))
    assert [(one.what, one.entries, one.removed) for one in (await tags.history("a")).events] == [
        ("revert", 301, 1),
        ("attribute", 0, 0),
        ("replace", 302, 0),
        ("append", 1, 0),
        ("append", 1, 0),
        ("replace", 300, 0),
    ]
    await tags.revert("a")
    assert (await tags.get("a")).entries == 302


@pytest.mark.quick
@in_cluster(1)
async def test_a_revert_passes_over_the_empty_tag_that_a_job_creates(cluster):
    tags = cluster[0].storage.tags

    async def write_as_job(url):
        created = await tags.append("a", [])
        await tags.replace("a", [[url]], if_version=created.version, source="job")

    await write_as_job("months")
    with pytest.raises(NoSuchVersion, match="before its first write"):
        await tags.revert("a")
    await tags.delete("a")
    await write_as_job("one night")
    await tags.revert("a")
    assert (await tags.get("a")).urls == (("months",),)


@pytest.mark.ci
@in_cluster(3)
async def test_a_revert_applies_once(cluster):
    tags = cluster[0].storage.tags
    await tags.replace("a", [["x"]])
    await tags.replace("a", [["y"]])
    for condition in (2, 2, None):
        assert (await tags.revert("a", if_version=condition, op_id=("s", 1))).version == 3
    with pytest.raises(Conflict, match="its version is 3, not 2"):
        await tags.revert("a", if_version=2, op_id=("s", 2))
    await tags.delete("a")
    for _ in range(2):
        assert (await tags.revert("a", op_id=("s", 3))).version == 5
    with pytest.raises(NoSuchVersion, match="restored it after a deletion"):
        await tags.revert("a")

    async def append_meanwhile(_entries):
        await tags.append("a", [["other"]])

    await tags.append("a", [["mine"]])
    with pytest.raises(Conflict):
        await tags.revert("a", admit=append_meanwhile)
    assert (await tags.get("a")).urls == (("other",), ("mine",), ("x",))


@pytest.mark.quick
@in_cluster(1)
async def test_old_versions_of_a_tag_require_its_latest_token(cluster):
    tags, old, new = cluster[0].storage.tags, Caller("old"), Caller("new")
    await tags.append("a", [["secret"]], caller=old)
    for kind in TokenKind:
        await tags.set_token("a", kind, "new", caller=old)
    for refused in (tags.get_version("a", 1, caller=old), tags.drop_versions("a")):
        with pytest.raises(Denied):
            await refused
    await tags.delete("a", caller=new)
    await tags.append("a", [["public"]])
    assert await readable(tags) == [5]
    assert await readable(tags, caller=new) == [5, 3, 2, 1]
    for refused in (tags.get_version("a", 1), tags.revert("a"), tags.revert("a", 1, caller=old)):
        with pytest.raises(Denied, match="when it was deleted"):
            await refused
    await tags.revert("a", caller=new)
    assert (await tags.get("a", caller=new)).urls == (("secret",),)
    with pytest.raises(Denied):
        await tags.get("a")


@pytest.mark.ci
@pytest.mark.usefixtures("small_pages")
@in_cluster(3, config=COLLECTED)
async def test_versions_stay_for_the_quarantine_and_count_for_no_quota(cluster):
    with_calendar(cluster)
    tags = cluster[0].storage.tags
    blobs = [await write_blob(cluster, b"%d" % number) for number in range(8)]
    assert (await cluster[0].storage.usage.count([UsageQuery()]))[0].bytes == 1
    calendar = cluster.wall_time
    cluster.wall_time = lambda: calendar() + 2 * QUARANTINE_S
    await collect(cluster)
    cluster.wall_time = calendar
    await collect_garbage(cluster)
    assert all(len(cluster.replicas(blob)) == 3 for blob in blobs)
    await asyncio.sleep(QUARANTINE_S)
    await write_blob(cluster, b"newest")
    await collect_garbage(cluster)
    assert await readable(tags) == [9, 8]
    assert [blob for blob in blobs if cluster.replicas(blob)] == blobs[-1:]
    with pytest.raises(NoSuchVersion, match="not kept"):
        await tags.get_version("a", 7)


@pytest.mark.quick
@pytest.mark.usefixtures("small_pages")
@in_cluster(3, config=replace(COLLECTED, versions_bytes=2, versions_factor=1))
async def test_the_budget_releases_the_oldest_versions_but_no_deleted_tag(cluster):
    with_calendar(cluster)
    tags = cluster[0].storage.tags
    deleted = await write_blob(cluster, b"deleted" * 100)
    await tags.delete("a")
    blobs = [await write_blob(cluster, b"%d" % number) for number in range(6)]
    await write_blob(cluster, b"large" * 100, "wiped")
    await write_blob(cluster, b"small", "wiped")
    await collect_garbage(cluster)
    assert await readable(tags) == [8, 7, 6, 1]
    assert await readable(tags, "wiped") == [2, 1]
    assert [blob for blob in blobs if cluster.replicas(blob)] == blobs[3:]

    async def is_low():
        return True

    cluster[0].storage._retention._is_low = is_low
    await collect(cluster)
    assert await readable(tags) == [8, 7, 1]
    await tags.revert("a", 1)
    assert (await tags.get("a")).urls == ((f"blob:{deleted}",),)


@pytest.mark.ci
@pytest.mark.usefixtures("small_pages")
@in_cluster(1)
async def test_the_number_of_versions_is_limited(cluster):
    tags = cluster[0].storage.tags
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rules, "VERSIONS_MAX", 10)
        for number in range(40):
            await tags.append("a", [[f"u{number}"]])
            await asyncio.sleep(1)
    assert 10 <= len(await readable(tags)) <= 14


@in_cluster(3, config=COLLECTED)
async def test_dropped_and_internal_versions_are_freed(cluster):
    with_calendar(cluster)
    tags = cluster[0].storage.tags
    old = [await write_blob(cluster, name.encode(), name) for name in "abc"]
    for name in "abc":
        current = await write_blob(cluster, b"current", name)
    await tags.drop_versions("a")
    await tags.delete("b", now=True)
    await tags.rewrite("c", [], 2)
    await collect_garbage(cluster)
    assert [blob for blob in (*old, current) if cluster.replicas(blob)] == [current]
    assert (await readable(tags, "a"), await readable(tags, "c")) == ([2], [3])
    with pytest.raises(NoSuchTag):
        await tags.get_version("b", 1)
