"""Collections that race with everything: seeded storms, and bugs planted to see that they notice.

Writers put blobs, name them after a while, un-name them and name them again just when they might be
collected; nodes crash, are cut off, join and leave; collections run one after another all the time
with short leases. In the end every blob that an acknowledged tag names must be readable.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest

from peerdisco_dht import TAG_OWNER, StorageError
from peerdisco_dht.blobs import pinning
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.messages import Copy, Stored, Trashed, Verdict
from peerdisco_dht.collection import collector, marker, participant, rules
from peerdisco_dht.collection.rules import Decision
from peerdisco_dht.registers import quorum
from peerdisco_dht.tags.tags import Tags
from tests.dht_storage.collecting import disturb, node
from tests.dht_storage.conftest import CONFIG

Plant = Callable[[pytest.MonkeyPatch], None]

STORMY = replace(
    CONFIG,
    repair_interval_s=15.0,
    lease_s=12.0,
    trash_s=2.0,
    quarantine_s=0.0,  # replaced blobs become garbage at once
    collection_interval_s=1e9,
    mark_timeout_s=2.0,
)
STORM_S = 35.0
WRITERS = 4
LATE_WRITERS = 3
SEEDS = 24


@dataclass
class Story:
    """What the writers know: the blobs that each of their tags names for certain."""

    named: dict[str, dict[str, bytes]] = field(default_factory=dict)
    renamed: int = 0
    collections: int = 0
    removed: int = 0
    collecting: asyncio.Event = field(default_factory=asyncio.Event)


async def write(cluster, story, number, until):
    """One writer with tags of its own, so that it knows what they name."""
    loop = asyncio.get_running_loop()
    rng = random.Random(f"{cluster.seed}/writer/{number}")
    count = failures = 0
    while loop.time() < until:
        count += 1
        # What failed may still take effect, even after a later success, so its name is left alone.
        tag, other = f"tag-{number}-{failures}-{count % 5}", f"late-{number}-{count}"
        data = rng.randbytes(rng.choice([50, 70_000]))
        blob = ""
        try:
            blob = (await node(cluster, rng).storage.blobs.put_bytes(data, owner=TAG_OWNER)).id
            await asyncio.sleep(rng.uniform(0, 8))
            known = story.named.pop(tag, {})
            await node(cluster, rng).storage.tags.replace(tag, [[f"blob:{blob}"]])
            story.named[tag] = {blob: data}
            if known and rng.random() < 0.7:
                await asyncio.sleep(rng.uniform(0, 30))
                urls = [[f"blob:{old}"] for old in known]
                await node(cluster, rng).storage.tags.append(other, urls)
                story.named[other] = known
                story.renamed += 1
        except StorageError, OSError, asyncio.CancelledError:
            failures += 1
            await asyncio.sleep(0.2)


async def collect(cluster, story, until):
    rng = random.Random(f"{cluster.seed}/collector")
    loop = asyncio.get_running_loop()
    while loop.time() < until:
        story.collecting.set()
        try:
            progress = await node(cluster, rng).storage.collector.collect()
        except StorageError, OSError, asyncio.CancelledError:
            progress = None
        story.collecting.clear()
        if progress is not None:
            story.collections += not progress.failed
            story.removed += progress.counts.get(Verdict.REMOVE, (0, 0))[0]
        await asyncio.sleep(rng.uniform(0.5, 3))
    story.collecting.set()


async def name_late(cluster, story, number, until):
    """Name blobs that nothing has named for long, just while a collection decides about them."""
    loop = asyncio.get_running_loop()
    rng = random.Random(f"{cluster.seed}/late/{number}")
    old: deque[tuple[float, str, bytes]] = deque()
    count = 0
    while loop.time() < until:
        count += 1
        data = rng.randbytes(60)
        try:
            blob = (await node(cluster, rng).storage.blobs.put_bytes(data, owner="late")).id
        except StorageError, OSError, asyncio.CancelledError:
            await asyncio.sleep(0.2)
            continue
        old.append((loop.time() + STORMY.lease_s + rng.uniform(0, 10), blob, data))
        await story.collecting.wait()
        await asyncio.sleep(rng.uniform(0, 0.03))
        if old[0][0] > loop.time():
            continue
        _, blob, data = old.popleft()
        tag = f"needle-{number}-{count}"
        try:
            await node(cluster, rng).storage.tags.append(tag, [[f"blob:{blob}"]])
            story.named[tag] = {blob: data}
            story.renamed += 1
        except StorageError, OSError, asyncio.CancelledError:
            continue


def storm(world, seed, known=None):
    """Play a storm; the ids of named blobs that were lost."""
    lost: list[str] = []
    known = known or Story()

    async def story(cluster):
        loop = asyncio.get_running_loop()
        cluster.wall_time = lambda: 1.5e9 + loop.time()
        cluster.network.loss = 0.002
        until = loop.time() + STORM_S
        async with asyncio.TaskGroup() as group:
            for number in range(WRITERS):
                group.create_task(write(cluster, known, number, until))
            group.create_task(collect(cluster, known, until))
            for number in range(LATE_WRITERS):
                group.create_task(name_late(cluster, known, number, until))
            group.create_task(disturb(cluster, until))
        cluster.network.loss = 0.0
        await cluster.hand_over()
        await asyncio.sleep(5)
        for blobs in known.named.values():
            for blob, data in blobs.items():
                try:
                    found = await cluster[0].storage.blobs.read(blob, limit_bytes=1 << 20)
                except StorageError:
                    lost.append(blob)
                else:
                    assert found == data

    world(story, 5, seed=seed, config=STORMY)
    return lost


@pytest.mark.parametrize("seed", [3, pytest.param(0, marks=pytest.mark.slow)])
def test_random_faults_lose_no_referenced_blob(world, monkeypatch, seed):
    monkeypatch.setattr(collector, "SINGLE_MARKER_REGISTERS_MAX", seed % 2 * 1000)
    known = Story()
    assert storm(world, seed, known) == []
    assert known.collections >= 3
    assert known.renamed >= 3
    assert known.removed >= 3


def names_without_pinning(patch):
    async def pin(*_, **__):
        return

    patch.setattr(pinning.Pinner, "pin", pin)


def says_yes_without_renewing_the_lease(patch):
    async def held(self, blob, pin):
        return Stored(Copy.HELD if self.holds(blob) else Copy.MISSING)

    patch.setattr(BlobStore, "pin", held)


def removes_at_once_although_a_partition_is_missing(patch):
    """Either alone is harmless: a later generation must miss the same partition to do harm."""
    real = rules.decide

    def decide(row, generation, **seen):
        decision = real(row, generation, **seen)
        at_once = decision.verdict is Verdict.TRASH
        return Decision(Verdict.REMOVE, "") if at_once else decision

    patch.setattr(rules, "decide", decide)
    patch.setattr(participant._OpenGeneration, "is_complete", True)
    patch.setattr(collector, "_abort_on_failure", lambda outcomes: None)


def takes_the_word_of_one_home(patch):
    def settled(answers, sets):
        return next(iter(answers.values()), None)

    patch.setattr(
        marker,
        "quorum",
        SimpleNamespace(
            find_chosen=settled,
            is_reached=lambda granted, sets: bool(granted),
            list_acceptors=quorum.list_acceptors,
        ),
    )


def ignores_leases_and_touches(patch):
    """Also skip the second pin of a write that overlaps a collection, which would hide the bug."""

    def decide(row, generation, *, is_replica, is_referenced, **seen):
        if is_referenced or not is_replica:
            return Decision(Verdict.KEEP, "named")
        if row.trashed is None:
            return Decision(Verdict.TRASH, "", Trashed(generation.number, generation.began))
        return Decision(Verdict.REMOVE, "")

    patch.setattr(rules, "decide", decide)
    patch.setattr(pinning.Pinner, "forget_uploads", lambda _: None)


def leaves_the_named_in_the_trash(patch):
    """A copy that was trashed is deleted, whatever the next generation finds."""
    real = rules.decide

    def decide(row, generation, **seen):
        if row.trashed is not None and row.trashed.generation < generation.number:
            return Decision(Verdict.REMOVE, "")
        return real(row, generation, **seen)

    async def held(self, blob, pin):
        return Stored(Copy.HELD if self.holds(blob) else Copy.MISSING)

    patch.setattr(BlobStore, "pin", held)
    patch.setattr(rules, "decide", decide)


def forgets_what_appends_named(patch):
    async def named(self, head):
        return []

    patch.setattr(Tags, "list_blob_ids", named)


FOUND_BY = {
    names_without_pinning: 0,
    says_yes_without_renewing_the_lease: 1,
    removes_at_once_although_a_partition_is_missing: 24,
    takes_the_word_of_one_home: 1,
    ignores_leases_and_touches: 1,
    leaves_the_named_in_the_trash: 0,
    forgets_what_appends_named: 0,
}
"""The seed to try first. The others follow, since a change of the product changes the storms."""


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("plant", FOUND_BY, ids=lambda plant: plant.__name__)
def test_a_planted_bug_is_found(world, monkeypatch, plant):
    plant(monkeypatch)
    for number in range(SEEDS):
        if storm(world, FOUND_BY[plant] + number):
            return
    pytest.fail(f"{plant.__name__} was not noticed in {SEEDS} storms")


@pytest.mark.slow
def test_the_rare_storm_that_finds_a_missing_partition_is_clean_without_the_bug(world):
    assert not storm(world, FOUND_BY[removes_at_once_although_a_partition_is_missing])
