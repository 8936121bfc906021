"""Small jobs: pack and results are in the log, and the first coordinator runs ahead of it."""

import asyncio
import re
from dataclasses import replace

import pytest

from peerdisco.node.coordination import JobPhase, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.catalog.archive import Archive
from peerdisco.node.coordination.scheduling.commit_batcher import AHEAD_MAX
from peerdisco.spec.messages.task_messages import Finished, Output, SideResults
from tests.peerdisco.node.coordination.world import RAFT, STORAGE

NODES = ("n0", "n1", "n2")
FULL = "cannot be stored yet, retrying: cannot store .* low disk space"
COUNTS = {"a": 2, "b": 2, "c": 1}


async def start_with_full_storage(world):
    """The nodes have space for their logs, and the one node that stores blobs has none."""
    world.fill_disk()
    await world.start_storage()
    await world.start(*NODES)


async def test_a_trivial_job_is_committed_once(world, pack):
    await world.start(*NODES)
    await world.nodes["n0"].jobs.submit(pack())
    assert await world.counts(await world.ended("n0", "job@1")) == COUNTS
    assert world.commits == 1


async def test_an_unfinished_job_is_committed_before_its_submission_is_acknowledged(world, pack):
    await world.start(*NODES)
    world.gates["map"] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack())
    await world.crash("n0")
    world.gates["map"].set()
    assert await world.counts(await world.ended("n1", "job@1")) == COUNTS


@pytest.mark.quick
async def test_attempt_numbers_issued_before_a_lost_commit_are_not_reused(world, pack):
    """The next coordinator gives the same tasks to other nodes, in another order."""
    world.config = replace(world.config, run_ahead_s=5.0)
    await world.start(*NODES, slots=1)
    for name in NODES[1:]:
        world.nodes[name].pauses.change("paused")
    world.gates["map"] = asyncio.Event()
    submission = world.spawn(world.nodes["n0"].jobs.submit(pack()))
    await world.until(lambda: world.nodes["n0"].execution.ran)
    assert not world.commits
    for name in NODES[1:]:
        world.nodes[name].pauses.change(None)
    await world.transfer("n1")
    await submission
    world.gates["map"].set()
    assert await world.counts(await world.ended("n2", "job@1")) == COUNTS
    first, *later = [one.attempt for node in world.nodes.values() for one in node.execution.ran]
    assert first == 1
    assert min(later) > AHEAD_MAX


@pytest.mark.parametrize("is_large", [False, True])
async def test_every_node_finds_the_pack_until_the_job_is_purged(world, pack, is_large):
    await world.start(*NODES, "n3")
    world.gates["map"] = asyncio.Event()
    data = pack(is_large=is_large)
    await world.nodes["n0"].jobs.submit(data)
    assert (await world.blobs.admit(data) in world.blob_ids()) == is_large
    assert [await node.jobs.pack("job@1") for node in world.nodes.values()] == [data] * 4
    world.gates["map"].set()
    await world.until(lambda: not any(world.stored.values()))
    assert await world.nodes["n3"].jobs.pack("job@1") == data
    await world.nodes["n1"].jobs.purge("job@1")
    with pytest.raises(NoSuchJob):
        await world.nodes["n3"].jobs.pack("job@1")
    assert not world.blob_ids()


@pytest.mark.quick
async def test_a_job_is_ready_only_when_its_results_are_blobs_and_says_why_not(world, pack):
    await start_with_full_storage(world)
    await world.nodes["n0"].jobs.submit(pack())
    await asyncio.sleep(1.0)
    status = await world.nodes["n1"].jobs.status("job@1")
    assert (status.status, status.results) == (JobPhase.ACTIVE, ())
    assert re.search(FULL, status.events[-1].message)
    assert not any("READY" in event.message for event in status.events)


@pytest.mark.parametrize("has_leader", [False, True])
async def test_no_list_says_ready_before_the_results_are_blobs(world, pack, has_leader):
    await start_with_full_storage(world)
    await world.nodes["n0"].jobs.submit(pack())
    await world.crash("n0")
    if not has_leader:
        await world.crash("n1")
    await asyncio.sleep(1.0)
    [listed] = (await world.nodes["n2"].jobs.list()).jobs
    assert listed.status is JobPhase.ACTIVE


async def test_results_in_the_log_survive_the_node_that_made_them(world, pack):
    await start_with_full_storage(world)
    await world.nodes["n0"].jobs.submit(pack())
    await asyncio.sleep(1.0)
    await world.crash("n0")
    waiting = await world.nodes["n2"].jobs.status("job@1")
    assert waiting.status is JobPhase.ACTIVE
    world.free_disk()
    ready = await world.ended("n1", "job@1")
    assert await world.counts(ready) == COUNTS
    assert not any(world.nodes[name].execution.ran for name in NODES[1:])
    assert ready.events[:-1] == waiting.events
    assert ready.events[-1].message.startswith("READY")
    assert ready.events[-1].number == waiting.events_total + 1


@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize("what", ["blobs", "tag"])
async def test_a_job_whose_results_cannot_be_stored_can_be_killed(world, pack, what, fails_over):
    if what == "blobs":
        await start_with_full_storage(world)
    else:
        await world.start_storage()
        await world.start(*NODES)
        world.lose_tags()
    await world.nodes["n0"].jobs.submit(pack(save_results=what == "tag"))
    if fails_over:
        await asyncio.sleep(1.0)
        await world.crash("n0")
    jobs = world.nodes["n1"].jobs
    await jobs.kill("job@1")
    assert (await jobs.status("job@1")).status is JobPhase.KILLED
    world.free_disk()
    world.losses.clear()
    await world.until(lambda: not world.stored["n1"])
    status = await jobs.status("job@1")
    assert (status.status, status.results) == (JobPhase.KILLED, ())
    assert not any("READY" in event.message for event in status.events)
    assert await world.tag_names() == ["disco:job:job@1"]


@pytest.mark.ci
async def test_a_kill_removes_a_results_tag_whose_write_was_not_confirmed(world, pack, monkeypatch):
    save_results = Archive.save_results

    async def save_and_lose_response(archive, job, fence):
        await save_results(archive, job, fence)
        raise TimeoutError

    monkeypatch.setattr(Archive, "save_results", save_and_lose_response)
    await world.start_storage()
    await world.start(*NODES)
    await world.nodes["n0"].jobs.submit(pack(save_results=True))
    await asyncio.sleep(1.0)
    assert await world.tag("disco:results:job@1")
    await world.nodes["n1"].jobs.kill("job@1")
    await world.until(lambda: not world.stored["n1"])
    assert await world.tag_names() == ["disco:job:job@1"]


async def test_results_that_were_withheld_get_their_tag(world, pack):
    await world.start_storage()
    await world.start(*NODES)
    world.lose_tags(for_s=1.0)
    await world.nodes["n0"].jobs.submit(pack(save_results=True))
    status = await world.ended("n1", "job@1")
    assert await world.counts(status) == COUNTS
    assert "cannot be stored yet" in status.events[-2].message
    assert await world.tag("disco:results:job@1") == status.results


@pytest.mark.quick
async def test_a_job_is_not_ready_while_a_commit_may_still_withhold_its_results(
    world, pack, caplog
):
    caplog.set_level("INFO", "peerdisco.node.coordination")
    world.config = replace(world.config, commit_timeout_s=0.05)
    await world.start_storage()
    await world.start(*NODES)
    world.lose_tags(for_s=STORAGE.operation_timeout_s)
    await world.nodes["n0"].jobs.submit(pack(save_results=True))
    group, waiting = world.members()["n0"], world.spawn(world.ended("n0", "job@1"))
    with world.slow_disks(*NODES, sync_s=0.06):
        await asyncio.sleep(STORAGE.operation_timeout_s + 0.02)
    ready = await waiting
    assert "event=commit_failed" in caplog.text
    assert group.known_commit[0] == group.core.log.last
    assert any("cannot be stored yet" in event.message for event in ready.events[:-1])


async def test_a_job_that_may_have_been_seen_ready_is_not_killed(world, pack):
    await world.start_storage()
    await world.start(*NODES)
    world.lose_tags()  # so it is not archived
    await world.nodes["n0"].jobs.submit(pack())
    await world.ended("n0", "job@1")
    outage = world.lose("dht/blob/")
    await world.crash("n0")
    with pytest.raises(JobUnreachable, match="cannot be stored yet, retrying: cannot store"):
        await world.nodes["n2"].jobs.kill("job@1")
    outage.end()
    assert await world.counts(await world.ended("n1", "job@1")) == COUNTS


async def test_a_finished_partition_is_listed_only_when_it_can_be_read(world, pack):
    await start_with_full_storage(world)
    world.gates["reduce:1"] = asyncio.Event()
    await world.nodes["n0"].jobs.submit(pack())
    await asyncio.sleep(1.0)
    assert (await world.nodes["n1"].jobs.status("job@1")).stages[1].done == 1
    outputs = world.nodes["n1"].outputs.outputs
    assert not (await outputs("job@1", 1)).outputs
    world.free_disk()
    await asyncio.sleep(1.0)
    [listed] = (await outputs("job@1", 1)).outputs
    assert listed.output.url.removeprefix("blob:") in world.blob_ids()


@pytest.mark.ci
async def test_a_job_that_was_ready_is_never_active_again(world, pack):
    await world.start_storage()
    await world.start(*NODES)
    world.lose_tags()  # so it is not archived
    await world.nodes["n0"].jobs.submit(pack())
    ready = await world.ended("n0", "job@1")
    await world.crash("n0")
    world.lose("dht/blob/", for_s=0.3)  # the next coordinator takes that long to store them again
    status = await world.nodes["n2"].jobs.status("job@1")
    assert (status.status, status.results) == (JobPhase.READY, ready.results)


@pytest.mark.ci
async def test_the_next_coordinator_does_not_store_the_results_of_a_purged_job(world, pack):
    world.lose("job/over")
    world.config = replace(world.config, sweep_interval_s=9.0)
    await world.start(*NODES)
    await world.nodes["n0"].jobs.submit(pack())
    no_election = world.lose(RAFT)
    await world.until(lambda: not world.stored["n0"])
    await world.nodes["n0"].jobs.purge("job@1")
    assert len(world.members()) == 2
    no_election.end()
    await world.until(lambda: len(world.members()) == 1)
    assert not world.blob_ids()


@pytest.mark.ci
async def test_a_side_result_is_committed_before_the_next_stage_begins(world, pack):
    """Tasks read it from the committed state."""
    await world.start("n0")
    commits = []

    def put(_node, assignment):
        if assignment.stage:
            commits.append(world.commits)
            return None
        outputs = (Output(0, "raw://a", 1, 1),)
        return Finished(outputs, side_results=SideResults("blob:b3-side", 1, ("key",)))

    world.misbehave = put
    await world.nodes["n0"].jobs.submit(pack(inputs=["raw://a"]))
    await world.ended("n0", "job@1")
    assert commits == [1]


async def test_a_coordinator_without_a_majority_does_not_call_an_ended_job_active(world, pack):
    """Its successor may have stored the results, and said that the job is ready."""
    await start_with_full_storage(world)
    await world.nodes["n0"].jobs.submit(pack())
    for name in NODES[1:]:
        await world.crash(name)
    with pytest.raises(JobUnreachable):
        await world.nodes["n0"].jobs.status("job@1")
