"""Dead registers leave all disks, and nothing brings them back: cases, storms and planted bugs."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import count

import pytest

from peerdisco_common.codec import encode
from peerdisco_dht import Conflict, NoSuchTag, RemoveNodes, StorageError, Unavailable
from peerdisco_dht.collection import tombstone_collector
from peerdisco_dht.collection.tombstone_collector import FAILURES, TombstoneCollector
from peerdisco_dht.layout.layout import Forgetting
from peerdisco_dht.registers import proposer, router
from peerdisco_dht.registers.acceptors import ACCEPT
from peerdisco_dht.registers.messages import AcceptorRequests, Peek
from peerdisco_dht.registers.rows import NAMES, ROWS, AcceptorRows
from peerdisco_dht.tags.head import TagKind
from peerdisco_sim.rules.lifetimes import Lifetimes
from tests.dht_storage.conftest import CONFIG, MemoryRpc, in_cluster

ENTRY = [["raw://a"]]
YEAR_S = 365 * 86400.0


def committer(cluster):
    async def commit(command):
        refused = cluster.machine.apply(0, encode(command)).refused
        for node in cluster.network.up.values():
            if not cluster.network.island.get(node.id):
                node.storage.adopt(cluster.layout)
        return refused

    return commit


async def forget(cluster, rounds=2):
    await asyncio.sleep(0.1)  # for the last replica
    run, commit = cluster[0].storage.tombstone_collector.collect, committer(cluster)
    return sum([await run(commit) for _ in range(rounds)])


def holders(cluster, tag):
    """The nodes that have any row of a tag."""

    def is_its(key):
        return key.startswith((ROWS, NAMES)) and key.endswith(tag.encode())

    return [name for name, node in cluster.nodes.items() if any(map(is_its, node.log.rows))]


async def bury(cluster, tag, at=0):
    version = (await cluster[at].storage.tags.append(tag, ENTRY)).version
    await cluster[at].storage.tags.delete(tag, now=True)
    return version


@pytest.mark.ci
@in_cluster()
async def test_second_round_removes_only_tombstones(cluster):
    tags = cluster[0].storage.tags
    await bury(cluster, "dead")
    await tags.append("alive", ENTRY)
    await tags.append("restorable", ENTRY)
    await tags.delete("restorable")
    assert 0 == await forget(cluster, 1)
    assert 1 == await forget(cluster, 1)
    assert [] == holders(cluster, "dead")
    await tags.undelete("restorable")
    assert ("alive", "restorable") == (await tags.list()).names
    epoch = cluster.layout.epoch
    await forget(cluster)
    assert epoch == cluster.layout.epoch, "without tombstones the layout is left alone"


@pytest.mark.ci
@in_cluster()
async def test_a_new_tag_of_a_forgotten_name_has_no_earlier_version(cluster):
    tags = cluster[1].storage.tags
    old = await bury(cluster, "again")
    assert 1 == await forget(cluster)
    new = await tags.append("again", ENTRY, unique=True, if_version=0)
    assert new.version > old + 1
    with pytest.raises(Conflict):
        await tags.replace("again", [], if_version=old)
    await tags.append("unique", ENTRY, unique=True)
    await tags.replace("again", [], if_version=new.version)


@pytest.mark.ci
@in_cluster()
async def test_a_tag_that_is_created_between_the_rounds_stays(cluster):
    await bury(cluster, "again")
    await forget(cluster, 1)
    await cluster[2].storage.tags.append("again", ENTRY)
    assert 0 == await forget(cluster, 3)
    assert 1 == (await cluster[0].storage.tags.get("again")).entries


@pytest.mark.quick
@in_cluster()
async def test_nothing_is_forgotten_without_a_replica_or_before_it_has_the_tombstone(cluster):
    await cluster[0].storage.tags.append("missed", ENTRY)
    await cluster.crash("n2")
    await cluster[0].storage.tags.delete("missed", now=True)
    with pytest.raises(Unavailable):
        await forget(cluster)
    await cluster.start("n2").storage.wait_started()
    assert 0 == await forget(cluster)
    assert 1 == await forget(cluster)
    assert [] == holders(cluster, "missed")


@pytest.mark.ci
@in_cluster()
async def test_a_collection_hold_blocks_tombstone_removal(cluster):
    await bury(cluster, "dead")
    await cluster[0].storage.collector.hold(held=True)
    with pytest.raises(Unavailable, match="on hold"):
        await forget(cluster)


@pytest.mark.quick
@in_cluster(4)
async def test_a_removed_node_that_returns_revives_nothing(cluster):
    tags, names = cluster[0].storage.tags, [f"tag{number}" for number in range(12)]
    for name in [*names, "kept"]:
        await tags.append(name, ENTRY)
    await cluster.crash("n3")
    cluster.change(RemoveNodes((cluster[3].id,)))
    await cluster.hand_over()
    for name in names:
        await tags.delete(name, now=True)
    assert len(names) == await forget(cluster)
    cluster.add(3)
    await cluster.hand_over()  # it misses even that
    await cluster.start("n3").storage.wait_started()
    await cluster.crash("n1")
    assert ("kept",) == (await tags.list()).names
    await asyncio.sleep(1)
    assert not any([await tags.exists(name) for name in names])
    assert await tags.exists("kept")


@in_cluster()
async def test_a_former_replica_revives_nothing_when_the_partition_comes_back(cluster):
    tags, names = cluster[0].storage.tags, [f"tag{number}" for number in range(12)]
    for name in names:
        await tags.append(name, ENTRY)
    for number in (3, 4):
        await cluster.start(f"n{number}").storage.wait_started()
    cluster.add(3, 4)
    await cluster.hand_over()
    for name in names:
        await tags.delete(name, now=True)
    assert len(names) == await forget(cluster)
    cluster.change(RemoveNodes((cluster[3].id, cluster[4].id)))
    await cluster.hand_over()
    assert () == (await tags.list()).names


@pytest.mark.parametrize("has_grown", [False, True])
@in_cluster()
async def test_tags_survive_when_replicas_are_restored_from_old_disk_snapshots(cluster, has_grown):
    names = [f"kept{number}" for number in range(10)]
    for name in names:
        await cluster[0].storage.tags.append(name, ENTRY)
    await bury(cluster, "dead")
    snapshots = {number: dict(cluster[number].log.rows) for number in (1, 2)}
    await forget(cluster)
    if has_grown:
        await cluster.start("n3").storage.wait_started()
        cluster.add(3)
        await cluster.hand_over()
    for number, rows in snapshots.items():
        await cluster.crash(f"n{number}")
        cluster[number].log.rows.clear()
        cluster[number].log.rows.update(rows)
        cluster.start(f"n{number}").storage.adopt(cluster.layout)
    await cluster.crash("n0")
    await asyncio.sleep(1)
    assert all([await cluster[1].storage.tags.exists(name) for name in names])


@pytest.mark.quick
@in_cluster()
async def test_a_proposer_of_an_earlier_release_creates_a_tag_of_unique_entries(
    cluster, monkeypatch
):
    await bury(cluster, "dead")
    await forget(cluster)
    begins_with_version_1(monkeypatch)
    assert 1 == (await cluster[0].storage.tags.append("new", ENTRY, unique=True)).version


@pytest.mark.ci
@in_cluster()
async def test_unique_entries_are_appended_over_a_tombstone_below_the_first_version(cluster):
    for _ in range(3):
        old = await bury(cluster, "forgotten")
    await forget(cluster, 1)
    with pytest.MonkeyPatch.context() as patch:
        begins_with_version_1(patch)
        assert 1 == await bury(cluster, "low")
    assert (await cluster[0].storage.tags.append("low", ENTRY, unique=True)).version > old


@pytest.mark.ci
@pytest.mark.parametrize("failing_call", [1, 2], ids=["clearing", "removing"])
@pytest.mark.parametrize("is_created_again", [False, True])
@in_cluster()
async def test_a_round_may_end_halfway(cluster, failing_call, is_created_again):
    old = await bury(cluster, "again")
    await forget(cluster, 1)
    handlers, calls = cluster[2].rpc.handlers, count(1)
    erase = handlers[tombstone_collector.ERASE.name]

    async def failing(peer, body):
        if next(calls) == failing_call:
            raise OSError("the disk is full")
        return await erase(peer, body)

    handlers[tombstone_collector.ERASE.name] = failing
    with pytest.raises(FAILURES):
        await forget(cluster, 1)
    tags = cluster[1].storage.tags
    if is_created_again:
        assert (await tags.append("again", ENTRY)).version > old + 1
    await forget(cluster, 4)
    assert is_created_again == await tags.exists("again") == bool(holders(cluster, "again"))


@pytest.mark.ci
@in_cluster()
async def test_versions_keep_increasing_after_an_earlier_release_strips_layout_fields(cluster):
    old = await bury(cluster, "again")
    await forget(cluster)
    stripped = type(cluster.layout)(cluster.layout.epoch + 1, cluster.layout.nodes, since=1)
    assert Forgetting() == stripped.forgetting
    for node in cluster.nodes.values():
        node.storage.adopt(stripped)
    assert (await cluster[0].storage.tags.append("again", ENTRY)).version > old


@pytest.mark.quick
@in_cluster(config=replace(CONFIG, tombstone_s=100.0))
async def test_tombstone_removal_waits_for_running_time(cluster):
    await bury(cluster, "dead")
    runs = [
        asyncio.create_task(node.storage.tombstone_collector.run(committer(cluster)))
        for node in cluster.nodes.values()
    ]
    await asyncio.sleep(95)
    assert 0 == cluster.layout.forgetting.epoch
    await cluster.eventually(lambda: cluster.layout.forgetting.epoch, per_s=1)
    cluster.wall_time = lambda: 1.5e9 + YEAR_S
    await asyncio.sleep(95)
    assert 3 == len(holders(cluster, "dead"))
    await cluster.eventually(lambda: not holders(cluster, "dead"), per_s=1)
    for run in runs:
        run.cancel()


# -- storms

STORM_S = 30.0
WRITERS, TAGS, FORGETTERS = 3, 6, 2
STALL_CHANCE, STALL_S_MAX = 0.01, 8.0
SEEDS = 40


@dataclass
class Story:
    wrong: list[str] = field(default_factory=list)
    tags: dict[str, Lifetimes] = field(default_factory=dict)
    forgotten: int = 0


def any_node(cluster, rng):
    return rng.choice(list(cluster.network.up.values())).storage


async def read(storage, name, lifetimes):
    try:
        tag = await storage.tags.get(name)
    except NoSuchTag:
        lifetimes.read((), 0)
        return 0
    lifetimes.read([urls[0] for urls in tag.urls], tag.version)
    return tag.version


async def write(cluster, story, number, until):
    rng, loop = random.Random(f"{cluster.seed}/writer/{number}"), asyncio.get_running_loop()
    while loop.time() < until:
        name, storage = f"tag-{number}-{rng.randrange(TAGS)}", any_node(cluster, rng)
        fail = lambda rule, detail: story.wrong.append(f"{rule}: {detail}")  # noqa: E731
        tag = story.tags.setdefault(name, Lifetimes(name, fail))
        with suppress(StorageError, OSError, asyncio.CancelledError):
            async with asyncio.timeout(1.0):
                version = await read(storage, name, tag)
                if version and rng.random() < 0.8:
                    tag.deleting(version)
                    await storage.tags.delete(name, now=True, if_version=version)
                    tag.deleted()
                else:
                    value = f"raw://{number}-{loop.time()}"
                    unique = rng.random() < 0.2
                    info = await storage.tags.append(name, [[value]], unique=unique)
                    tag.appended(value, info.version)
        await asyncio.sleep(rng.expovariate(4))


async def keep_forgetting(cluster, story, number, until):
    """Rounds without a pause worth the name, on any nodes, and at the same time."""
    rng, loop = random.Random(f"{cluster.seed}/forgetter/{number}"), asyncio.get_running_loop()
    while loop.time() < until:
        with suppress(*FAILURES, asyncio.CancelledError):
            forgotten = await any_node(cluster, rng).tombstone_collector.collect(committer(cluster))
            story.forgotten += forgotten
        await asyncio.sleep(rng.expovariate(1.5))


async def disturb(cluster, until):
    """Crash a node, cut one off, or replace one, which may be down or cut off meanwhile."""
    rng, loop = random.Random(f"{cluster.seed}/chaos"), asyncio.get_running_loop()
    outside = 4
    cluster.change(RemoveNodes((cluster[outside].id,)))
    await cluster.hand_over()
    while loop.time() < until:
        await asyncio.sleep(rng.uniform(0.5, 3))
        victim = rng.choice([number for number in range(5) if number != outside])
        is_down, is_replaced = rng.random() < 0.5, rng.random() < 0.5
        if is_down:
            await cluster.crash(f"n{victim}")
        else:
            cluster.network.island[cluster[victim].id] = 1
        if is_replaced:
            cluster.add(outside)
            cluster.change(RemoveNodes((cluster[victim].id,)))
            outside = victim
            await cluster.hand_over()
        await asyncio.sleep(rng.uniform(0.2, 4 if is_replaced else 1.5))
        cluster.network.island.clear()
        if is_down:
            await cluster.start(f"n{victim}").storage.wait_started()


def stalling(rng):
    """Calls and proposers that stand still for seconds, as those of a suspended machine do."""
    call, commit = MemoryRpc.call, proposer.Proposer._commit

    async def stalled_call(self, peer, method, body, *, timeout):
        if rng.random() > STALL_CHANCE:
            return await call(self, peer, method, body, timeout=timeout)

        async def deliver():
            await asyncio.sleep(rng.uniform(0, STALL_S_MAX))
            if (node := self.network.up.get(peer)) is not None:
                with suppress(OSError):
                    await node.rpc.handlers[method](self.me, body)

        if peer in self.network.up:
            self.network.up[peer].handling.append(asyncio.create_task(deliver()))
        await asyncio.sleep(timeout)
        raise TimeoutError

    async def stalled_commit(self, name, operations):
        if rng.random() < 4 * STALL_CHANCE:
            await asyncio.sleep(rng.uniform(0, STALL_S_MAX))
        return await commit(self, name, operations)

    return stalled_call, stalled_commit


def storm(world, seed):
    story = Story()

    async def play(cluster):
        cluster.network.loss = 0.003
        until = asyncio.get_running_loop().time() + STORM_S
        async with asyncio.TaskGroup() as group:
            for number in range(WRITERS):
                group.create_task(write(cluster, story, number, until))
            for number in range(FORGETTERS):
                group.create_task(keep_forgetting(cluster, story, number, until))
            group.create_task(disturb(cluster, until))
        await asyncio.sleep(STALL_S_MAX)
        for name, tag in story.tags.items():
            for node in cluster.nodes.values():
                with suppress(Unavailable):
                    await read(node.storage, name, tag)

    with pytest.MonkeyPatch.context() as patch:
        call, commit = stalling(random.Random(f"{seed}/stalls"))
        patch.setattr(MemoryRpc, "call", call)
        patch.setattr(proposer.Proposer, "_commit", commit)
        patch.setattr(router, "BACKLOG_TIMEOUTS", 0)  # no request waits in a socket here
        world(play, 5, seed=seed)
    return story


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.slow)])
def test_random_faults_neither_lose_nor_revive_a_value(world, seed):
    story = storm(world, seed)
    assert [] == story.wrong
    assert story.forgotten


def keeps_its_rows_on_return(patch):
    patch.setattr(AcceptorRows, "is_outdated", False)


def begins_with_version_1(patch):
    patch.setattr(TagKind, "first_version", lambda _self, _forgotten: 0)


def applies_late_operations(patch):
    patch.setattr(proposer, "is_late", lambda _operation, _forgetting: False)


def erases_where_it_can(patch):
    """A replica that has missed the delete does not keep the others from forgetting it."""

    async def erase(self, names, epoch):
        for node in self._context.members.alive():
            for name in names:
                request = AcceptorRequests((Peek(name),))
                [held] = (await self._call(node, ACCEPT, request, epoch)).items
                request = tombstone_collector.Erase({name: held.accepted}, removes=True)
                await self._call(node, tombstone_collector.ERASE, request, epoch)
        return len(names)

    patch.setattr(TombstoneCollector, "_erase", erase)


FOUND_BY = {
    keeps_its_rows_on_return: 0,
    begins_with_version_1: 0,
    applies_late_operations: 0,
    erases_where_it_can: 4,
}
"""The seed to try first. The others follow, since a change of the product changes the storms."""


@pytest.mark.ci("keeps_its_rows_on_return")
@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("plant", FOUND_BY, ids=lambda plant: plant.__name__)
def test_a_planted_bug_is_found(world, monkeypatch, plant):
    plant(monkeypatch)
    seeds = range(FOUND_BY[plant], FOUND_BY[plant] + SEEDS)
    assert any(storm(world, seed).wrong for seed in seeds)
