"""The number of copies that a tag wants: more at once, fewer with the next collection."""

import asyncio
import random
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from peerdisco_dht import BadName, Durability, Limit, NodeState, SetState
from peerdisco_dht.blobs.messages import Role
from peerdisco_dht.blobs.replica_sets import (
    ATTRIBUTE,
    DURABILITY,
    ReplicaSets,
    check_replicas,
    durability_of,
    raised,
    replicas_of,
)
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.layout.layout import Layout, StorageNode
from peerdisco_dht.repair import requests as requested
from peerdisco_dht.tags.head import segments
from tests.dht_storage.conftest import CONFIG, in_cluster, node_id

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from typing import Any

    Read = Callable[..., Coroutine[Any, Any, bytes]]

LEASE_S = 50.0
TUNED = replace(CONFIG, lease_s=LEASE_S, trash_s=20.0, repair_interval_s=5.0)
BLOB = "b3-" + "5" * 64


@pytest.mark.ci
@pytest.mark.parametrize("value", ["", "0", "8", "-1", "three", "1.5", "9" * 50, "\u0663"])
def test_a_number_of_copies_is_1_to_7(value):
    with pytest.raises(Limit, match="1 to 7"):
        check_replicas(value)
    assert replicas_of({ATTRIBUTE: value}) == 0


@pytest.mark.ci
@in_cluster(4)
async def test_put_uses_the_tags_durability(cluster):
    tags = cluster[0].storage.tags
    assert durability_of(await tags.attributes("t")) is Durability.QUORUM
    await tags.append("t", [["http://x/"]])
    with pytest.raises(Limit, match="local, quorum, all"):
        await tags.set_attribute("t", DURABILITY, "most")
    await tags.set_attribute("t", DURABILITY, "all")
    assert durability_of(await cluster[3].storage.tags.attributes("t")) is Durability.ALL
    with pytest.raises(Limit):
        await tags.set_attribute("t", ATTRIBUTE, "99")


@pytest.mark.ci
@in_cluster(3)
async def test_a_misspelt_setting_is_refused_and_the_known_ones_are_named(cluster):
    tags = cluster[0].storage.tags
    await tags.append("t", [["http://x/"]])
    for name in ("ddfs:replica", "ddfs:urls", "ddfs:read-token"):
        with pytest.raises(BadName, match="use ddfs:replicas or ddfs:durability"):
            await tags.set_attribute("t", name, "5")
    await tags.set_attribute("t", "replica", "5")
    assert await tags.attributes("t") == {"replica": "5"}


@pytest.mark.ci
@pytest.mark.parametrize(
    ("standing", "asked", "after"),
    [
        (None, 0, {}),
        (None, 1, {ATTRIBUTE: "1"}),
        ({}, 2, {}),
        ({}, 3, {}),
        ({}, 4, {ATTRIBUTE: "4"}),
        ({ATTRIBUTE: "2", "a": "b"}, 3, {ATTRIBUTE: "3", "a": "b"}),
        ({ATTRIBUTE: "5"}, 4, {ATTRIBUTE: "5"}),
    ],
)
def test_a_request_for_copies_never_reduces_them(standing, asked, after):
    assert raised(standing, asked, usual=3) == after


@pytest.mark.ci
@pytest.mark.parametrize("unique", [False, True])
@in_cluster(6, config=TUNED)
async def test_replicas_requested_by_an_append_become_the_tags_setting(cluster, unique):
    storage = cluster[0].storage
    blob = await storage.blobs.put_bytes(b"a" * 20, replicas=5, durability=Durability.ALL)
    urls = [[f"blob:{blob.id}"]]
    await storage.tags.append("t", urls, unique=unique)
    await storage.tags.append("t", urls if unique else [], unique=unique, replicas=5)
    await cluster.eventually(lambda: counting(cluster, blob.id) == 5)
    await asyncio.sleep(60)
    assert counting(cluster, blob.id) == 5
    with pytest.raises(Limit, match="1 to 7"):
        await storage.tags.append("t", [], replicas=8)


@pytest.mark.ci
def test_fewer_copies_are_on_the_first_replicas_and_more_on_additional_nodes(
    store,
):
    layouts = LayoutCache(store())
    entries = sorted((StorageNode(node_id(f"n{n}")) for n in range(6)), key=lambda n: n.id)
    layouts.adopt(Layout(1, tuple(entries), (), 3, 1, ()))
    wanted = ReplicaSets(layouts)
    replica_set = wanted.nodes(BLOB, 0)
    assert len(replica_set) == 3
    for number in range(1, 4):
        assert wanted.nodes(BLOB, number) == replica_set[:number]
    for number in range(4, 7):
        nodes = wanted.nodes(BLOB, number)
        assert nodes[:3] == replica_set
        assert len(dict.fromkeys(nodes)) == number
        assert nodes == wanted.nodes(BLOB, 7)[:number]


def counting(cluster, blob):
    """Nodes whose copies count."""
    rows = [node.storage._blob_store.row(blob) for node in cluster.nodes.values()]
    return sum(row is not None and row.role is Role.REPLICA for row in rows)


async def collect(cluster):
    await asyncio.sleep(LEASE_S + 1)
    progress = await cluster[0].storage.collector.collect(dry_run=False)
    assert not progress.failed


@pytest.mark.parametrize("size", [20, 100_000])
@in_cluster(7, config=TUNED)
async def test_a_tag_gets_more_copies_at_once_and_fewer_after_a_collection(cluster, size):
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    storage = cluster[0].storage
    first = await storage.blobs.put_bytes(b"a" * size, durability=Durability.ALL)
    await storage.tags.append("t", [[f"blob:{first.id}"]])
    await storage.tags.set_attribute("t", ATTRIBUTE, "5")
    await cluster.eventually(lambda: counting(cluster, first.id) == 5)
    second = await storage.blobs.put_bytes(b"b" * size, durability=Durability.ALL)
    await storage.tags.append("t", [[f"blob:{second.id}"]])
    await cluster.eventually(lambda: counting(cluster, second.id) == 5)
    await asyncio.sleep(60)
    assert counting(cluster, first.id) == 5
    await storage.tags.append("u", [[f"blob:{second.id}"]])

    await storage.tags.set_attribute("t", ATTRIBUTE, "1")
    await collect(cluster)
    await cluster.eventually(lambda: counting(cluster, first.id) == 1)
    await cluster.eventually(lambda: counting(cluster, second.id) == 3)
    await collect(cluster)
    await collect(cluster)
    assert len(cluster.replicas(first.id)) == 1, "caches are gone, and the last copy stays"
    assert counting(cluster, second.id) == 3
    assert await cluster[3].storage.blobs.read(first.id, limit_bytes=size) == b"a" * size

    await storage.tags.delete_attribute("t", ATTRIBUTE)
    await collect(cluster)
    await cluster.eventually(lambda: counting(cluster, first.id) == 3)


@pytest.mark.ci
@in_cluster(4, config=TUNED)
async def test_segments_of_a_single_copy_tag_keep_the_default_replicas(cluster):
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    storage = cluster[0].storage
    info = await storage.blobs.put_bytes(b"d" * 20, durability=Durability.ALL)
    await storage.tags.append("t", [[f"blob:{info.id}"]] * 300)
    _, head = await storage.tags._head("t", stale_ok=False)
    assert head is not None
    (segment,) = segments(head)
    await storage.tags.set_attribute("t", ATTRIBUTE, "1")
    for _ in range(3):
        await collect(cluster)
    await cluster.eventually(lambda: counting(cluster, info.id) == 1)
    assert counting(cluster, segment) == 3


@in_cluster(4, config=TUNED)
async def test_a_single_copy_blob_can_be_tagged_while_another_node_is_down(cluster):
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    storage = cluster[0].storage
    info = await storage.blobs.put_bytes(b"e" * 100_000, durability=Durability.ALL)
    await storage.tags.append("t", [[f"blob:{info.id}"]])
    await storage.tags.set_attribute("t", ATTRIBUTE, "1")
    for _ in range(3):
        await collect(cluster)
    (holder,) = cluster.replicas(info.id)
    away, asked, *_ = (name for name, node in cluster.nodes.items() if node.id != holder)
    await cluster.crash(away)
    await cluster.nodes[asked].storage.tags.append("u", [[f"blob:{info.id}"]])


@pytest.mark.ci
def test_a_long_tag_is_not_read_again_for_each_append(world, monkeypatch):
    monkeypatch.setattr(requested, "SENT_MAX", 6)

    async def story(cluster):
        storage, reads = cluster[0].storage, 0
        blobs = [(await storage.blobs.put_bytes(b"%d" % number)).id for number in range(20)]
        for start in range(0, 20, 5):
            await storage.tags.append("t", [[f"blob:{b}"] for b in blobs[start : start + 5] * 60])
        await storage.tags.set_attribute("t", ATTRIBUTE, "4")
        await cluster.eventually(lambda: all(counting(cluster, blob) == 4 for blob in blobs))
        await asyncio.sleep(10)  # Each node that stores the tag reads it once after an increase.

        def counted(read):
            async def wrapped(blob, *, limit_bytes):
                nonlocal reads
                reads += 1
                return await read(blob, limit_bytes=limit_bytes)

            return wrapped

        for node in cluster.nodes.values():
            segment_store = node.storage.tags._segments
            segment_store.read = counted(segment_store.read)
        for number in range(5):
            new = (await storage.blobs.put_bytes(b"new %d" % number)).id
            await storage.tags.append("t", [[f"blob:{new}"]])
            await cluster.eventually(lambda blob=new: counting(cluster, blob) == 4)
        assert reads == 0

    world(story, 5, config=TUNED)


@pytest.mark.ci
@in_cluster(7, config=TUNED)
async def test_additional_copies_are_moved_by_a_drain_and_deleted_with_their_tag(cluster):
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    storage = cluster[0].storage
    info = await storage.blobs.put_bytes(b"c" * 100_000, owner="@tags")
    await storage.tags.append("t", [[f"blob:{info.id}"]])
    await storage.tags.set_attribute("t", ATTRIBUTE, "5")
    await cluster.eventually(lambda: counting(cluster, info.id) == 5)
    inventory = await storage.health.inventory()
    assert not any(holding.leaving[0] for holding in inventory.holdings.values())
    replica_set = storage.blobs.replica_set(info.id)
    extra = next(
        node
        for node in cluster.nodes.values()
        if node.id not in replica_set
        and (row := node.storage._blob_store.row(info.id))
        and row.role is Role.REPLICA
    )
    cluster.change(SetState(extra.id, NodeState.DRAINING))
    await cluster.eventually(lambda: counting(cluster, info.id) == 5 and not extra.holds(info.id))
    cluster.change(SetState(extra.id, NodeState.UP))
    await cluster.hand_over()
    await storage.tags.delete("t", now=True)
    for _ in range(5):
        await collect(cluster)
        await asyncio.sleep(30)
    assert not cluster.replicas(info.id)


@pytest.mark.parametrize(
    "seed", [1, pytest.param(0, marks=pytest.mark.slow), pytest.param(2, marks=pytest.mark.slow)]
)
def test_requests_crashes_and_collections_leave_the_requested_number_of_copies(world, seed):
    async def story(cluster):
        loop = asyncio.get_running_loop()
        cluster.wall_time = lambda: 1.5e9 + loop.time()
        draws = random.Random(seed)
        tags: dict[str, list[str]] = {}
        requested: dict[str, int] = {}
        blobs: list[str] = []
        for number in range(40):
            node = draws.choice(list(cluster.nodes.values()))
            event, name = draws.random(), f"t{draws.randrange(4)}"
            if event < 0.5 or not blobs:
                info = await node.storage.blobs.put_bytes(
                    b"%d" % number * draws.choice((9, 40_000))
                )
                await node.storage.tags.append(name, [[f"blob:{info.id}"]])
                tags.setdefault(name, []).append(info.id)
                blobs.append(info.id)
            elif event < 0.6:
                blob = draws.choice(blobs)
                await node.storage.tags.append(name, [[f"blob:{blob}"]])
                tags.setdefault(name, []).append(blob)
            elif event < 0.8 and name in tags:
                requested[name] = draws.randint(1, 6)
                await node.storage.tags.set_attribute(name, ATTRIBUTE, str(requested[name]))
            elif event < 0.9:
                await cluster.crash(node.name)
                await asyncio.sleep(draws.uniform(0, 2))
                cluster.start(node.name).storage.adopt(cluster.layout)
                await asyncio.sleep(1)
            else:
                await node.storage.collector.collect(dry_run=False)
            await asyncio.sleep(draws.uniform(0, 3))
        for _ in range(3):
            await collect(cluster)
        wanted = {
            blob: max(requested.get(name, 3) for name, named in tags.items() if blob in named)
            for blob in blobs
        }
        await cluster.eventually(
            lambda: all(counting(cluster, blob) == count for blob, count in wanted.items())
        )
        for blob in blobs:
            assert await cluster[0].storage.blobs.size(blob)

    world(story, 7, seed=seed, config=TUNED)
