"""Task processes: shared by short tasks of one job, started ahead, replaced, and ended."""

import asyncio
import io
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.pool import SHARING_TASKS_MAX, STARTS_MAX, NoSlot, WorkerLost, WorkerPool
from peerdisco.spec.messages.task_messages import Finished
from peerdisco.worker.messages import (
    InputsArrived,
    InputsWanted,
    encode,
)
from tests.peerdisco.node.runner.conftest import (
    alive,
    nothing,
    serving,
    until,
)
from tests.peerdisco.node.runner.task_requests import request_of, saying

pytestmark = pytest.mark.ci


async def run(pool, request):
    completed = await pool.execute(request, io.BytesIO(), nothing)
    assert isinstance(completed.outcome, Finished), completed


async def test_processes_are_prepared_before_they_are_needed_and_end_with_the_pool(machine):
    machine.processes.prepare = prepare = AsyncMock()
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=2))
    async with serving(pool.supervise()):
        await until(lambda: prepare.await_count)
        for _ in range(3):
            await run(pool, request_of(machine))
        assert [True] == alive(machine), "a few short tasks need only one"
    assert [False] == alive(machine)


@pytest.mark.quick
async def test_short_tasks_of_one_job_share_a_process_up_to_the_task_limit(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig(worker_tasks_max=3))
    request = request_of(machine)
    for _ in range(4):
        await run(pool, request)
    assert [False, True] == alive(machine)


@pytest.mark.parametrize(
    ("tasks", "processes"), [(SHARING_TASKS_MAX, 1), (SHARING_TASKS_MAX + 1, 2)]
)
async def test_only_the_tasks_of_a_small_stage_wait_for_a_busy_process(machine, tasks, processes):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=2))
    request = request_of(machine)
    request = replace(request, assignment=replace(request.assignment, stage_tasks=tasks))
    await run(pool, request)
    await asyncio.gather(run(pool, request), run(pool, request))
    assert processes == len(alive(machine))


async def test_tasks_of_different_jobs_never_share_a_process(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig())
    one, other = request_of(machine), request_of(machine, "other")
    for request in (one, other, one, other):
        await run(pool, request)
    assert [True, True] == alive(machine)


async def test_a_job_can_refuse_to_share(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig())
    for _ in range(3):
        await run(pool, request_of(machine, isolated=True))
    assert [False] * 3 == alive(machine)


async def test_once_a_job_has_used_up_a_process_the_next_is_started_ahead(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=2))
    request = request_of(machine, isolated=True)
    async with serving(pool.supervise()):
        await run(pool, request)
        async with serving(run(pool, saying("stall", request))):
            await asyncio.sleep(1)
            assert [False, True, True] == alive(machine)
        pool.forget(request.assignment.pack)
        assert not any(alive(machine))


async def test_slots_limit_the_tasks_and_the_wait_for_a_slot_times_out(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=1))
    request = request_of(machine)
    async with serving(run(pool, saying("stall", request))):
        await asyncio.sleep(1)
        with pytest.raises(NoSlot):
            await run(pool, request)
    await run(pool, request)
    assert [False, True] == alive(machine)


@pytest.mark.parametrize("count", [1, STARTS_MAX])
async def test_idle_processes_that_have_ended_cost_no_attempt(machine, count):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=count))
    request = request_of(machine)
    await asyncio.gather(*(run(pool, saying("stall", request)) for _ in range(count)))
    assert [True] * count == alive(machine)
    machine.processes.process_died()
    await run(pool, request)
    assert [False] * count + [True] == alive(machine)


@pytest.mark.quick
async def test_a_task_fails_after_several_processes_exit_before_starting_it(machine):
    """The job's imports may crash whatever process loads them."""
    machine.processes.faults.crash = 1.0
    pool = WorkerPool(machine.processes, ExecutionConfig())
    with pytest.raises(WorkerLost, match="loading the job's functions"):
        await run(pool, request_of(machine))
    assert [False] * STARTS_MAX == alive(machine)


async def test_a_process_that_dies_amid_a_task_is_lost(machine):
    """The task may have run for hours, and would kill the next process, too."""
    pool = WorkerPool(machine.processes, ExecutionConfig())
    request = request_of(machine)
    await run(pool, request)
    with pytest.raises(WorkerLost, match="SIGSEGV") as lost:
        await run(pool, saying("crash", request))
    assert not lost.value.out_of_memory
    assert [False] == alive(machine)


@pytest.mark.quick
async def test_a_process_that_dies_while_it_waits_for_an_answer_is_lost(machine):
    """If the node were blamed, a task that runs out of memory would be tried again and again."""
    request = request_of(machine)
    missing = replace(request, assignment=replace(request.assignment, missing=(0,)))

    async def kill(response):
        if not isinstance(response, InputsWanted):
            return None
        machine.processes.process_died()
        return encode(InputsArrived((), (), is_last=True))

    with pytest.raises(WorkerLost, match="killed by SIGKILL"):
        await WorkerPool(machine.processes, ExecutionConfig()).execute(missing, io.BytesIO(), kill)


async def test_a_kill_for_lack_of_memory_is_reported_as_out_of_memory(machine):
    machine.processes.faults.leak = 0.5  # which lasts for the report that the task has begun
    with pytest.raises(WorkerLost, match="ran out of memory") as lost:
        await run(WorkerPool(machine.processes, ExecutionConfig()), request_of(machine))
    assert lost.value.out_of_memory


@pytest.mark.quick
async def test_a_task_has_a_time_limit(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig())
    request = saying("stall", request_of(machine))
    limited = replace(request, assignment=replace(request.assignment, timeout_s=5.0))
    with pytest.raises(WorkerLost, match="exceeded its time limit"):
        await run(pool, limited)
    assert [False] == alive(machine)


async def test_idle_processes_are_ended(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=3))
    async with serving(pool.supervise()):
        await asyncio.gather(*(run(pool, request_of(machine)) for _ in range(3)))
        assert any(alive(machine))
        await until(lambda: not any(alive(machine)))


async def test_a_process_that_sends_an_invalid_response_is_ended(machine):
    machine.processes.lies = lambda: [b"nonsense"]
    with pytest.raises(WorkerLost, match="invalid response"):
        await run(WorkerPool(machine.processes, ExecutionConfig()), request_of(machine))
    assert [False] == alive(machine)


async def test_a_response_after_the_pool_has_stopped_counts_as_a_lost_worker(machine):
    pool = WorkerPool(machine.processes, ExecutionConfig())

    async def read_slowly(response):
        await asyncio.sleep(10)  # while the outcome waits in the pipe

    async with serving(pool.supervise()):
        attempt = asyncio.ensure_future(
            pool.execute(request_of(machine), io.BytesIO(), read_slowly)
        )
        await asyncio.sleep(5)
    with pytest.raises(WorkerLost, match="the node is shutting down"):
        await attempt
