"""A job that no node can run ends soon, with the timeouts of a real cluster."""

import asyncio

import pytest

from peerdisco.messages import RunOptions
from peerdisco.node.coordination import CoordinationConfig
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, TaskError

NODES = ("n0", "n1", "n2")
MANY = 5000
FULL = TaskError(ErrorKind.NODE, "the disk is full")
UNREACHABLE = TaskError(ErrorKind.NODE, "the server does not respond", is_transient=True)
REASONS = (
    FULL,
    TaskError(ErrorKind.NODE, "this node runs Python 3.0"),
    TaskError(ErrorKind.NODE, "MemoryError", out_of_memory=True),
    TaskError(ErrorKind.WORKER_LOST, "killed for lack of memory", out_of_memory=True),
    TaskError(ErrorKind.WORKER_LOST, "3 worker processes ended before the task started"),
    TaskError(ErrorKind.INPUT, "cannot read the job pack"),
)


@pytest.fixture
def world(world):
    world.config, world.effort = CoordinationConfig(), lambda: 0.5
    return world


async def submit(world, pack, error, tasks=MANY, **options):
    world.misbehave = lambda _node, _assignment: Failed(error)
    await world.nodes["n0"].jobs.submit(pack(inputs=["raw://word"] * tasks, **options))


async def status_after(world, seconds):
    await asyncio.sleep(seconds)
    return await world.nodes["n0"].jobs.status("job@1")


@pytest.mark.parametrize(
    ("error", "nodes", "tasks"),
    [
        *((error, *size) for error in REASONS for size in ((1, 1), (3, MANY))),
        (FULL, 3, 1),
        (FULL, 1, MANY),
        (FULL, 20, MANY),
        (REASONS[3], 20, MANY),
    ],
    ids=lambda value: getattr(value, "message", None),
)
async def test_a_job_that_no_node_can_run_ends_within_a_minute(world, pack, error, nodes, tasks):
    await world.start(*(f"n{number}" for number in range(nodes)))
    await submit(world, pack, error, tasks)
    status = await status_after(world, 60)
    assert "dead" == status.status
    assert ("out of memory" if error.out_of_memory else error.message) in status.error.message


@pytest.mark.ci
async def test_max_failed_inputs_does_not_delay_the_end_of_a_job_that_no_node_can_run(world, pack):
    await world.start(*NODES)
    await submit(world, pack, FULL, options=RunOptions(max_failed_inputs=0.5))
    message = (await status_after(world, 60)).error.message
    assert message.startswith("no node can run this job")
    assert "all of its 3 nodes" in message


async def test_a_large_job_waits_for_the_server_of_its_inputs_as_long_as_a_small_one(world, pack):
    await world.start(*NODES)
    await submit(world, pack, UNREACHABLE)
    assert "active" == (await status_after(world, 70)).status
    assert "dead" == (await status_after(world, 110)).status


async def test_a_job_outlasts_a_short_fault_of_all_nodes(world, pack):
    await world.start(*NODES)
    await submit(world, pack, FULL, tasks=50)
    await asyncio.sleep(35)
    world.misbehave = None
    assert "ready" == (await status_after(world, 60)).status


@pytest.mark.parametrize("how", ["paused", "down", "busy"])
async def test_a_job_waits_for_a_node_that_has_not_tried(world, pack, how):
    await world.start("n0", "n1")
    await world.start("n2", slots=0 if how == "busy" else 2)
    if how == "paused":
        world.nodes["n2"].pauses.change("new disk")
    elif how == "down":
        await world.crash("n2")
    await submit(world, pack, FULL)
    assert "active" == (await status_after(world, 300)).status


async def test_a_job_goes_on_while_one_of_its_attempts_may_succeed(world, pack):
    await world.start("n0")
    world.gates["map:0"] = asyncio.Event()
    await submit(world, pack, FULL)
    assert "active" == (await status_after(world, 300)).status


async def test_retries_wait_for_their_turn_while_other_tasks_succeed(world, pack):
    """The input of one task is away for longer than its retries would last."""
    await world.start("n0")
    await submit(world, pack, UNREACHABLE, tasks=1000)
    world.misbehave = lambda _node, given: None if given.task else Failed(UNREACHABLE)
    await asyncio.sleep(200)
    world.misbehave = None
    assert "ready" == (await status_after(world, 200)).status
