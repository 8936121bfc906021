"""Jobs whose voters are down: they are shown, fail their waiters in the end, and can be removed."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco.node.coordination import JobPhase, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.errors import JobLost
from peerdisco.node.coordination.state.record_messages import RecordState

VOTERS = ("a", "b", "c")
JOB = "job@1"
LOST_S = 30.0
COUNTS = {"a": 2, "b": 2, "c": 1}


@pytest.fixture
async def jobs(world, pack):
    """The `Jobs` of a node that stores the record of a running job, and is none of its voters."""
    world.config = replace(world.config, voters_lost_s=LOST_S, voter_missing_s=5.0)
    world.zones = {"d": None}
    world.store_on(["d"])
    await world.start(*VOTERS, "d")
    world.gates["map"] = asyncio.Event()
    await world.nodes["a"].jobs.submit(pack())
    return world.nodes["d"].jobs


async def crash(world, names=VOTERS):
    for name in names:
        await world.crash(name)


async def restart(world):
    for name in VOTERS:
        await world.start(name)
    world.gates["map"].set()


@pytest.mark.ci
async def test_a_job_without_voters_is_listed_and_reported(world, jobs):
    voterless = world.nodes["d"].coordination.groups.voterless
    await crash(world, VOTERS[:1])
    assert voterless.groups() == []
    await crash(world, VOTERS[1:])
    assert voterless.groups() == [f"job/{JOB}"]
    found = await jobs.list()
    assert [(one.name, one.owner, one.status) for one in found.jobs] == [(JOB, "me@here", "active")]
    assert found.whole


async def test_voters_that_restart_lose_no_job_however_old_it_is(world, jobs):
    await asyncio.sleep(LOST_S)
    await crash(world)
    for request in (jobs.status, jobs.kill):
        with pytest.raises(JobUnreachable, match="paused until a majority is back") as raised:
            await request(JOB)
        assert not isinstance(raised.value, JobLost)
    await restart(world)
    assert await world.counts(await world.ended("d", JOB)) == COUNTS


async def test_a_lost_job_says_so_and_continues_if_its_voters_return(world, jobs):
    await crash(world)
    await asyncio.sleep(LOST_S + 1)
    with pytest.raises(JobLost, match=f"3 of the 3 nodes .* started again.* job purge {JOB}"):
        await jobs.status(JOB)
    await restart(world)
    assert await world.counts(await world.ended("d", JOB)) == COUNTS


async def test_a_node_that_has_just_started_does_not_call_a_job_lost(world, jobs):
    await crash(world)
    world.died_at.clear()
    await world.start("e")
    with pytest.raises(JobUnreachable, match="paused"):
        await world.nodes["e"].jobs.status(JOB)


@pytest.mark.ci
async def test_a_job_whose_voters_were_removed_is_lost_at_once_and_names_a_survivor(world, jobs):
    await crash(world, VOTERS[:2])
    world.removed = [*VOTERS[:2]]
    with pytest.raises(JobLost, match=f"raft recover job/{JOB} --keep c"):
        await jobs.status(JOB)
    await jobs.kill(JOB)
    assert not world.stored["c"]


@pytest.mark.quick
async def test_a_lost_job_that_was_killed_stays_so_when_its_voters_return(world, jobs):
    await crash(world)
    world.removed = [*VOTERS]
    await jobs.kill(JOB)
    assert world.nodes["d"].coordination.groups.voterless.groups() == []
    await restart(world)
    await world.until(lambda: not any(world.stored.values()))
    for node in world.nodes.values():
        assert (await node.jobs.status(JOB)).status is JobPhase.KILLED
    assert [one.status for one in (await jobs.list()).jobs] == [JobPhase.KILLED]


@pytest.mark.ci
async def test_a_lost_job_is_purged_with_its_inputs(world, jobs):
    for tag in (f"disco:input:{JOB}", f"disco:inputs:{JOB}"):
        await world.tags.replace(tag, [["raw://a"]])
    await crash(world)
    world.removed = [*VOTERS]
    await jobs.purge(JOB)
    with pytest.raises(NoSuchJob):
        await jobs.status(JOB)
    assert ((await jobs.list()).jobs, await world.tag_names(), world.blob_ids()) == ([], [], set())


@pytest.mark.parametrize("ends", [False, True])
async def test_voters_that_were_cut_off_do_not_revive_a_killed_job(world, jobs, ends):
    """They kept running, so they have not read the record since, and missed the notice."""
    for name in VOTERS if ends else ():  # it ends before the next sweep
        groups = world.nodes[name].coordination.groups
        groups._config = replace(groups._config, sweep_interval_s=9 * LOST_S)
    await asyncio.sleep(LOST_S)
    world.lose("job/over")
    node, records = world.nodes["d"], world.records
    await node.do(node.coordination.groups.voterless.kill(JOB, await records.read(JOB)))
    if ends:
        world.gates["map"].set()
    assert (await world.ended("a", JOB)).status is JobPhase.KILLED
    assert (await records.read(JOB)).state is RecordState.DONE
