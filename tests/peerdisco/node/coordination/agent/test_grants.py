"""The threads and the memory that a node grants to the task of a statement."""

import asyncio
import math

import pytest
from msgspec.structs import replace

from peerdisco.node.coordination import CoordinationConfig
from peerdisco.node.coordination.agent.grants import grant_threads
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec, StatementSpec
from peerdisco.spec.messages.task_messages import Assignment
from tests.peerdisco.node.coordination.scheduling.sites import Site

pytestmark = pytest.mark.ci

GIB = 1 << 30
TASK = Assignment("job@1", "pack", 0, "read", 0, 1, 0, (), 0, True, statement=StatementSpec(8))
STATEMENT = [StageSpec("map", Grouping.GROUP_ALL, statement=StatementSpec(threads_max=8))]
LONG_S = 1000


@pytest.fixture
def site(world, pack):
    world.config = CoordinationConfig()
    site = Site(world, pack)
    site.seconds["statement"] = LONG_S
    return site


@pytest.mark.parametrize(
    ("changes", "free_slots", "memory_bytes", "threads", "grown_bytes"),
    [
        pytest.param({}, 3, math.inf, 4, 8 * GIB, id="free slots"),
        pytest.param({}, 30, 100 * GIB, 8, 16 * GIB, id="more slots than it can use"),
        pytest.param({}, -2, 100 * GIB, 1, 0, id="others await the slots"),
        pytest.param({}, 7, GIB, 2, GIB, id="little memory"),
        pytest.param({}, 7, 0, 1, 0, id="no memory"),
        pytest.param({"memory_bytes": GIB}, 3, 0, 4, 0, id="own memory limit"),
        pytest.param({"is_retry": True, "grown_bytes": GIB}, 7, math.inf, 1, GIB, id="retry"),
    ],
)
def test_slots_and_memory_limit_the_threads(
    changes, free_slots, memory_bytes, threads, grown_bytes
):
    granted = grant_threads(replace(TASK, **changes), free_slots, memory_bytes)
    assert (granted.threads, granted.grown_bytes) == (threads, grown_bytes)


async def start_statement(site):
    """Submit a statement, and return the number of threads with which its task starts."""
    await site.submit("statement", 1, STATEMENT)
    await site.world.until(lambda: site.of("statement"))
    return site.of("statement")[0].task.threads


async def test_a_statement_takes_the_slots_that_a_running_job_does_not_need(site):
    await site.start("n0", 4)
    site.seconds["other"] = LONG_S
    await site.submit("other", 1, backups=False)
    await asyncio.sleep(5)
    assert await start_statement(site) == 3


async def test_a_statement_leaves_the_slots_that_are_saved_for_a_wide_task(site):
    await site.start("n0", 4)
    site.seconds["other"] = LONG_S
    await site.submit("other", 1, backups=False)
    await site.submit("wide", 1, cpus=4)
    await asyncio.sleep(5)
    await site.submit("statement", 1, STATEMENT, priority=1)
    await asyncio.sleep(5)
    assert [one.task.threads for one in site.of("statement")] == [1]


async def test_a_statement_leaves_the_slots_that_another_job_is_requesting(site):
    await site.start("n0", 4)
    agent = site.world.nodes["n0"].coordination.agent
    send = agent._heartbeats._heartbeat

    async def send_slowly(job, slots):
        await asyncio.sleep(3 if job.name == "other" else 0)
        await send(job, slots)

    agent._heartbeats._heartbeat = send_slowly
    site.seconds |= {"first": 10, "other": LONG_S}
    await site.submit("first", 3, backups=False)
    await asyncio.sleep(9)
    await site.submit("other", 1, backups=False)  # It requests the only free slot.
    await site.ready("first")
    assert not site.of("other")
    assert await start_statement(site) == 3
    await asyncio.sleep(5)
    assert site.of("other")


async def test_a_waiting_job_is_told_about_the_granted_slots(site):
    await site.start("n0", 4)
    await start_statement(site)
    await site.submit("other", 4)
    await asyncio.sleep(70)
    (warning,) = (await site.status("other")).lacks
    assert "job statement (4 slots)" in warning


async def test_heartbeats_count_granted_slots_as_lost_to_other_jobs(site):
    await site.start("n0", 4)
    await start_statement(site)
    await site.submit("other", 4)
    await asyncio.sleep(1)
    agent = site.world.nodes["n0"].coordination.agent
    assert agent._heartbeats._build_heartbeat(agent._jobs["other"], 0).others == 4


@pytest.mark.parametrize("slots", [2, 6])
async def test_a_killed_statement_frees_its_slots_on_a_node_that_was_resized(site, slots):
    await site.start("n0", 4)
    await start_statement(site)
    node = site.world.nodes["n0"]
    node.execution.slots = slots
    node.machine.loop.call_soon(node.coordination.agent.demand.adapt)
    await node.jobs.kill("statement")
    await site.submit("other", 20, backups=False)
    await site.ready("other")
    assert site.most("other") == slots
