"""Concurrent stages: their tasks begin early, and wait only where nothing else wants the slot."""

import asyncio

import pytest

from peerdisco.messages import GPU, RunOptions
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from tests.peerdisco.node.coordination.scheduling.sites import Site

INPUTS = [f"raw://w{number} w" for number in range(6)]
ANSWER = {"w": 6} | {f"w{number}": 1 for number in range(6)}


def stages(grouping=Grouping.GROUP_LABEL):
    return (StageSpec("first", Grouping.SPLIT), StageSpec("along", grouping, concurrent=True))


def ran(world, stage):
    """The attempts at a stage's tasks so far."""
    nodes = world.nodes.values()
    return [one for node in nodes for one in node.execution.ran if one.stage_name == stage]


async def submit(world, pack, **options):
    await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS, **options))


@pytest.mark.parametrize("grouping", Grouping)
@pytest.mark.parametrize("options", [RunOptions(), RunOptions(max_cores=2)])
@pytest.mark.parametrize("nodes", [1, 3])
async def test_a_job_ends_however_few_slots_its_stages_share(world, pack, grouping, options, nodes):
    await world.start(*(f"n{number}" for number in range(nodes)), slots=1)
    last = StageSpec("last", Grouping.GROUP_ALL, concurrent=True)
    await submit(world, pack, stages=(*stages(grouping), last), options=options)
    assert ANSWER == await world.counts(await world.ended("n0", "job@1"))


@pytest.mark.ci
async def test_short_tasks_never_take_the_slot_between_two_tasks_of_a_gpu(world, pack):
    site = Site(world, pack)
    await site.start("n0", slots=3, gpus=1)
    site.seconds["job"] = lambda task: (0.05, 0.2)[task.stage]
    model = StageSpec("model", Grouping.SPLIT, gpus=GPU, overlaps=True)
    await site.submit("job", 60, [StageSpec("decode", Grouping.SPLIT), model])
    await site.ready("job")
    began = site.of("job", 1)[2].began
    later = [run for run in site.of("job", 0) if run.began > began]
    assert {sum(not other.task.stage for other in run.beside) for run in later} <= {0, 1}
    assert later


async def test_a_task_begins_while_the_last_one_before_it_runs(world, pack):
    gate = world.gates["first:0"] = asyncio.Event()
    await world.start("n0", "n1")
    await submit(world, pack, stages=stages())
    await world.until(lambda: len(ran(world, "along")) == 2)
    assert all(0 in one.missing for one in ran(world, "along"))
    gate.set()
    assert ANSWER == await world.counts(await world.ended("n0", "job@1"))


@pytest.mark.ci
async def test_a_waiting_attempt_does_not_yield_its_slot_to_another_that_would_wait(world, pack):
    """Regression: after short tasks, a node was given several for its free slot."""
    gate = world.gates["first:0"] = asyncio.Event()
    await world.start("n0", slots=2)
    await submit(world, pack, stages=stages())
    await world.until(lambda: ran(world, "along"))
    await asyncio.sleep(10 * world.config.inputs_wait_s)
    gate.set()
    assert ANSWER == await world.counts(await world.ended("n0", "job@1"))
    assert [0, 1] == sorted(one.task for one in ran(world, "along"))


@pytest.mark.ci
async def test_a_waiting_attempt_leaves_its_slot_to_a_copy_of_a_slow_task(world, pack):
    gate = world.gates["first:20"] = asyncio.Event()
    inputs = [f"raw://w{number}" for number in range(40)]
    await world.start("n0", "n1", slots=1)
    await world.nodes["n0"].jobs.submit(pack(inputs=inputs, stages=stages()))
    await world.until(lambda: ran(world, "along"))
    await world.until(lambda: [one.task for one in ran(world, "first")].count(20) == 2)
    gate.set()
    assert len(inputs) == len(await world.counts(await world.ended("n0", "job@1")))


@pytest.mark.ci
async def test_waiting_attempts_leave_their_slots_to_another_job(world, pack):
    gate = world.gates["first:0"] = asyncio.Event()
    await world.start("n0", slots=2)
    await submit(world, pack, stages=stages())
    await world.until(lambda: ran(world, "along"))
    await submit(world, pack, name="other")
    other = await world.ended("n0", "other")
    assert (JobPhase.READY, ANSWER) == (other.status, await world.counts(other))
    gate.set()
    assert ANSWER == await world.counts(await world.ended("n0", "job@1"))


async def test_a_yielded_slot_is_not_taken_by_another_waiting_task_of_the_same_job(world, pack):
    """Regression: a high-priority job started all its tasks in turn while another job waited."""
    gate = world.gates["first:0"] = asyncio.Event()
    await world.start("n0", slots=2)
    await submit(world, pack, stages=stages(), options=RunOptions(priority=1))
    await world.until(lambda: ran(world, "along"))
    await submit(world, pack, name="other")
    await world.until(lambda: ran(world, "map"))
    assert 1 == len(ran(world, "along"))
    gate.set()
    assert ANSWER == await world.counts(await world.ended("n0", "job@1"))


async def test_waiting_attempts_leave_their_slots_to_a_task_that_runs_again(world, pack):
    """Its node dies, and they have all other slots."""
    gate = world.gates["first:0"] = asyncio.Event()
    await world.start("n0", "n1", "n2", slots=1)
    await submit(world, pack, stages=stages())
    await world.until(lambda: len(ran(world, "along")) == 2)
    [slow] = [name for name, node in world.nodes.items() if node.execution.ran[-1].stage == 0]
    await world.crash(slow)
    gate.set()
    reader = next(name for name in world.nodes if name != slow)
    assert ANSWER == await world.counts(await world.ended(reader, "job@1"))


async def test_waiting_attempts_outlive_their_coordinator(world, pack):
    gate = world.gates["first:0"] = asyncio.Event()
    await world.start("n0", "n1", "n2", "n3", slots=2)
    await submit(world, pack, stages=stages())
    await world.until(lambda: len(ran(world, "along")) == 2)
    busy = [name for name, node in world.nodes.items() if node.coordination.agent.running()]
    leader, attempts = world.leader(), len(ran(world, "along"))
    await world.crash(leader)
    gate.set()
    reader = next(name for name in world.nodes if name != leader)
    assert ANSWER == await world.counts(await world.ended(reader, "job@1"))
    assert leader in busy or attempts == len(ran(world, "along"))
