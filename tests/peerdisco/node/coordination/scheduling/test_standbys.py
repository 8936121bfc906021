"""Idle slots repeat the work of a suspected node, and the copies count only if the node dies."""

import asyncio
from dataclasses import replace

import pytest

from peerdisco.messages import RunOptions
from peerdisco.node.coordination.scheduling import standbys
from peerdisco.node.coordination.state.log_events import StandbyAdopted, StandbyAssigned
from peerdisco.node.coordination.state.transitions import revising
from peerdisco.spec.calls.call_limits import CallLimits
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from tests.peerdisco.node.coordination.world import JOB

NODES = ("n0", "n1", "n2")
INPUTS = [f"raw://w{number} w" for number in range(9)]
ANSWER = {"w": 9} | {f"w{number}": 1 for number in range(9)}
STEP_S = 1.0
"""Everything that can happen without the test's help happens within this virtual time."""


async def start(world, pack, hold="reduce", **options):
    """Run a job as far as the gate `hold` allows. Return the map tasks that ran on n2."""
    scheduler = replace(world.config.scheduler, backup_after_s=1000, backup_blind_s=1000)
    world.config = replace(world.config, scheduler=scheduler)
    world.effort = lambda: 0.1
    world.gates[hold] = asyncio.Event()
    await world.start(*NODES)
    await world.nodes["n0"].jobs.submit(pack(inputs=INPUTS, **options))
    await asyncio.sleep(STEP_S)
    assert list_maps(world, "n2")
    return list_maps(world, "n2")


async def suspect(world, *nodes):
    world.suspected = list(nodes)
    world.members_changed()
    await asyncio.sleep(STEP_S)


async def lose(world, node):
    world.suspected = [other for other in world.suspected if other != node]
    await world.crash(node)
    await asyncio.sleep(STEP_S)


async def finish(world):
    for gate in world.gates.values():
        gate.set()
    return await world.counts(await world.ended("n0", JOB))


def list_maps(world, *nodes):
    attempts = (one for node in nodes or NODES for one in world.nodes[node].execution.ran)
    return sorted(one.task for one in attempts if one.stage == 0)


def list_events(world, kind):
    return [event for event in world.events() if isinstance(event, kind)]


def change_inputs(world):
    """Make the map tasks nondeterministic: from now on, they count every word twice."""
    fetch = world.fetch
    world.fetch = lambda url, job: fetch(f"{url} {url[6:]}" if url in INPUTS else url, job)


@pytest.mark.quick
async def test_outputs_are_replaced_at_once_when_the_suspected_node_dies(world, pack):
    at_risk = await start(world, pack)
    await suspect(world, "n2")
    assert at_risk == sorted(event.task for event in list_events(world, StandbyAssigned))
    before = list_maps(world)
    await lose(world, "n2")
    assert ANSWER == await finish(world)
    assert before == list_maps(world)


async def test_a_running_standby_continues_as_the_attempt_of_its_task(world, pack):
    at_risk = await start(world, pack)
    world.gates["map"] = asyncio.Event()
    await suspect(world, "n2")
    await lose(world, "n2")
    assert list_events(world, StandbyAdopted)
    assert ANSWER == await finish(world)
    assert len(INPUTS) + len(at_risk) == len(list_maps(world))


@pytest.mark.ci
async def test_a_refuted_suspicion_keeps_the_first_outputs(world, pack):
    await start(world, pack, hold="reduce:1")
    change_inputs(world)
    await suspect(world, "n2")
    assert list_events(world, StandbyAssigned)
    await suspect(world)
    assert ANSWER == await finish(world)


@pytest.mark.ci
async def test_all_readers_use_the_different_outputs_of_an_adopted_standby(world, pack):
    at_risk = await start(world, pack, hold="reduce:1")
    change_inputs(world)
    await suspect(world, "n2")
    await lose(world, "n2")
    doubled = {"w": 9 + len(at_risk)} | {f"w{number}": 2 for number in at_risk}
    assert ANSWER | doubled == await finish(world)


async def test_a_refuted_suspicion_frees_the_slots(world, pack):
    await start(world, pack)
    world.gates["map"] = asyncio.Event()
    agents = [node.coordination.agent for node in world.living()]
    before = [agent.running() for agent in agents]
    await suspect(world, "n2")
    assert before != [agent.running() for agent in agents]
    await suspect(world)
    assert before == [agent.running() for agent in agents]


async def test_a_job_does_not_wait_for_its_standbys(world, pack):
    await start(world, pack)
    world.gates["map"] = asyncio.Event()
    await suspect(world, "n2")
    del world.gates["map"]
    assert ANSWER == await finish(world)


async def test_a_failed_standby_is_neither_counted_nor_repeated(world, pack, fails):
    at_risk = await start(world, pack)
    world.misbehave = lambda _node, task: None if task.stage else fails()
    await suspect(world, "n2")
    assert len(at_risk) == len(list_events(world, StandbyAssigned))
    world.misbehave = None
    await lose(world, "n2")
    assert ANSWER == await finish(world)


async def test_a_running_task_of_a_suspected_node_receives_a_backup(world, pack):
    running = await start(world, pack, hold="map")
    stuck = world.gates.pop("map")
    await world.crash("n2", notice=False)
    stuck.set()
    await suspect(world, "n2")
    assert ANSWER == await finish(world)
    assert len(INPUTS) + len(running) == len(list_maps(world))


@pytest.mark.parametrize("are_running", [False, True])
async def test_a_job_with_standbys_survives_a_failover(world, pack, are_running):
    await start(world, pack)
    if are_running:
        world.gates["map"] = asyncio.Event()
    await suspect(world, "n2")
    await world.transfer("n1")
    await lose(world, "n2")
    assert ANSWER == await finish(world)


async def test_sizes_are_collected_from_the_nodes_that_replace_a_dead_one(world, pack, monkeypatch):
    """The outputs are equal, so only their nodes show that the collection must start again."""
    monkeypatch.setattr(revising, "TASKS_LISTED_MAX", 1)
    await start(world, pack, hold="map")
    execution = world.nodes["n0"].execution
    original = execution.sum

    async def hang_on_n2(node, members):
        return await (asyncio.Event().wait() if node == "n2" else original(node, members))

    execution.sum = hang_on_n2
    world.gates["map"].set()
    await asyncio.sleep(STEP_S)
    await suspect(world, "n2")
    await lose(world, "n2")
    assert list_events(world, StandbyAdopted)
    assert ANSWER == await finish(world)


async def test_the_number_of_standbys_is_limited(world, pack, monkeypatch):
    monkeypatch.setattr(standbys, "STANDBYS_MAX", 1)
    await start(world, pack)
    await suspect(world, "n2")
    assert 1 == len(list_events(world, StandbyAssigned))


REDUCE = StageSpec("reduce", Grouping.GROUP_LABEL)
FORBIDDING = {
    "no backups": {"options": RunOptions(backups=False)},
    "max_cores": {"options": RunOptions(max_cores=6)},
    "paid calls": {"stages": (StageSpec("map", Grouping.SPLIT, calls=(CallLimits(),)), REDUCE)},
    "outputs not needed": {
        "stages": (StageSpec("map", Grouping.SPLIT), REDUCE, StageSpec("last", Grouping.GROUP_ALL)),
        "hold": "last",
    },
}


@pytest.mark.ci("paid calls")
@pytest.mark.parametrize("case", FORBIDDING)
async def test_some_tasks_are_never_repeated_for_a_suspicion(world, pack, case):
    await start(world, pack, **FORBIDDING[case])
    await suspect(world, "n2")
    assert len(INPUTS) == len(list_maps(world))


@pytest.mark.parametrize("are_running", [False, True])
@pytest.mark.parametrize("is_adopted", [False, True])
async def test_a_job_survives_the_loss_of_its_standbys(world, pack, are_running, is_adopted):
    await start(world, pack)
    await world.start("n3", "n4")
    await asyncio.sleep(30 * STEP_S)
    if are_running:
        world.gates["map"] = asyncio.Event()
    await suspect(world, "n2")
    host = max(event.node for event in list_events(world, StandbyAssigned))
    for node in ("n2", host) if is_adopted else (host, "n2"):
        await lose(world, node)
        await asyncio.sleep(60 * STEP_S)
    assert ANSWER == await finish(world)
