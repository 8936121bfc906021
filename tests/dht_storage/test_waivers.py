"""An immediate collection frees permanently deleted tags, and nothing that anyone still needs."""

import asyncio
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from peerdisco_dht import TAG_OWNER, Denied, NoSuchBlob, StorageError, Unavailable
from peerdisco_dht.blobs.messages import Verdict
from peerdisco_dht.blobs.pinning import Pinner
from peerdisco_dht.blobs.pins import LIVE_MAX
from peerdisco_dht.collection.marker import Marker
from peerdisco_dht.tags.tags import Tags
from peerdisco_dht.tags.tokens import Caller
from tests.dht_storage.collecting import collect, disturb, node, with_calendar
from tests.dht_storage.conftest import CONFIG, in_cluster

PATIENT = replace(CONFIG, collection_interval_s=1e9, repair_interval_s=15.0, mark_timeout_s=10.0)
LARGE = bytes(70_000)
STORM_S = 30.0
SEEDS = 12


async def put(member, data=LARGE, tag="", **options):
    async def source():
        yield data

    return (await member.storage.put(source(), tag=tag, **options)).id


async def push(member, tag, data=LARGE, **options):
    blob = await put(member, data)
    await member.storage.tags.append(tag, [[f"blob:{blob}"]], **options)
    await asyncio.sleep(1)
    return blob


async def remove(cluster, tag):
    await cluster[1].storage.delete_tag(tag, now=True)


async def free(cluster):
    progress = await cluster[0].storage.collector.collect(now=True)
    assert not progress.failed
    return progress


def delay_commits(member, wait):
    write = member.storage.tags._write

    async def delayed(*arguments):
        await wait()
        return await write(*arguments)

    member.storage.tags._write = delayed


@pytest.mark.ci
@in_cluster(5, config=PATIENT)
async def test_only_the_permanently_deleted_is_freed_and_the_rest_is_explained(cluster):
    with_calendar(cluster)
    tags = cluster[0].storage.tags
    doomed = [await push(cluster[n], "mistake", LARGE + bytes(n)) for n in range(5)]
    await tags.replace("mistake", [])
    doomed.append(await put(cluster[2], b"a partial upload", "mistake"))
    kept = [await put(cluster[2], b"not tagged yet", "tonight")]
    for name in ("live", "deleted", "replaced"):
        kept.append(await push(cluster[3], name, name.encode()))
        await push(cluster[3], "mistake", name.encode())
    await cluster[0].storage.delete_tag("deleted")
    await tags.replace("replaced", [])
    await remove(cluster, "mistake")
    assert (await collect(cluster)).counts.keys() == {Verdict.KEEP}
    progress = await free(cluster)
    await asyncio.sleep(2 * PATIENT.repair_interval_s)
    assert not any(map(cluster.replicas, doomed))
    assert all(len(cluster.replicas(blob)) >= 3 for blob in kept)
    assert "still used by tag live" in [entry.reason for entry in progress.kept]
    assert [entry.copies for entry in progress.kept if entry.until] == [3]
    restorable = {tag.name: tag.is_deleted for tag in progress.restorable}
    assert restorable == {"deleted": True, "replaced": False}


@pytest.mark.ci
@pytest.mark.parametrize("data", [b"small", LARGE], ids=["small", "large"])
@in_cluster(4, config=PATIENT)
async def test_a_later_upload_stays_despite_a_slow_clock_and_an_absent_replica(cluster, data):
    cluster.wall_time = lambda: 1.5e9
    blob = await push(cluster[0], "mistake", data)
    await remove(cluster, "mistake")
    replicas = cluster[0].storage.blobs.replica_set(blob)
    (outsider,) = (member for member in cluster.nodes.values() if member.id not in replicas)
    cluster.network.island[replicas[0]] = 1
    cluster.wall_time = lambda: 1.5e9 - 3600
    await put(outsider, data)
    await asyncio.sleep(0.5)
    cluster.wall_time = lambda: 1.5e9
    cluster.network.island.clear()
    await free(cluster)
    assert {*replicas[1:]} <= {*cluster.replicas(blob)}


@pytest.mark.ci
@in_cluster(3, config=PATIENT)
async def test_a_write_that_pinned_before_the_deletion_is_awaited(cluster):
    blob = await push(cluster[0], "mistake")
    delay_commits(cluster[2], lambda: asyncio.sleep(5))
    writing = asyncio.create_task(cluster[2].storage.tags.append("copy", [[f"blob:{blob}"]]))
    await asyncio.sleep(1)
    await remove(cluster, "mistake")
    await free(cluster)
    await writing
    assert len(cluster.replicas(blob)) == 3


@pytest.mark.ci
@in_cluster(3, config=PATIENT)
async def test_no_node_acknowledges_a_reference_to_a_freed_blob(cluster):
    outsider = cluster.start("n3")
    outsider.storage.adopt(cluster.layout)
    blob = await push(cluster[0], "mistake")

    async def free_meanwhile():
        await remove(cluster, "mistake")
        await free(cluster)

    delay_commits(outsider, free_meanwhile)
    with pytest.raises(Unavailable, match="cannot be confirmed"):
        await outsider.storage.tags.append("slow", [[f"blob:{blob}"]])
    with pytest.raises(NoSuchBlob):
        await cluster[0].storage.tags.append("late", [[f"blob:{blob}"]])


@pytest.mark.ci
@in_cluster(3, config=PATIENT)
async def test_a_node_that_missed_the_deletion_is_required_and_catches_up(cluster):
    with_calendar(cluster)
    blob = await push(cluster[0], "mistake")
    await cluster.crash("n2")
    await remove(cluster, "mistake")
    assert cluster[2].id in (await cluster[0].storage.collector.collect(now=True)).failed
    assert len(cluster.replicas(blob)) == 2
    await cluster.crash("n0")
    await cluster.crash("n1")
    for name in ("n0", "n1", "n2"):
        cluster.start(name).storage.adopt(cluster.layout)
    await asyncio.sleep(2 * PATIENT.repair_interval_s)
    await free(cluster)
    assert not cluster.replicas(blob)


@pytest.mark.ci
@in_cluster(3, config=PATIENT)
async def test_jobs_keep_their_inputs_and_outputs_until_they_end(cluster):
    storage = cluster[2].storage
    for member in cluster.nodes.values():
        member.storage._owner_of = lambda key, value: key if value == b"active" else None
    await storage.registers.compare_and_set("writer", 0, b"active")
    written = await put(cluster[0], b"output", owner="writer")
    await push(cluster[0], "mistake", b"output")
    read = await push(cluster[0], "mistake")
    await remove(cluster, "mistake")
    with storage.blobs.reading("reader", lambda: [f"blob:{read}"]):
        await free(cluster)
    assert len(cluster.replicas(read)) == len(cluster.replicas(written)) == 3
    await free(cluster)
    assert not cluster.replicas(read)


@pytest.mark.ci
@in_cluster(3, config=PATIENT)
async def test_a_purge_waives_a_blob_that_was_once_tagged_unless_another_job_owns_it(cluster):
    blobs = cluster[0].storage.blobs
    for owner in ("first", "second", TAG_OWNER):
        blob = await put(cluster[0], owner=owner)
    await asyncio.sleep(1)
    for owner, copies in (("first", 3), ("second", 0)):
        await blobs.release_owners([owner])
        await free(cluster)
        assert len(cluster.replicas(blob)) == copies


@in_cluster(3, config=PATIENT)
async def test_a_refused_deletion_waives_nothing(cluster):
    await push(cluster[0], "private", caller=Caller("secret"))
    blob = await put(cluster[0], b"not tagged yet", "private")
    with pytest.raises(Denied):
        await remove(cluster, "private")
    await free(cluster)
    assert len(cluster.replicas(blob)) == 3


@pytest.mark.parametrize("writer", range(3))
@in_cluster(3, config=PATIENT)
async def test_a_write_that_only_a_minority_accepted_keeps_its_blob(cluster, writer):
    tags = cluster[writer].storage.tags
    await tags.append("copy", [["raw://first"]])
    await tags.append("copy", [["raw://second"]])
    blob = await push(cluster[writer], "mistake")
    cluster.network.island[cluster[writer].id] = 1
    with pytest.raises(Unavailable):
        await tags.append("copy", [[f"blob:{blob}"]])
    await asyncio.sleep(2 * PATIENT.operation_timeout_s)
    cluster.network.island.clear()
    await remove(cluster, "mistake")
    await free(cluster)
    await cluster.crash(f"n{(writer + 1) % 3}")
    assert cluster.replicas(blob) or (f"blob:{blob}",) not in (await tags.get("copy")).urls


def storm(world, monkeypatch, seed):
    """Tag blobs again around their deletion. Return the lost blobs and the freed copies."""
    rng = random.Random(seed)
    tagged, lost, freed = [], [], []
    write = Tags._write

    async def write_slowly(self, name, *arguments):
        await asyncio.sleep(rng.choice([0, 0, 2]) if name.startswith("keep") else 0)
        return await write(self, name, *arguments)

    async def delete(cluster, tag):
        await asyncio.sleep(rng.uniform(0, 1))
        await node(cluster, rng).storage.delete_tag(tag, now=True)

    async def tag_again(cluster, blob):
        await asyncio.sleep(rng.uniform(0, 2))
        await node(cluster, rng).storage.tags.append(f"keep-{blob}", [[f"blob:{blob}"]])
        tagged.append(blob)

    async def race(cluster):
        tag = rng.randbytes(8).hex()
        blob = await push(node(cluster, rng), tag, rng.randbytes(rng.choice([50, 70_000])))
        await asyncio.gather(delete(cluster, tag), tag_again(cluster, blob), return_exceptions=True)

    async def collect_now(cluster):
        progress = await node(cluster, rng).storage.collector.collect(now=True)
        freed.append(progress.counts.get(Verdict.REMOVE, (0, 0))[0])

    async def repeat(step, cluster, until):
        while asyncio.get_running_loop().time() < until:
            with suppress(StorageError, OSError, asyncio.CancelledError):
                await step(cluster)
            await asyncio.sleep(0.3)

    async def story(cluster):
        cluster.wall_time = lambda: 1.5e9 + rng.uniform(-3600, 3600)
        until = asyncio.get_running_loop().time() + STORM_S
        steps = [repeat(step, cluster, until) for step in (race, race, race, collect_now)]
        await asyncio.gather(disturb(cluster, until), *steps)
        await cluster.hand_over()
        lost.extend(blob for blob in tagged if not cluster.replicas(blob))

    with monkeypatch.context() as patch:
        patch.setattr(Tags, "_write", write_slowly)
        world(story, 5, seed=seed, config=PATIENT)
    assert tagged
    return lost, sum(freed)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_random_faults_lose_no_tagged_blob(world, monkeypatch):
    lost, freed = zip(*(storm(world, monkeypatch, seed) for seed in range(4)), strict=True)
    assert not any(lost)
    assert any(freed)


async def skip_the_wait(self):
    self._recent.clear()


async def trust_recent_uploads(self):
    await self._writes.wait_for_holders()


async def report_no_use(*_):
    pass


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("owner", "name", "bug"),
    [
        (Pinner, "finish_writes", skip_the_wait),
        (Pinner, "finish_writes", trust_recent_uploads),
        (Marker, "_add_in_use", report_no_use),
    ],
)
def test_a_planted_bug_is_found(world, monkeypatch, owner, name, bug):
    monkeypatch.setattr(owner, name, bug)
    if owner is Pinner:  # Every collection makes writes pin again, which would hide these bugs.
        monkeypatch.setattr(Pinner, "forget_uploads", lambda _: None)
    assert any(storm(world, monkeypatch, seed)[0] for seed in range(SEEDS))


@pytest.mark.ci
@in_cluster(3, config=PATIENT)
async def test_a_blob_of_very_many_jobs_is_freed_only_after_the_last_purge(cluster):
    blobs = cluster[0].storage.blobs
    jobs = [f"job{number}" for number in range(2 * LIVE_MAX + 5)]
    blob = await put(cluster[0], owner=jobs[0])
    await asyncio.sleep(1)
    for job in jobs[1:]:
        await blobs.pin([blob], owner=job)
    await blobs.release_owners(jobs[1:])
    await free(cluster)
    assert len(cluster.replicas(blob)) == 3
    await blobs.release_owners(jobs[:1])
    await free(cluster)
    assert not cluster.replicas(blob)
    for member in cluster.nodes.values():
        assert not [key for key, _ in member.index.scan(b"", b"\xff") if blob.encode() in key]
