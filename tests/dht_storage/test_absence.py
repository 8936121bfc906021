"""A node that was away for a week, and two islands that write to one tag."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco_dht import GiveUp, NoSuchTag, RemoveNodes, Unavailable, key_of_name
from peerdisco_dht.keys import partition_of_name
from tests.dht_storage.conftest import CONFIG, in_cluster

DAY_S = 86400.0
WEEKLY = replace(CONFIG, repair_interval_s=3600.0)


async def put(node, content):
    info = await node.storage.blobs.put_bytes(content, owner="@tags")
    return info.id


@pytest.mark.timeout(300)
@in_cluster(4, config=WEEKLY, limit_s=30 * DAY_S)
async def test_a_node_that_returns_after_a_week_restores_no_garbage_and_catches_up(
    cluster, monkeypatch
):
    often = "capacity.space.EVICTION_INTERVAL_S", "repair.scrub.CHECK_INTERVAL_S"
    for interval in (*often, "repair.lost.INTERVAL_S", "repair.repair.WATCH_S"):
        monkeypatch.setattr(f"peerdisco_dht.{interval}", 3600.0)  # else most of the work
    loop = asyncio.get_running_loop()
    cluster.wall_time = lambda: 1.5e9 + loop.time()
    tags = cluster[0].storage.tags
    kept, dropped = await put(cluster[0], b"kept"), await put(cluster[0], b"dropped" * 20_000)
    await tags.append("kept", [[f"blob:{kept}"]])
    await tags.append("gone", [[f"blob:{dropped}"]])
    await cluster.eventually(lambda: len(cluster.replicas(dropped)) >= 3)
    holders = [node for node in cluster.replicas(dropped) if node != cluster[0].id]
    sleeper = cluster.by_id(holders[0])
    await asyncio.sleep(10)
    await cluster.crash(sleeper.name)
    cluster.change(RemoveNodes((sleeper.id,)))
    await cluster.hand_over()
    await tags.delete("gone", now=True)
    for number in range(5):
        await tags.append("kept", [[f"http://x/{number}"]])
    await asyncio.sleep(7 * DAY_S)
    assert not cluster.replicas(dropped), "the daily collection has removed it long ago"
    assert sleeper.disk.files, "the sleeper's disk still has its copy"

    woken = cluster.start(sleeper.name)
    woken.storage.adopt(cluster.layout)
    number = int(sleeper.name[1:])
    cluster.add(number)
    await cluster.hand_over()
    tag = await woken.storage.tags.get("kept")
    assert len(tag.urls) == 6
    with pytest.raises(NoSuchTag):
        await woken.storage.tags.get("gone")
    assert await woken.storage.blobs.read(kept, limit_bytes=9) == b"kept"
    await asyncio.sleep(4 * DAY_S)
    assert not cluster.replicas(dropped), "what is garbage goes, whoever brings it back"
    assert len(cluster.replicas(kept)) >= 3


@pytest.mark.quick
@in_cluster(3)
async def test_tags_continue_after_most_of_their_replicas_are_lost_for_good(cluster):
    for number in range(20):
        await cluster[0].storage.tags.append(f"tag:{number}", [[f"raw://{number}"]])
    await asyncio.sleep(1)
    lost = [cluster[1].id, cluster[2].id]
    for name in ("n1", "n2"):
        await cluster.crash(name)
    cluster.start("n3")
    cluster.change(RemoveNodes((lost[0],)))
    cluster.change(RemoveNodes((lost[1],)))
    cluster.add(3)
    with pytest.raises(Unavailable):
        await cluster[0].storage.tags.get("tag:1")
    assert {*cluster[0].storage.find_blocking_nodes()} == {*lost}
    plan = await cluster[0].storage.movement(GiveUp(tuple(lost)))
    assert (plan.stale, plan.lost) == (4096, 0)
    cluster.change(GiveUp((lost[0],)))
    assert cluster[0].storage.find_blocking_nodes() == (lost[1],)
    cluster.change(GiveUp((lost[1],)))
    await cluster.hand_over()
    for number in range(20):
        found = await cluster[3].storage.tags.get(f"tag:{number}")
        assert found.urls == ((f"raw://{number}",),)
        await cluster[3].storage.tags.append(f"tag:{number}", [["raw://more"]])
    assert not cluster[0].storage.find_blocking_nodes()


@pytest.mark.ci
@in_cluster(3)
async def test_a_returning_removed_node_cannot_make_a_read_return_a_stale_value(cluster):
    """During the handover the node belongs to older replica sets, with high ballots."""
    cluster.start("n3")
    cluster.start("n4")
    cluster.add(3, 4)
    await cluster.hand_over()
    names = {node.id: name for name, node in cluster.nodes.items()}
    replica_set = cluster[0].storage._layouts.replica_set(partition_of_name("r/x"))
    first, second, behind = (names[node] for node in replica_set)
    client = next(n for n in cluster.nodes.values() if n.id not in replica_set).storage.registers
    await client.create("x", b"v1")
    await asyncio.sleep(1)
    await cluster.crash(behind)
    for number in range(1, 12):
        await client.compare_and_set("x", number, b"old")
    await cluster.crash(first)
    await cluster.crash(second)
    cluster.start(behind).storage.adopt(cluster.layout)
    await asyncio.sleep(1)
    layouts = cluster.nodes[behind].storage._layouts
    cluster.change(GiveUp((replica_set[0],)))
    [newcomer] = [
        node for node in layouts.replica_set(partition_of_name("r/x")) if node not in replica_set
    ]
    await asyncio.sleep(3)
    cluster.change(GiveUp((replica_set[1],)))
    await asyncio.sleep(3)
    found = await client.read("x")
    assert found is not None
    assert await client.compare_and_set("x", found.version, b"new")
    cluster.start(second).storage.adopt(cluster.layout)
    await asyncio.sleep(2)
    await cluster.crash(names[newcomer])
    with pytest.raises(Unavailable):
        await cluster.nodes[behind].storage.registers.read("x")
    cluster.start(names[newcomer]).storage.adopt(cluster.layout)
    await asyncio.sleep(1)
    again = await cluster.nodes[behind].storage.registers.read("x")
    assert again is not None
    assert again.value == b"new"


@pytest.mark.ci
@in_cluster(5)
async def test_only_the_majority_side_of_a_partition_changes_a_tag(cluster):
    acked: list[str] = []
    tried: list[str] = []

    async def write(number, count):
        done = 0
        for _ in range(count):
            url = f"http://x/{len(tried)}"
            tried.append(url)
            try:
                await cluster[number].storage.tags.append("t", [[url]])
            except Unavailable:
                continue
            acked.append(url)
            done += 1
        return done

    await write(0, 2)
    replica_set = cluster[0].storage.replica_set(key_of_name("t/t"))
    lonely = replica_set[0]
    cluster.network.island[lonely] = 1
    left = int(cluster.by_id(lonely).name[1:])
    right = next(n for n in range(5) if cluster[n].id != lonely)
    done = await asyncio.gather(write(left, 2), write(right, 5))
    assert list(done) == [0, 5]
    cluster.network.island.clear()
    await asyncio.sleep(5)
    done = await asyncio.gather(write(left, 3), write(right, 3))
    assert list(done) == [3, 3]
    for node in cluster.nodes.values():
        urls = [url for entry in (await node.storage.tags.get("t")).urls for url in entry]
        assert len(set(urls)) == len(urls)
        assert set(acked) <= set(urls) <= set(tried)
