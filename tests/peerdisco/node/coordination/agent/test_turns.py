"""How jobs share a full node: turns, slots that are kept between stages, and throttled tasks."""

import asyncio
from itertools import groupby

import pytest

from peerdisco.messages import GPU
from peerdisco.node.coordination import CoordinationConfig
from peerdisco.node.coordination.agent.throttled import THROTTLED_PER_SLOT
from peerdisco.node.coordination.leader_client import LeaderClient
from peerdisco.node.coordination.state.messages import CallsAsked
from peerdisco.spec.calls.call_limits import CallGrant, CallRequest, CallResponse
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from tests.peerdisco.node.coordination.scheduling.sites import GB, Site


@pytest.fixture
def site(world, pack):
    world.config = CoordinationConfig()
    return Site(world, pack)


def turns(site):
    """Return the job and the number of tasks of each turn."""
    return [(job, len([*tasks])) for job, tasks in groupby(one.task.job for one in site.runs)]


def stages(count):
    later = [StageSpec(f"s{number}", Grouping.GROUP_LABEL) for number in range(1, count)]
    return [StageSpec("map", Grouping.SPLIT), *later]


@pytest.mark.parametrize("memory_bytes", [0, GB])
async def test_equal_jobs_take_turns_on_one_gpu(site, memory_bytes):
    await site.start("n0", 4, gpus=1, memory_bytes=4 * GB)
    site.seconds = dict.fromkeys("abc", 3)
    for job in "abc":
        await site.submit(job, 10, gpus=GPU, memory_bytes=memory_bytes * (job == "b"))
    await site.ready(*"abc")
    assert turns(site) == [(job, 5) for job in "abcabc"]


async def test_a_turn_is_longer_if_the_model_loads_slowly(site):
    def duration(_task):
        return 13 if turns(site)[-1][1] == 1 else 3

    await site.start("n0", 4, gpus=1)
    site.seconds = dict.fromkeys("ab", duration)
    for job in "ab":
        await site.submit(job, 16, gpus=GPU)
    await site.ready(*"ab")
    assert turns(site) == [("a", 15), ("b", 15), ("a", 1), ("b", 1)]


@pytest.mark.ci
async def test_a_stream_of_new_jobs_does_not_starve_an_old_job(site):
    await site.start("n0", 1)
    site.seconds["old"] = 11
    await site.submit("old", 2)
    for number in range(8):
        site.seconds[f"new{number}"] = 5
        await site.submit(f"new{number}", 1)
        await asyncio.sleep(4)
    assert len(site.of("old")) == 2


@pytest.mark.parametrize("priority", [0, 10])
@pytest.mark.parametrize(("nodes", "slots"), [(1, 1), (3, 1), (3, 2)])
async def test_a_query_waits_for_only_one_task_of_a_long_job(site, nodes, slots, priority):
    for number in range(nodes):
        await site.start(f"n{number}", slots)
    site.seconds["long"] = 20
    await site.submit("long", 50)
    await asyncio.sleep(2)
    await site.submit("query", 4, stages(5), priority=priority)
    await site.ready("query")
    assert (await site.status("long")).stages[0].done == nodes * slots


@pytest.mark.ci
async def test_a_query_with_many_stages_keeps_its_slot_for_only_one_turn(site):
    await site.start("n0", 1)
    site.seconds = {"long": 11, "query": 0.9}
    await site.submit("long", 2)
    await site.submit("query", 2, stages(8))
    await site.ready("query")
    assert [job for job, _ in turns(site)] == ["long", "query", "long", "query"]


@pytest.mark.ci
async def test_a_kept_slot_is_released_while_the_stage_waits_for_another_node(site):
    await site.start("n0", 1)
    await site.start("n1", 1)
    site.seconds = {"long": 11, "query": lambda task: 1000 if task.task else 0.5}
    await site.submit("long", 4)
    await asyncio.sleep(2)
    await site.submit("query", 2, stages(2), backups=False)
    await site.world.until(lambda: len(site.of("long")) == 3)


@pytest.fixture
def ask(site, monkeypatch):
    """Lets a job's running tasks ask for calls, under a rate limit that never grants any."""
    original = LeaderClient.call

    async def call(self, method, request, *arguments, **options):
        if isinstance(request, CallsAsked):
            return CallResponse(CallGrant(share=4, interval_s=60.0))
        return await original(self, method, request, *arguments, **options)

    async def ask(job, **state):
        node = site.world.nodes["n0"]
        await asyncio.sleep(1)
        for one in site.of(job):
            await node.do(
                node.coordination.agent.ask_for_calls(one.task, CallRequest(0, 1, **state))
            )

    monkeypatch.setattr(LeaderClient, "call", call)
    return ask


@pytest.mark.ci
async def test_throttled_tasks_leave_their_slots_to_other_jobs_only(site, ask):
    await site.start("n0", 2)
    site.seconds["paid"] = 1000
    await site.submit("paid", 8, priority=5)
    await ask("paid", waiting=100)
    await site.submit("other", 8)
    await site.ready("other")
    assert (site.most("other"), len(site.of("paid"))) == (2, 2)
    await ask("paid", is_last=True)
    await site.submit("late", 8)
    await asyncio.sleep(3)
    assert not site.of("late")


@pytest.mark.ci
async def test_the_number_of_throttled_tasks_is_bounded(site, ask):
    await site.start("n0", 1)
    for job in "abcdef":
        site.seconds[job] = 1000
        await site.submit(job, 2)
        await ask(job, waiting=100)
    assert len(site.runs) == 1 + THROTTLED_PER_SLOT
    for job in "fedcba":
        await site.world.nodes["n0"].jobs.kill(job)
    await site.submit("other", 4)
    await site.ready("other")
    assert site.most("other") == 1
