"""A write that a former coordinator has begun changes nothing once its successor has finished."""

import asyncio
import itertools
from dataclasses import replace
from types import SimpleNamespace

import pytest

from peerdisco.messages import JobSpec, TableChange
from peerdisco.node.coordination import JobPhase, NoSuchJob
from peerdisco.node.coordination.catalog.listing import MISSING, RETRY_S
from peerdisco.node.coordination.leader.output_tag import _compare_and_swap
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.node.output_cache.names import resume_tag
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.table_changes import Write
from peerdisco_common.urls import JOB_TAG, PINNED_INPUTS_TAG, RESULTS_TAG, blob_id
from peerdisco_dht import Conflict
from peerdisco_dht.registers.value import READ
from peerdisco_dht.tags.tokens import Caller, TokenKind
from tests.peerdisco.node.coordination.conftest import MAP_REDUCE
from tests.peerdisco.node.coordination.world import JOB

pytestmark = pytest.mark.ci

NODES = ("n0", "n1", "n2")


async def hold_back_write(world, tag, after=0):
    """Start nodes, and return a list that receives the first coordinator's write to a tag."""
    await world.start_storage()
    await world.start(*NODES)
    router = world.nodes["n0"].storage.tags._router
    submit = router.submit
    held = []
    numbers = itertools.count()

    async def hold(name, operation, *arguments, **options):
        if name == f"t/{tag}" and operation.action != READ and next(numbers) == after:
            held.append((name, operation))
            await asyncio.Event().wait()
        return await submit(name, operation, *arguments, **options)

    router.submit = hold
    return held


async def replace_coordinator(world, held):
    await world.until(lambda: held)
    await world.crash("n0")


async def deliver(world, held):
    await world.keeper.do(world.keeper.storage.tags._router.submit(*held[0]))


@pytest.mark.parametrize("tag", [JOB_TAG + JOB, RESULTS_TAG + JOB])
async def test_a_late_write_does_not_bring_back_a_deleted_tag(world, pack, tag):
    held = await hold_back_write(world, tag)
    await world.nodes["n0"].jobs.submit(pack(save_results=True))
    await replace_coordinator(world, held)
    await world.archived()
    await world.nodes["n1"].jobs.purge(JOB)
    await world.tags.delete(RESULTS_TAG + JOB, now=True)
    await deliver(world, held)
    assert await world.tag_names() == []


async def test_a_late_write_does_not_bring_back_the_tasks_of_a_purged_job(world, pack, fails):
    held = await hold_back_write(world, resume_tag(JOB, 0))
    world.misbehave = lambda _, task: fails() if task.task else None
    await world.nodes["n0"].jobs.submit(pack(stages=MAP_REDUCE[:1], resumable_s=3600.0))
    await replace_coordinator(world, held)
    await world.archived()
    await world.nodes["n1"].jobs.purge(JOB)
    await deliver(world, held)
    assert await world.tag_names() == []


async def test_a_late_write_does_not_keep_the_inputs_of_an_ended_job(world, pack):
    world.config = replace(world.config, keep_inputs_after_s=1.0)
    held = await hold_back_write(world, PINNED_INPUTS_TAG + JOB)
    blob = await world.blobs.put_bytes(b"words", owner="")
    world.gates["map"] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack(inputs=[f"blob:{blob.id}"]))
    await replace_coordinator(world, held)
    await world.nodes["n1"].jobs.kill(JOB)  # The successor has not written the tag yet.
    await world.until(lambda: not world.stored["n1"])
    await deliver(world, held)
    assert await world.tag_names() == [JOB_TAG + JOB]


async def test_a_late_archive_does_not_undo_the_kill_of_a_lost_job(world, pack):
    world.config = replace(world.config, voters_lost_s=5.0)
    held = await hold_back_write(world, JOB_TAG + JOB)
    await world.nodes["n0"].jobs.submit(pack())
    await world.until(lambda: held)
    for name in NODES:
        await world.crash(name)
    await world.start("other")
    await asyncio.sleep(6.0)
    await world.nodes["other"].jobs.kill(JOB)
    killed = await world.tag(JOB_TAG + JOB)
    await deliver(world, held)
    assert await world.tag(JOB_TAG + JOB) == killed
    assert (await world.nodes["other"].jobs.status(JOB)).status is JobPhase.KILLED


@pytest.mark.parametrize("tag", [JOB_TAG + JOB, RESULTS_TAG + JOB])
async def test_a_job_ends_once_its_tag_stops_refusing_the_write(world, pack, tag, caplog):
    await world.start(*NODES)
    await world.tags.append(tag, ())
    await world.tags.set_token(tag, TokenKind.WRITE, "secret")
    await world.nodes["n0"].jobs.submit(pack(save_results=True))
    await world.until(lambda: "event=archive_failed" in caplog.text)
    await world.tags.set_token(tag, TokenKind.WRITE, None, caller=Caller("secret"))
    async with asyncio.timeout(60.0):
        await world.archived()
    assert await world.tag(tag)


def write_table(node):
    """Publish one file in the output tag `table`, as the job's coordinator does."""
    stages = (StageSpec("write", Grouping.SPLIT),)
    change = TableChange("append")
    spec = JobSpec(
        JOB, "me@here", stages, (), 1, "3.11", output="tag://table", output_change=change
    )
    write = Write(JOB, change)
    paths = write.paths("parquet", "0" * 8, [""], has_rows=True)
    state = SimpleNamespace(submitted_spec=spec)
    return node.do(
        _compare_and_swap(node.ports, state, write, paths, lambda _: [("raw://1",)], JOB)
    )


@pytest.mark.parametrize("held_write", [0, 1], ids=["creation", "entries"])
async def test_a_late_write_does_not_bring_back_a_deleted_output_tag(world, held_write):
    held = await hold_back_write(world, "table", after=held_write)
    await world.records.create(JOB, JobRecord(RecordState.ACTIVE, (), b""))
    former = world.spawn(write_table(world.nodes["n0"]))
    await replace_coordinator(world, held)
    former.cancel()
    await write_table(world.nodes["n1"])
    assert await world.tag("table") == (("raw://1",),)
    await world.records.finish(JOB, RecordState.DONE)
    await world.tags.delete("table")
    await deliver(world, held)
    with pytest.raises(Conflict, match="already ended the job"):
        await write_table(world.nodes["n2"])
    assert await world.tag_names() == []


@pytest.fixture
async def jobs(world):
    """A node whose cluster has the tag of an archived job, but not the blob that the tag lists."""
    await world.start(*NODES)
    blob = await world.blobs.put_bytes(b"the archived job", owner=JOB)
    await world.blobs.delete(blob.id, owner=JOB)
    await world.tags.record(JOB_TAG + JOB, [(f"blob:{blob.id}",)], owner=JOB)
    return world.nodes["n1"].jobs


async def test_a_listing_deletes_the_tag_of_a_job_whose_purge_is_recorded(world, jobs):
    await world.records.create(JOB, JobRecord(RecordState.PURGED, (), b""))
    found = await jobs.list()
    assert (found.jobs, found.whole) == ([], True)
    assert await world.tag_names() == []


@pytest.mark.parametrize("state", [None, RecordState.DONE])
async def test_a_job_whose_archive_is_missing_is_listed_until_it_is_purged(world, jobs, state):
    if state is not None:
        await world.records.create(JOB, JobRecord(state, (), b""))
    listing = world.nodes["n1"].listing
    for found in (await listing.search(bool, wait_s=5.0), await jobs.list()):
        assert [(job.name, job.reason) for job in found.jobs] == [(JOB, MISSING)]
        assert found.whole
    assert await world.tag_names() == [JOB_TAG + JOB]
    await jobs.purge(JOB)
    assert (await jobs.list()).jobs == []
    assert await world.tag_names() == []
    with pytest.raises(NoSuchJob):
        await jobs.status(JOB)


async def test_a_search_finds_a_job_again_when_its_archive_has_returned(world, pack):
    await world.start(*NODES)
    await world.nodes["n0"].jobs.submit(pack())
    await world.archived()
    (url,), *_ = await world.tag(JOB_TAG + JOB)
    archive = await world.read(url)
    await world.blobs.delete(blob_id(url), owner=JOB)
    listing = world.nodes["n1"].listing

    async def search(phase):
        found = await listing.search(lambda job: job.status is phase, wait_s=5.0, periodic_as=phase)
        return [job.name for job in found.jobs]

    assert (await search(JobPhase.DEAD), await search(JobPhase.READY)) == ([JOB], [])
    await world.blobs.put_bytes(archive, owner=JOB)
    await asyncio.sleep(RETRY_S + 1)
    assert (await search(JobPhase.DEAD), await search(JobPhase.READY)) == ([], [JOB])
