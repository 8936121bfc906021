"""Whole jobs on a cluster: they end, and with the right results, whatever happens."""

import asyncio
import hashlib
from dataclasses import replace

import pytest

from peerdisco.messages import RunOptions, Slice, SliceTable
from peerdisco.node.coordination import JobPhase, JobRefused, NoSuchJob
from peerdisco.node.coordination.leader import coordinator
from peerdisco.node.coordination.state.log_events import Assigned, CoordinatorElected
from peerdisco.node.coordination.state.messages import (
    Form,
    JobRequest,
    Response,
    ResponseCode,
    StatusRequest,
)
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind
from peerdisco_common.codec import decode, encode
from peerdisco_dht import Blobs, Registers
from peerdisco_election.messages import Envelope, Frame, Heartbeat
from tests.peerdisco.node.coordination.world import RAFT, STORAGE_NODE

ANSWER = {"a": 2, "b": 2, "c": 1}
MAP = StageSpec("map", Grouping.SPLIT)


async def submit(world, node, pack):
    return await world.nodes[node].jobs.submit(pack)


@pytest.mark.parametrize("size", [1, 2, 3, 5])
async def test_a_job_runs_to_its_end_on_a_cluster_of_any_size(world, pack, size):
    names = [f"n{number}" for number in range(size)]
    await world.start(*names)
    handle = await submit(world, "n0", pack())
    assert len(handle.voters) == (3 if size >= 3 else 1)
    status = await world.ended(names[-1], "job@1")
    assert status.status is JobPhase.READY
    assert await world.counts(status) == ANSWER
    assert [stage.done for stage in status.stages] == [2, 2]


async def test_an_ended_job_is_archived_and_its_group_dissolved_everywhere(world, pack):
    await world.start("n0", "n1", "n2", "n3")
    await submit(world, "n0", pack())
    await world.ended("n3", "job@1")
    await world.until(lambda: not any(world.stored.values()))
    workers = [node.execution for node in world.nodes.values() if node.execution.ran]
    await world.until(lambda: all(worker.forgotten for worker in workers))
    status = await world.nodes["n2"].jobs.status("job@1")
    assert await world.counts(status) == ANSWER
    assert await world.tag_names() == ["disco:job:job@1"]
    assert not any(node.execution.segments for node in world.nodes.values())


@pytest.mark.ci
async def test_results_get_discos_tag_when_the_job_asks(world, pack):
    await world.start("n0")
    await submit(world, "n0", pack(save_results=True))
    status = await world.ended("n0", "job@1")
    await world.archived()
    assert await world.tag("disco:results:job@1") == status.results


@pytest.mark.ci
async def test_a_trivial_job_on_one_node_needs_few_commits_in_series(world, pack):
    await world.start("n0")
    await submit(world, "n0", pack(stages=(MAP, StageSpec("reduce", Grouping.GROUP_ALL))))
    await world.ended("n0", "job@1")
    assert world.commits <= 5


@pytest.mark.ci
async def test_a_node_accepts_many_jobs_in_turn(world, pack):
    """Each is quick then; hundreds at once would all time out."""
    world.config = replace(world.config, submissions_max=2)
    await world.start_storage()
    await world.start("n0")
    with world.slow_disks("n0", sync_s=0.1):
        jobs = [world.spawn(submit(world, "n0", pack(f"job@{number}"))) for number in range(6)]
        await asyncio.sleep(0.1)
    assert len(world.stored["n0"]) == 2
    assert {handle.name for handle in await asyncio.gather(*jobs)} == {f"job@{n}" for n in range(6)}


@pytest.mark.ci
async def test_a_job_without_inputs_is_ready_at_once(world, pack):
    await world.start("n0")
    await submit(world, "n0", pack(inputs=()))
    status = await world.ended("n0", "job@1")
    assert (status.status, status.results) == (JobPhase.READY, ())


async def test_tags_are_expanded_and_may_name_tags(world, pack):
    await world.start("n0", "n1", "n2")
    await world.tags.replace("texts", (("raw://a",), ("tag://more",), ("raw://b c",)))
    await world.tags.replace("more", (("raw://a b",), ("tag://texts",)))
    await submit(world, "n1", pack(inputs=("tag://texts",)))
    status = await world.ended("n0", "job@1")
    assert await world.counts(status) == ANSWER
    assert status.inputs == 3


@pytest.mark.ci
async def test_a_long_job_keeps_what_it_reads_although_its_tag_is_replaced(world, pack):
    """Regression: garbage collection took blobs that only a running job still needed."""
    world.config = replace(world.config, keep_inputs_after_s=0.02)
    await world.start_storage()
    await world.start("n0", "n1", "n2")
    world.gates["map"] = asyncio.Event()
    blob = await world.blobs.put_bytes(encode({"a": 2, "b": 2, "c": 1}), owner="me")
    await world.tags.replace("texts", ((f"blob:{blob.id}",),))
    handle = await submit(world, "n0", pack(inputs=("tag://texts", "raw://")))
    kept = "disco:inputs:job@1"
    outage = world.lose_tags(kept, for_s=0.5)
    await world.until(lambda: world.tag(kept))
    assert outage.count
    assert await world.tag(kept) == ((f"blob:{blob.id}",),)
    await world.crash(handle.coordinator)
    world.gates["map"].set()
    survivor = next(name for name, node in world.nodes.items() if node.alive)
    assert await world.counts(await world.ended(survivor, "job@1")) == ANSWER
    await world.archived()
    await world.until(lambda: not any(world.stored[node.name] for node in world.living()))
    assert await world.tag(kept) is None


@pytest.mark.quick
async def test_a_long_job_holds_the_blobs_that_it_names_only_until_it_ends(world, pack):
    world.config = replace(world.config, keep_inputs_after_s=0.02)
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    blob = await world.blobs.put_bytes(encode({"a": 1}), owner="earlier@1")
    await submit(world, "n0", pack(inputs=(f"blob:{blob.id}", "raw://a")))
    await world.until(lambda: world.tag("disco:inputs:job@1"))
    await world.blobs.release_owners(["earlier@1"])
    assert blob.id in world.blob_ids()
    world.gates["map"].set()
    assert await world.counts(await world.ended("n0", "job@1")) == {"a": 2}
    await world.until(lambda: blob.id not in world.blob_ids())


@pytest.mark.ci
async def test_a_long_job_holds_the_combined_blob_of_an_input(world, pack):
    world.config = replace(world.config, keep_inputs_after_s=0.02)
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    url = f"blob:{(await world.blobs.put_bytes(b'files', owner='job@1')).id}"
    slices = SliceTable.build([Slice(url, 1, 2)])
    await submit(world, "n0", pack(inputs=(f"blob:b3-{0:064}",), slices=slices))
    await world.until(lambda: world.tag("disco:inputs:job@1"))
    assert await world.tag("disco:inputs:job@1") == ((url,),)


@pytest.mark.quick
async def test_a_missing_tag_is_named_in_the_error(world, pack):
    await world.start("n0")
    await submit(world, "n0", pack(inputs=("tag://nowhere",)))
    status = await world.ended("n0", "job@1")
    assert status.status is JobPhase.DEAD
    assert status.error is not None
    assert status.error.kind is ErrorKind.INPUT
    assert "'nowhere'" in status.error.message


@pytest.mark.quick
async def test_tags_that_cannot_be_read_now_are_read_later(world, pack):
    await world.start_storage()
    await world.start("n0")
    await world.tags.replace("texts", (("raw://a b a",), ("raw://b c",)))
    outage = world.lose_tags(for_s=2.0)
    await submit(world, "n0", pack(inputs=("tag://texts",)))
    assert await world.counts(await world.ended("n0", "job@1")) == ANSWER
    assert outage.count


async def test_an_archive_that_cannot_be_written_now_is_written_later(world, pack):
    await world.start_storage()
    await world.start("n0")
    world.gates["reduce"] = asyncio.Event()
    await submit(world, "n0", pack())
    outage = world.lose_tags(for_s=1.0)
    world.gates["reduce"].set()
    await world.ended("n0", "job@1")
    await world.archived()
    assert outage.count


@pytest.mark.ci
async def test_a_waiting_client_learns_of_the_end_before_the_job_is_archived(world, pack):
    await world.start_storage()
    await world.start("n0")
    world.gates["reduce"] = asyncio.Event()
    await submit(world, "n0", pack())
    world.lose_tags()
    waiting = world.nodes["n0"].jobs.wait("job@1", since=1 << 53, timeout_s=30.0)
    world.gates["reduce"].set()
    async with asyncio.timeout(20):
        assert await world.counts(await waiting) == ANSWER


async def test_a_job_is_ready_when_the_tag_of_its_saved_results_is_there(world, pack):
    await world.start_storage()
    await world.start("n0")
    outage = world.lose_tags()
    await submit(world, "n0", pack(save_results=True))
    jobs = world.nodes["n0"].jobs
    await world.until(lambda: world.nodes["n0"].execution.ran)
    status = await jobs.wait("job@1", since=1 << 53, timeout_s=30.0)
    assert (JobPhase.ACTIVE, ()) == (status.status, status.results)
    assert [2, 2] == [stage.done for stage in status.stages]
    outage.end()
    status = await jobs.wait("job@1", since=status.version, timeout_s=30.0)
    assert (JobPhase.READY, ANSWER) == (status.status, await world.counts(status))
    assert await world.tag("disco:results:job@1") == status.results


@pytest.mark.ci
async def test_a_deterministic_user_error_ends_the_job_with_the_users_traceback(world, pack, fails):
    await world.start("n0", "n1", "n2")
    world.misbehave = lambda node, task: fails() if task.task == 1 else None
    await submit(world, "n0", pack())
    status = await world.ended("n2", "job@1")
    assert status.status is JobPhase.DEAD
    assert status.error is not None
    assert status.error.kind is ErrorKind.USER
    assert status.error.traceback == "Traceback ..."
    tried = [n for n in world.nodes for a in world.nodes[n].execution.ran if a.task == 1]
    assert len(tried) == 1, "another attempt would raise the same"


@pytest.mark.quick
async def test_a_task_that_fails_on_one_node_succeeds_on_another(world, pack, fails):
    await world.start("n0", "n1", "n2")
    bad = fails(ErrorKind.NODE, "disk full")
    world.misbehave = lambda node, task: bad if node == "n1" else None
    await submit(world, "n1", pack(inputs=("raw://a b", "raw://a", "raw://b", "raw://c")))
    assert await world.counts(await world.ended("n0", "job@1")) == ANSWER
    faulty = {node for _, node, method in world.calls if method == "node/fault"}
    assert faulty == {"n1"}, "it is told"


async def test_a_job_runs_no_more_tasks_at_a_time_than_it_may(world, pack):
    """And it does not wait for anything else."""
    await world.start("n0", "n1", "n2")
    running = []

    def count(node, task):
        running.append(sum(len(job.running) for job in _jobs(world)))

    world.misbehave, world.effort = count, lambda: 0.002
    inputs = [f"raw://{number}" for number in range(30)]
    await submit(world, "n0", pack(inputs=inputs, options=RunOptions(max_cores=2)))
    status = await world.ended("n1", "job@1")
    assert status.status is JobPhase.READY
    assert max(running) <= 2


def _jobs(world):
    """The job as each node knows it."""
    return [job for node in world.nodes.values() for job in node.coordination.agent._jobs.values()]


@pytest.mark.ci
async def test_a_job_runs_where_its_python_is(world, pack):
    """Regression: during an upgrade, nodes with another Python first failed each task once."""
    world.pythons = {"n1": "3.0", "n2": "3.0"}
    await world.start("n0", "n1", "n2")
    await submit(world, "n1", pack(inputs=[f"raw://{number}" for number in range(9)]))
    status = await world.ended("n1", "job@1")
    assigned = {event.node for event in status.events if event.message.endswith("assigned")}
    assert assigned == {"n0"}


async def test_a_node_that_announces_another_python_late_gets_no_more_work(world, pack):
    await world.start("n0", "n1")
    world.effort = lambda: world.config.offer_interval_s / 2
    await submit(world, "n0", pack(inputs=[f"raw://{number}" for number in range(60)]))
    await world.until(lambda: world.nodes["n1"].execution.ran)
    world.pythons = {"n1": "3.0"}
    await world.ended("n0", "job@1")
    assert len(world.nodes["n1"].execution.ran) < 15


async def test_outputs_lost_with_a_node_are_made_again(world, pack):
    await world.start("n0", "n1", "n2", "n3", slots=1)
    world.gates["reduce"] = asyncio.Event()
    handle = await submit(world, "n0", pack(inputs=[f"raw://w{n}" for n in range(8)]))
    replica = world.replica()
    await world.until(lambda: len(replica.state.stages) == 2)
    victim = next(n for n in replica.state.holders() if n != handle.coordinator)
    await world.crash(victim)
    world.gates["reduce"].set()
    status = await world.ended("n0", "job@1")
    assert await world.counts(status) == {f"w{n}": 1 for n in range(8)}
    assert any("node lost" in event.message for event in status.events)


async def test_a_node_that_dies_while_it_maps_costs_only_its_attempts(world, pack):
    await world.start("n0", "n1", "n2", "n3", slots=1)
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack(inputs=[f"raw://w{n}" for n in range(8)]))
    await world.until(lambda: world.nodes["n3"].execution.ran)
    await world.crash("n3")
    world.gates["map"].set()
    status = await world.ended("n1", "job@1")
    assert await world.counts(status) == {f"w{n}": 1 for n in range(8)}


@pytest.mark.ci
async def test_attempts_that_are_queued_on_a_dead_node_do_not_count_as_interrupted(world, pack):
    await world.start("n0", "n1", "n2", "n3", slots=1)
    world.gates["map"] = asyncio.Event()
    # After these short tasks, each node requests several attempts for its slot.
    world.gates |= {f"map:{task}": world.open_gate for task in range(40)}
    await submit(world, "n0", pack(inputs=[f"raw://w{n}" for n in range(200)]))
    await asyncio.sleep(1.0)
    assigned = world.replica().state.attempts_on
    victim = max(assigned, key=lambda node: len(assigned[node]))
    assert len(assigned[victim]) > 1
    await world.crash(victim)
    await asyncio.sleep(5.0)
    world.gates["map"].set()
    (loss,) = (await world.ended(world.leader(), "job@1")).losses
    assert loss.interrupted == 1


async def test_a_job_survives_its_coordinator_and_attempts_outlive_it(world, pack):
    await world.start("n0", "n1", "n2", "n3", slots=1)
    world.gates["map"] = asyncio.Event()
    handle = await submit(world, "n0", pack(inputs=[f"raw://w{n}" for n in range(8)]))
    others = [node for name, node in world.nodes.items() if name != handle.coordinator]
    await world.until(lambda: all(node.execution.ran for node in others))
    await world.crash(handle.coordinator)
    world.gates["map"].set()
    reader = others[0].name
    status = await world.ended(reader, "job@1")
    assert await world.counts(status) == {f"w{n}": 1 for n in range(8)}
    assert any("Took over" in event.message for event in status.events)
    ran = [a.task for node in others for a in node.execution.ran if a.stage_name == "map"]
    assert len(ran) == len(set(ran)) == 8


async def test_attempts_are_numbered_once_although_a_commit_comes_after_its_timeout(world, pack):
    """The coordinator begins again while what it decided before is on its way into the log."""
    world.config = replace(world.config, commit_timeout_s=0.05)
    await world.start("n0", "n1", "n2", slots=1)
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack(inputs=[f"raw://w{n}" for n in range(8)]))
    await world.until(lambda: all(node.execution.ran for node in world.nodes.values()))
    with world.slow_disks(*world.nodes, sync_s=0.06):
        world.gates["map"].set()
        await asyncio.sleep(0.05)
    status = await world.ended("n1", "job@1")
    assert await world.counts(status) == {f"w{n}": 1 for n in range(8)}
    terms = [event.term for event in world.events() if isinstance(event, CoordinatorElected)]
    assert len(terms) > len(set(terms)) == 1, "the same leader has begun again"
    numbers = [event.attempt for event in world.events() if isinstance(event, Assigned)]
    assert numbers == sorted(set(numbers))


async def test_a_dead_voter_is_replaced_so_that_a_job_survives_failures_one_by_one(world, pack):
    await world.start_storage()
    await world.start("n0", "n1", "n2", "n3", "n4")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    for _ in range(2):
        await world.crash(world.leader())
        await world.until(lambda: world.voters() and all(map(world.is_alive, world.voters())))
        assert len(world.voters()) == 3
    world.gates["map"].set()
    reader = next(name for name in world.nodes if world.is_alive(name))
    assert await world.counts(await world.ended(reader, "job@1")) == ANSWER


@pytest.mark.quick
async def test_a_voter_that_cannot_read_its_log_is_replaced(world, pack):
    """It must not begin anew, having forgotten its votes. It is back before gossip misses it."""
    await world.start("n0", "n1", "n2", "n3")
    world.gates["map"] = asyncio.Event()
    leader = (await submit(world, "n0", pack())).coordinator
    victim = next(node for node in world.voters() if node != leader)
    await world.until(lambda: victim in world.members()[leader].followers)
    await world.crash(victim, notice=False)
    await asyncio.sleep(0.1)
    world.damage_log(victim)
    await world.start(victim)
    await world.until(lambda: world.voters() and victim not in world.voters())
    world.gates["map"].set()
    assert await world.counts(await world.ended(victim, "job@1")) == ANSWER


@pytest.mark.ci
async def test_an_unreadable_record_delays_no_other_job_after_a_restart(world, pack, monkeypatch):
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    for name in ("job@1", "job@2"):
        await submit(world, "n0", pack(name))
    await world.crash("n0")
    read = Registers.read

    async def half(registers, key):
        if key == "job/job@1":
            await asyncio.sleep(60)
        return await read(registers, key)

    monkeypatch.setattr(Registers, "read", half)
    await world.start("n0")
    await world.until(lambda: world.members("job@2"))


async def test_a_group_of_one_grows_with_the_cluster(world, pack):
    await world.start_storage()
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    await world.start("n1", "n2")
    await world.until(lambda: len(world.voters()) == 3 and not world.members()["n0"].is_changing)
    await world.crash("n0")
    world.gates["map"].set()
    assert await world.counts(await world.ended("n1", "job@1")) == ANSWER


@pytest.mark.ci
async def test_the_same_submission_at_two_nodes_is_one_job(world, pack):
    await world.start("n0", "n1", "n2", "n3", "n4")
    world.gates["map"] = asyncio.Event()  # A job that has ended has no coordinator.
    first, second = await asyncio.gather(submit(world, "n0", pack()), submit(world, "n4", pack()))
    assert (first.name, first.coordinator) == (second.name, second.coordinator)
    world.gates["map"].set()
    assert await world.counts(await world.ended("n2", "job@1")) == ANSWER
    maps = [a.task for n in world.nodes.values() for a in n.execution.ran if a.stage == 0]
    assert sorted(maps) == [0, 1]


async def test_repeating_a_submission_of_a_job_that_has_ended_changes_nothing(world, pack):
    await world.start("n0", "n1", "n2")
    await submit(world, "n0", pack())
    await world.ended("n0", "job@1")
    await world.until(lambda: not any(world.stored.values()))
    assert (await submit(world, "n1", pack())).name == "job@1"
    assert await world.counts(await world.nodes["n2"].jobs.status("job@1")) == ANSWER
    assert not any(world.stored.values())


@pytest.mark.quick
async def test_another_pack_under_the_same_name_is_refused(world, pack):
    await world.start("n0")
    await submit(world, "n0", pack())
    with pytest.raises(JobRefused, match="another job"):
        await submit(world, "n0", pack(inputs=("raw://x",)))


@pytest.mark.ci
async def test_an_invalid_job_pack_is_refused(world):
    await world.start("n0")
    with pytest.raises(JobRefused):
        await submit(world, "n0", b"\xff")


async def test_a_submission_survives_a_first_voter_that_does_not_answer(world, pack):
    await world.start("n0", "n1", "n2")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    await world.crash("n0", notice=False)
    assert (await submit(world, "n1", pack())).coordinator in ("n1", "n2")
    world.gates["map"].set()
    world.seen_alive.remove("n0")
    world.members_changed()
    assert await world.counts(await world.ended("n2", "job@1")) == ANSWER


async def test_a_killed_job_stops_its_attempts(world, pack):
    await world.start("n0", "n1", "n2")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    await world.until(lambda: any(n.coordination.agent.running() for n in world.nodes.values()))
    await world.nodes["n1"].jobs.kill("job@1")
    await world.nodes["n1"].jobs.kill("job@1")
    status = await world.ended("n2", "job@1")
    assert status.status is JobPhase.KILLED
    await world.until(lambda: not any(n.coordination.agent.running() for n in world.nodes.values()))


async def test_a_purged_job_is_unknown_and_its_clients_files_are_gone(world, pack):
    await world.start("n0", "n1", "n2")
    await world.tags.replace("files", (("raw://a b a",), ("raw://b c",)))
    directory = world.nodes["n1"].jobs
    await submit(world, "n0", pack(inputs=("tag://files",), temporary_tag="files"))
    await world.ended("n0", "job@1")
    assert world.blob_ids()
    await directory.purge("job@1")
    await directory.purge("job@1")
    assert await world.tag_names() == []
    assert not world.blob_ids()
    with pytest.raises(NoSuchJob):
        await directory.status("job@1")
    with pytest.raises(JobRefused, match="purged"):
        await submit(world, "n0", pack(inputs=("tag://files",), temporary_tag="files"))


async def test_a_running_job_can_be_purged(world, pack):
    await world.start("n0", "n1", "n2")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    await world.nodes["n2"].jobs.purge("job@1")
    with pytest.raises(NoSuchJob):
        await world.nodes["n1"].jobs.status("job@1")


@pytest.mark.ci
async def test_an_unknown_job_raises_no_such_job(world):
    await world.start("n0")
    for ask in ("status", "kill"):
        with pytest.raises(NoSuchJob):
            await getattr(world.nodes["n0"].jobs, ask)("nothing")


async def test_any_node_lists_live_and_archived_jobs(world, pack):
    await world.start("n0", "n1", "n2", "n3")
    await submit(world, "n0", pack("old@1"))
    await world.ended("n0", "old@1")
    await world.archived("old@1")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n1", pack("new@1"))
    directory = world.nodes["n3"].jobs
    found = await directory.list()
    assert [(job.name, job.status) for job in found.jobs] == [
        ("new@1", JobPhase.ACTIVE),
        ("old@1", JobPhase.READY),
    ]
    assert found.whole
    assert [job.name for job in (await directory.list("old")).jobs] == ["old@1"]


@pytest.mark.ci
async def test_a_listing_is_complete_although_few_summaries_are_cached(world, pack):
    world.config = replace(world.config, summaries_cached_max=1)
    await world.start("n0")
    for name in ("job@1", "job@2"):
        await submit(world, "n0", pack(name))
        await world.archived(name)
    for _ in range(2):
        found = await world.nodes["n0"].jobs.list()
        assert {job.name for job in found.jobs} == {"job@1", "job@2"}
        assert found.whole


async def test_a_list_says_when_ended_jobs_may_be_lacking(world, pack):
    """Regression: a node on the small side of a partition listed its jobs as if they were all."""
    await world.start("n0", "n1", "n2")
    await submit(world, "n0", pack())
    await world.ended("n0", "job@1")
    await world.archived()
    await world.until(lambda: not any(world.stored.values()))
    assert (await world.nodes["n0"].jobs.list()).whole
    for name in ("n1", "n2"):
        await world.crash(name)
    found = await world.nodes["n0"].jobs.list()
    assert [job.name for job in found.jobs] == ["job@1"]
    assert not found.whole


@pytest.mark.ci
async def test_waiting_returns_when_something_has_changed(world, pack):
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    await world.until(lambda: len(world.nodes["n0"].execution.ran) == 2)
    directory = world.nodes["n0"].jobs
    seen = await directory.status("job@1")
    assert [attempt.node for attempt in seen.running] == ["n0", "n0"]
    waiting = asyncio.get_running_loop().create_task(
        directory.wait("job@1", since=seen.version, timeout_s=10.0)
    )
    await asyncio.sleep(0.01)
    assert not waiting.done()
    world.gates["map"].set()
    assert (await waiting).version > seen.version


@pytest.mark.ci
async def test_a_restarted_node_goes_on_with_its_groups(world, pack):
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    await world.crash("n0")
    await world.start("n0")
    world.gates["map"].set()
    assert await world.counts(await world.ended("n0", "job@1")) == ANSWER


async def test_a_damaged_log_of_one_job_keeps_no_node_from_starting(world, pack, caplog):
    await world.start("n0", "n1", "n2")
    world.gates["map"] = asyncio.Event()
    damaged = (await submit(world, "n0", pack())).voters[0]
    await world.crash(damaged)
    world.damage_log(damaged)
    await world.start(damaged)
    world.gates["map"].set()
    assert await world.counts(await world.ended(damaged, "job@1")) == ANSWER
    assert "event=group_unreadable job=job@1" in caplog.text


@pytest.mark.ci
async def test_a_job_may_end_while_a_restarted_node_reads_its_record(world, pack):
    await world.start_storage()
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack())
    await world.crash("n0")
    world.simulator.network.clog(world.machine(STORAGE_NODE), 0.1)
    await world.start("n0")
    node = world.nodes["n0"]
    await node.call("n0", "job/join", encode(Form("job@1", ("n0",), campaign=True)))
    await node.call("n0", "job/over", encode(JobRequest("job@1")))
    world.gates.clear()
    await submit(world, "n0", pack("job@2"))
    assert await world.counts(await world.ended("n0", "job@2")) == ANSWER
    assert "job/job@1" not in world.stored["n0"]


async def test_a_voter_that_slept_through_the_end_forgets_the_group(world, pack):
    await world.start("n0", "n1", "n2")
    world.gates["map"] = asyncio.Event()
    handle = await submit(world, "n0", pack())
    sleeper = next(node for node in handle.voters if node != handle.coordinator)
    await world.crash(sleeper)
    world.gates["map"].set()
    await world.ended(handle.coordinator, "job@1")
    await world.until(lambda: not world.stored[handle.coordinator])
    assert world.stored[sleeper]
    await world.start(sleeper)
    await world.until(lambda: not world.stored[sleeper])


@pytest.mark.ci
async def test_a_node_that_joins_an_ended_group_deletes_it_despite_a_known_leader(world, pack):
    await world.start("n0", "n1", "n2", "n3")
    handle = await submit(world, "n0", pack())
    await world.ended(handle.coordinator, "job@1")
    await world.until(lambda: not world.stored[handle.coordinator])
    outsider = next(name for name in world.nodes if name not in handle.voters)
    await world.crash(outsider)
    await world.start(outsider)
    form = encode(Form("job@1", handle.voters, campaign=False, candidate=handle.voters[0]))
    await world.nodes["n0"].call(outsider, "job/join", form)
    late = encode(Frame((Envelope("job/job@1", Heartbeat(1), 0),)))
    world.nodes[outsider].groups.receive(handle.coordinator, late)
    await world.until(lambda: world.members()[outsider].leader)
    await asyncio.sleep(3 * world.config.sweep_interval_s)
    assert not world.stored[outsider]


async def test_attempts_that_a_restarted_node_does_not_know_are_run_again(world, pack):
    await world.start("n0", "n1", "n2", "n3", slots=1)
    world.gates["map"] = asyncio.Event()
    handle = await submit(world, "n0", pack(inputs=[f"raw://w{n}" for n in range(8)]))
    outsider = next(name for name in world.nodes if name not in handle.voters)
    await world.until(lambda: world.nodes[outsider].execution.ran)
    await world.crash(outsider, notice=False)
    await world.start(outsider, slots=1)
    world.gates["map"].set()
    status = await world.ended(handle.coordinator, "job@1")
    assert await world.counts(status) == {f"w{n}": 1 for n in range(8)}


async def test_many_jobs_share_the_slots_and_all_end(world, pack):
    await world.start("n0", "n1", "n2", slots=1)
    names = [f"job@{number}" for number in range(6)]
    await asyncio.gather(*(submit(world, "n0", pack(name)) for name in names))
    for name in names:
        assert await world.counts(await world.ended("n1", name)) == ANSWER


async def test_a_job_is_taken_although_its_first_voter_is_gone(world, pack):
    """Regression: the others had formed its group, and of those one was never counted."""
    await world.start("n0", "n1", "n2")
    data = pack()
    digest = hashlib.sha256(data).digest()
    record = JobRecord(RecordState.ACTIVE, ("n2", "n0", "n1"), digest)
    await world.registers.create("job/job@1", encode(record))
    await world.crash("n2")
    await submit(world, "n0", data)
    assert await world.counts(await world.ended("n1", "job@1")) == ANSWER


@pytest.mark.ci
async def test_forming_a_group_completes_although_the_submission_is_cancelled(world, pack):
    """A slow disk takes longer than callers wait, and they ask again."""
    await world.start_storage()
    await world.start("n0")
    data = pack()
    record = JobRecord(RecordState.ACTIVE, ("n0",), hashlib.sha256(data).digest())
    await world.registers.create("job/job@1", encode(record))
    form = encode(Form("job@1", ("n0",), campaign=True))
    with world.slow_disks("n0", sync_s=0.05), pytest.raises(TimeoutError):
        await world.nodes["n0"].call("n0", "job/join", form, timeout=0.02)
    await submit(world, "n0", data)
    assert await world.counts(await world.ended("n0", "job@1")) == ANSWER


async def test_a_large_job_is_described_less_often_to_those_who_watch_it(world, pack, monkeypatch):
    """Regression: each program waiting for a job of 100,000 tasks took 25% of its coordinator."""
    monkeypatch.setattr(coordinator, "PACED_TASKS", 2)
    await world.start("n0")
    world.gates["map"] = asyncio.Event()
    await submit(world, "n0", pack(inputs=[f"raw://{number}" for number in range(10)]))
    loop = asyncio.get_running_loop()
    began = loop.time()
    await world.nodes["n0"].jobs.wait("job@1", since=0, timeout_s=9.0)
    assert loop.time() - began >= 5 * world.config.status_pace_s


async def form_without_n2(world):
    """Form a group of n0, n1 and n2 under n0. Returns the loss that keeps n2 from joining."""
    voters, unreached = ("n0", "n1", "n2"), world.lose("job/join")
    await world.records.create("job@1", JobRecord(RecordState.ACTIVE, voters, b""))
    for name in ("n1", "n0"):
        form = Form("job@1", voters, campaign=name == "n0")
        await world.nodes[name].call(name, "job/join", encode(form))
    await world.until(lambda: world.members()["n0"].followers)
    return unreached


async def elect_n1_in_vain(world):
    """Make n1 the leader, and lose the entry with which its coordinator would begin."""
    world.lose(RAFT, "elected")
    await world.transfer("n1")


async def test_a_leader_that_cannot_commit_still_invites_the_missing_voters(world):
    """One that had joined may be gone for good, and another may never have been reached."""
    world.config = replace(world.config, sweep_interval_s=60.0)  # a sweep would ask them too
    await world.start("n0", "n1", "n2")
    unreached = await form_without_n2(world)
    await elect_n1_in_vain(world)
    await world.crash("n0")
    unreached.end()
    await world.until(lambda: "n2" in world.members())
    assert (world.leader(), world.commits) == ("n1", 0)


async def test_old_voters_can_still_join_during_a_membership_change(world):
    """Both halves must elect; of the old one, a voter was never reached and another is gone."""
    world.config = replace(world.config, upkeep_interval_s=60.0)
    await world.start("n0", "n1", "n2", "n3")
    unreached = await form_without_n2(world)
    await world.nodes["n3"].call("n3", "job/join", encode(Form("job@1", (), campaign=False)))
    await world.records.admit("job@1", ("n3",))
    groups = world.members()
    world.spawn(world.nodes["n0"].do(groups["n0"].change_voters(("n0", "n1", "n3"), timeout=1.0)))
    await world.until(lambda: len(groups["n1"].all_voters) == 4, every_s=10e-6)
    await world.crash("n0")
    await asyncio.sleep(3.0)
    assert world.leader() is None
    unreached.end()
    await world.until(world.leader)


@pytest.mark.ci
@pytest.mark.parametrize("left_out", ["n3", "n1"])
async def test_a_voter_that_was_never_removed_may_join_although_another_was(world, left_out):
    """A voter was never reached, its stand-in was sent away again, and the leader is gone."""
    await world.start("n1", "n2")
    voters = ("n0", "n1", "n2")
    digest = hashlib.sha256(b"").digest()
    record = JobRecord(RecordState.ACTIVE, voters, digest, left_out=(left_out,))
    await world.registers.create("job/job@1", encode(record))
    form = encode(Form("job@1", voters, campaign=False))
    await world.nodes["n1"].call("n1", "job/join", form)
    await asyncio.sleep(10 * world.config.sweep_interval_s)
    joined = "n2" in world.members()
    assert joined == (left_out == "n3"), "who was left out may have forgotten how he voted"


@pytest.mark.ci
async def test_a_leader_that_cannot_commit_reports_no_status(world):
    """It may lack what another leader has committed, the end of the job among it."""
    await world.start("n0", "n1", "n2")
    await form_without_n2(world)
    await elect_n1_in_vain(world)
    request = encode(StatusRequest("job@1", 0, 0.01))
    reply = decode(await world.nodes["n1"].call("n1", "job/status", request, 5.0), Response)
    assert (reply.code, world.leader()) == (ResponseCode.NOT_LEADER, "n1")


async def test_a_leader_without_followers_does_not_report_job_status(world, pack):
    """The others may have elected a new one, which has seen the end of the job."""
    await world.start("n0", "n1", "n2")
    world.gates["map"] = asyncio.Event()
    leader = (await submit(world, "n0", pack())).coordinator
    request = encode(StatusRequest("job@1", 0, 0.01))
    call = world.nodes[leader].call
    running = decode(await call(leader, "job/status", request, timeout=5.0), Response)
    assert running.code is ResponseCode.OK
    for node in sorted({"n0", "n1", "n2"} - {leader}):
        await world.crash(node, notice=False)
    reply = decode(await call(leader, "job/status", request, timeout=5.0), Response)
    assert reply.code is ResponseCode.NOT_LEADER


async def test_an_abandoned_submission_is_refused_even_if_its_pack_is_stored_late(
    world, pack, monkeypatch
):
    """Its functions are stored at last, in the moment before DDFS takes its record too."""
    world.config = replace(world.config, abandoned_s=0.02)
    await world.start_storage()
    await world.start("n0", "n1", "n2")
    blobs, outage = world.nodes["n0"].storage.blobs, world.lose_tags(for_s=1.0)
    data, put = pack(is_large=True), blobs.put_bytes

    async def slow(content, *, owner, vital=False):
        if content == data:
            await world.until(lambda: outage.count)  # it is given up, and being archived
        return await put(content, owner=owner, vital=vital)

    monkeypatch.setattr(blobs, "put_bytes", slow)
    with pytest.raises(JobRefused, match="abandoned"):
        await submit(world, "n0", data)


async def test_a_purged_job_stays_purged_although_a_voter_wakes_up_that_has_it(world, pack):
    world.lose("job/over")
    world.config = replace(world.config, sweep_interval_s=9.0)
    await world.start("n0", "n1", "n2")
    handle = await submit(world, "n0", pack())
    await world.ended("n0", "job@1")
    no_election = world.lose(RAFT)
    await world.until(lambda: not world.stored[handle.coordinator])
    other = next(name for name in world.nodes if name != handle.coordinator)
    await world.crash(handle.coordinator)
    await world.nodes[other].jobs.purge("job@1")
    assert len(world.members()) == 2
    no_election.end()
    await world.until(lambda: len(world.members()) == 1)
    assert not await world.tag_names()
    assert not (await world.nodes[other].jobs.list()).jobs


@pytest.mark.quick
async def test_a_fault_in_coordination_costs_one_job_and_no_node(world, pack, monkeypatch):
    await world.start("n0", "n1", "n2")
    bad, replica_set = (await world.blobs.put_bytes(b"bad")).id, Blobs.replica_set
    await world.tags.replace("tag", [[f"blob:{bad}"]])

    def broken(blobs, blob):
        assert blob != bad, "a bug"
        return replica_set(blobs, blob)

    monkeypatch.setattr(Blobs, "replica_set", broken)
    await submit(world, "n0", pack("bad", inputs=["tag://tag"]))
    dead = await world.ended("n1", "bad")
    assert dead.error is not None
    assert "a bug" in dead.error.message
    await submit(world, "n0", pack())
    assert await world.counts(await world.ended("n1", "job@1")) == ANSWER


@pytest.mark.quick
async def test_a_group_that_never_receives_its_job_ends(world, pack):
    """And whoever goes on submitting it is not told that it was accepted."""
    world.config = replace(world.config, abandoned_s=0.02)
    await world.start("n0")
    late = pack("lost")
    record = JobRecord(RecordState.ACTIVE, ("n0",), hashlib.sha256(late).digest())
    await world.registers.create("job/lost", encode(record))
    form = encode(Form("lost", ("n0",), campaign=True))
    await world.nodes["n0"].call("n0", "job/join", form)
    status = await world.ended("n0", "lost")
    assert status.status is JobPhase.DEAD
    await world.until(lambda: not world.stored["n0"])
    with pytest.raises(JobRefused, match="abandoned"):
        await submit(world, "n0", late)
