"""Warnings about a job's size: early, once, and only when they matter."""

import asyncio

import pytest

from peerdisco.node.coordination.state.history import select_forecasts
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Finished, Output
from tests.peerdisco.node.coordination.world import STORAGE

pytestmark = pytest.mark.ci

SINGLE = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_ALL))
MANY = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))
MAPS, FIRST = 100, 4
NODES = ("n0", "n1", "n2")


async def first_maps(world, pack, stages, size, records, keys=()):
    """Let the first maps write so much each, while the others wait; the warnings."""
    world.gates["map"] = asyncio.Event()
    world.gates |= {f"map:{task}": world.open_gate for task in range(FIRST)}
    world.misbehave = lambda node, task: Finished(
        (Output(0, f"segment://{node}/x", size, records),), 1, records, heavy_keys=keys
    )
    await world.start(*NODES)
    await world.nodes["n0"].jobs.submit(pack(inputs=["raw://a"] * MAPS, stages=stages))
    return await warnings(world, "n0")


def leave_space(world, size):
    """Fill the disks until each can take `size` bytes before it is low on space."""
    for name in NODES:
        world.fill_disk(name, int(STORAGE.low_share * world.disk(name).files.capacity_bytes) + size)


async def warnings(world, node):
    await asyncio.sleep(1.0)
    status = await world.nodes[node].jobs.status("job@1")
    assert status.status == "active"
    return select_forecasts(status.events)


@pytest.mark.parametrize(
    ("size", "records", "amount"),
    [(1000, 1_000_000, "100 million records"), (20 << 20, 1000, "stored in 2.0 GB")],
)
async def test_forecast_warns_of_an_overloaded_single_reduce(world, pack, size, records, amount):
    (warning,) = await first_maps(world, pack, SINGLE, size, records)
    assert f"3 of {MAPS} map tasks" in warning
    assert amount in warning
    assert 'partitions="auto"' in warning


@pytest.mark.quick
async def test_the_heaviest_keys_are_named(world, pack):
    keys = (("'the'", 500_000), ("None", 100_000), ("'rare'", 1000))
    (warning,) = await first_maps(world, pack, MANY, 1000, 1_000_000, keys)
    assert "'the' (50 million, 50%), None (10 million, 10%)." in warning


async def test_the_heaviest_keys_of_a_later_stage_are_named(world, pack):
    def finished(node, task):
        output, keys = Output(0, f"segment://{node}/x", 1000, 10**8), (("'bot'", 10**8),)
        return Finished((output,), 1, 10**8, heavy_keys=keys * task.stage)

    world.gates["reduce"], world.misbehave = asyncio.Event(), finished
    await world.start(*NODES)
    stages = MANY[0], StageSpec("join", Grouping.SPLIT), MANY[1]
    await world.nodes["n0"].jobs.submit(pack(inputs=["raw://a"], stages=stages))
    (warning,) = await warnings(world, "n0")
    assert "1 of 1 join tasks, the most frequent keys" in warning
    assert "their records are 'bot' (100 million" in warning


@pytest.mark.parametrize(("stages", "records"), [(SINGLE, 100_000), (MANY, 1_000_000)])
async def test_no_forecast_if_no_task_is_overloaded(world, pack, stages, records):
    assert not await first_maps(world, pack, stages, 1000, records, (("'the'", 100_000),))


async def test_a_new_coordinator_repeats_no_warning(world, pack):
    leave_space(world, 1 << 30)
    before = await first_maps(world, pack, SINGLE, 100 << 20, 1_000_000, (("1", 900_000),))
    assert len(before) == 3
    assert sum("the nodes have room for 3.0 GB" in warning for warning in before) == 1
    world.gates |= {f"map:{task}": world.open_gate for task in range(MAPS - 1)}
    held, world.gates["map"] = world.gates["map"], asyncio.Event()
    leader = (await world.nodes["n0"].jobs.status("job@1")).coordinator
    await world.crash(leader)
    held.set()
    assert await warnings(world, "n1" if leader == "n0" else "n0") == before
