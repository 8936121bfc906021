"""Task processes: shared by short tasks of one job, started ahead, replaced, and ended."""

import asyncio
import hashlib
import io

import pytest
from msgspec.structs import replace

from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.persistent import Hold
from peerdisco.execution.pool import STARTS_MAX, NoSlot, WorkerLost, WorkerPool
from peerdisco.messages import Assignment, Finished, Resources
from peerdisco.worker.messages import (
    InputKind,
    InputsArrived,
    InputsWanted,
    LocalInput,
    RunTask,
    encode,
)


def request_of(node, world, name="one", **functions):
    """A task of the job of that name, whose pack lies on the node."""
    functions = {"map": lambda line, params: [(line, 1)], "name": name} | functions
    data = world.pack_bytes(functions)
    pack = hashlib.sha256(data).hexdigest()
    (node.root / pack).write_bytes(data)
    assignment = Assignment("job", pack, 0, "map", 0, 0, 0, (), 0, False)
    text = LocalInput("raw://x", InputKind.TEXT, text="x")
    return RunTask(assignment, pack, (text,), "out", 1 << 20)


async def no_answer(_):
    return None


async def run(pool, request):
    completed = await pool.execute(request, io.BytesIO(), no_answer)
    assert isinstance(completed.outcome, Finished), completed


def started(node):
    """Of each process that was started, whether it is alive."""
    return [process.alive for process in node.processes.started]


@pytest.fixture
async def node(world):
    return await world.start("one")


async def test_processes_are_made_ready_before_they_are_needed_and_end_with_the_pool(
    world, node, until
):
    pool = WorkerPool(node.processes, ExecutionConfig(slots=2))
    service = asyncio.ensure_future(pool.supervise())
    await until(lambda: node.processes.prepared)
    await run(pool, request_of(node, world))
    assert any(started(node))
    service.cancel()
    await asyncio.wait([service])
    assert not any(started(node))


async def test_short_tasks_of_one_job_share_a_process_until_it_has_done_its_share(world, node):
    pool = WorkerPool(node.processes, ExecutionConfig(worker_tasks_max=3))
    request = request_of(node, world)
    for _ in range(4):
        await run(pool, request)
    assert [False, True] == started(node)


async def test_tasks_of_different_jobs_never_share_a_process(world, node):
    pool = WorkerPool(node.processes, ExecutionConfig())
    one, other = request_of(node, world), request_of(node, world, "other")
    for request in (one, other, one, other):
        await run(pool, request)
    assert [True, True] == started(node)


async def test_a_job_can_refuse_to_share(world, node):
    pool = WorkerPool(node.processes, ExecutionConfig())
    for _ in range(3):
        await run(pool, request_of(node, world, isolated=True))
    assert [False] * 3 == started(node)


async def test_once_a_job_has_used_up_a_process_the_next_is_started_ahead(world, node, until):
    pool = WorkerPool(node.processes, ExecutionConfig(slots=2))
    service = asyncio.ensure_future(pool.supervise())
    request = request_of(node, world, isolated=True)
    await run(pool, request)
    stuck = asyncio.ensure_future(run(pool, request))
    await until(lambda: len(node.processes.started) == 3)
    assert [False, False, True] == started(node) or started(node)[2]
    await stuck
    pool.forget(request.assignment.pack)
    await until(lambda: not any(started(node)))
    service.cancel()
    await asyncio.wait([service])


async def test_a_few_short_tasks_need_one_process(world, node, until):
    pool = WorkerPool(node.processes, ExecutionConfig(slots=2))
    service = asyncio.ensure_future(pool.supervise())
    await until(lambda: node.processes.prepared)
    request = request_of(node, world)
    for _ in range(3):
        await run(pool, request)
    assert [True] == started(node)
    service.cancel()
    await asyncio.wait([service])


async def test_slots_bound_the_tasks_and_waiting_for_one_has_an_end(world, node):
    pool = WorkerPool(node.processes, ExecutionConfig(slots=1, slot_wait_s=0.01))
    request = request_of(node, world)
    await run(pool, request)
    node.processes.started[0].stalls = True
    stuck = asyncio.ensure_future(run(pool, request))
    await asyncio.sleep(0)
    with pytest.raises(NoSlot):
        await run(pool, request)
    stuck.cancel()
    await asyncio.wait([stuck])
    await run(pool, request)
    assert [False, True] == started(node)


async def test_a_process_that_ended_before_it_began_costs_no_attempt(world, node):
    pool = WorkerPool(node.processes, ExecutionConfig())
    request = request_of(node, world)
    await run(pool, request)
    node.processes.started[0].kill()
    await run(pool, request)
    assert [False, True] == started(node)


async def test_idle_processes_that_have_ended_are_not_taken_for_a_job_that_cannot_begin(
    world, node
):
    pool = WorkerPool(node.processes, ExecutionConfig(slots=STARTS_MAX))
    request = request_of(node, world)
    for process in range(STARTS_MAX):
        hold = Hold("job", 0, Resources(), ())
        pool._idle.append(await pool._start(request.assignment.pack, request.pack_path, hold))
        node.processes.started[process].kill()
    await run(pool, request)


async def test_processes_that_never_begin_are_given_up(world, node):
    """The job's imports may crash whatever process loads them."""
    node.processes.stillborn = True
    pool = WorkerPool(node.processes, ExecutionConfig())
    with pytest.raises(WorkerLost, match="loading the job's functions"):
        await run(pool, request_of(node, world))
    assert [False] * STARTS_MAX == started(node)


async def test_a_process_that_dies_amid_a_task_is_lost(world, node):
    """The task may have run for hours, and would kill the next process, too."""
    pool = WorkerPool(node.processes, ExecutionConfig())
    request = request_of(node, world)
    await run(pool, request)
    node.processes.started[0].dies = True
    with pytest.raises(WorkerLost, match="SIGKILL") as lost:
        await run(pool, request)
    assert not lost.value.out_of_memory
    assert [False] == started(node)


async def test_a_process_that_dies_while_it_waits_for_an_answer_is_lost(world, node):
    """The node was blamed, and a task that had run out of memory was tried again and again."""
    request = request_of(node, world)
    missing = replace(request, assignment=replace(request.assignment, missing=(0,)))

    async def kill(response):
        if not isinstance(response, InputsWanted):
            return None
        node.processes.started[0].kill()
        return encode(InputsArrived((), (), is_last=True))

    with pytest.raises(WorkerLost, match="killed by SIGKILL"):
        await WorkerPool(node.processes, ExecutionConfig()).execute(missing, io.BytesIO(), kill)


async def test_running_out_of_memory_is_called_that(world, node):
    pool = WorkerPool(node.processes, ExecutionConfig())
    request = request_of(node, world)
    await run(pool, request)
    process = node.processes.started[0]
    process.dies = process.starves = True
    with pytest.raises(WorkerLost, match="ran out of memory") as lost:
        await run(pool, request)
    assert lost.value.out_of_memory


async def test_a_task_has_a_time_limit(world, node):
    pool = WorkerPool(node.processes, ExecutionConfig())
    request = request_of(node, world)
    await run(pool, request)
    node.processes.started[0].stalls = True
    limited = replace(request, assignment=replace(request.assignment, timeout_s=0.2))
    with pytest.raises(WorkerLost, match="exceeded its time limit"):
        await run(pool, limited)
    assert [False] == started(node)


async def test_idle_processes_are_ended(world, node, until):
    pool = WorkerPool(node.processes, ExecutionConfig(slots=3, worker_idle_s=0.01))
    service = asyncio.ensure_future(pool.supervise())
    request = request_of(node, world)
    await asyncio.gather(*(run(pool, request) for _ in range(3)))
    await until(lambda: not any(started(node)))
    service.cancel()
    await asyncio.wait([service])


async def test_a_process_that_answers_nonsense_is_ended(world, node):
    class Babbling:
        def handle(self, frame):
            return iter([b"invalid response"])

    pool = WorkerPool(node.processes, ExecutionConfig())
    request = request_of(node, world)
    await run(pool, request)
    node.processes.started[0]._service = Babbling()
    with pytest.raises(WorkerLost, match="invalid response"):
        await run(pool, request)
    assert [False] == started(node)


async def test_an_answer_that_comes_when_the_pool_has_ended_is_of_a_lost_worker(world, node, until):
    pool = WorkerPool(node.processes, ExecutionConfig(workers_warm=0))
    service = asyncio.ensure_future(pool.supervise())
    request = request_of(node, world)
    await run(pool, request)
    [process] = node.processes.started
    answered = asyncio.Event()

    async def late():
        await answered.wait()
        return next(process._frames)

    process.receive, process.busy = late, False
    attempt = asyncio.ensure_future(run(pool, request))
    await until(lambda: process.busy)
    service.cancel()
    answered.set()
    with pytest.raises(WorkerLost, match="the node is shutting down"):
        await attempt
    await asyncio.wait([service])
