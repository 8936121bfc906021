"""Persistent processes in the pool: which tasks they take, and when they make way."""

import asyncio
import io

import pytest
from msgspec.structs import replace

from peerdisco import per_process
from peerdisco.messages import GPU, Resources
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.persistent import Allocation
from peerdisco.node.runner.pool import WorkerPool
from peerdisco.spec.messages.task_messages import Failed
from tests.peerdisco.node.runner.conftest import (
    alive,
    nothing,
    serving,
    until,
)
from tests.peerdisco.node.runner.task_requests import request_of

pytestmark = pytest.mark.ci


class Model:
    def __call__(self, line, params):
        return [(line, 1)]


class Broken(Model):
    def __init__(self):
        raise LookupError


@pytest.fixture
def run(machine):
    """Runs a task of the job of that name, whose map is a `per_process`."""
    requests = {}

    async def run(pool, job, devices=(), *, stage=0, pack="", kind=Model, **resources):
        pack = pack or job
        if pack not in requests:
            requests[pack] = request_of(machine, pack, map=per_process(kind))
        request = requests[pack]
        task = replace(request.assignment, job=job, stage=stage, resources=Resources(**resources))
        request = replace(request, assignment=task)
        completed = await pool.execute(request, io.BytesIO(), nothing, devices)
        assert (kind is Broken) == isinstance(completed.outcome, Failed), completed

    return run


async def test_a_persistent_process_takes_no_task_of_another_stage_or_job(machine, run):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=2, worker_tasks_max=1))
    for _ in range(2):
        await run(pool, "one")
        await run(pool, "one", stage=1)
        await run(pool, "other", pack="one")
    assert [True] * 3 == alive(machine)
    pool.end_stages("one", [0])
    assert [False, True, True] == alive(machine)


async def test_a_persistent_process_has_its_own_idle_timeout(machine, run):
    pool = WorkerPool(machine.processes, config := ExecutionConfig())
    async with serving(pool.supervise()):
        await run(pool, "one")
        await asyncio.sleep(config.lasting_idle_s - 1)
        assert [True] == alive(machine)
        await until(lambda: not pool.has_persistent("one"))
        assert [False] == alive(machine)


async def test_no_spare_persistent_process_is_started_after_a_failure(machine, run):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=2))
    async with serving(pool.supervise()):
        for _ in range(3):
            await run(pool, "one", kind=Broken)
        await asyncio.sleep(1)
        assert [False] * 3 == alive(machine)


@pytest.mark.quick
async def test_a_task_on_another_device_replaces_the_process(machine, run):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=2))
    for device in (0, 0, 1):
        await run(pool, "one", (device,), gpus=GPU)
    assert [False, True] == alive(machine)


@pytest.mark.quick
async def test_only_processes_whose_gpu_share_is_needed_are_ended(machine, run):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=4))
    await run(pool, "elsewhere", (1,), gpus=GPU)
    for job in ("first", "second", "first"):
        await run(pool, job, (0,), gpus=GPU // 2)
    await run(pool, "without")
    assert [True] * 4 == alive(machine)
    await run(pool, "third", (0,), gpus=GPU // 4)
    assert [True, True, False, True, True] == alive(machine)
    await run(pool, "wide", (0, 1), gpus=2 * GPU)
    assert [False, False, False, True, False, True] == alive(machine)


async def test_idle_processes_are_ended_to_free_reserved_memory(machine, run):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=4), memory_bytes=10 << 30)
    await run(pool, "unknown")
    for job in ("first", "second", "third"):
        await run(pool, job, memory_bytes=4 << 30)
    assert [True, False, True, True] == alive(machine)
    await run(pool, "alone", memory_bytes=20 << 30)
    assert [False] * 4 + [True] == alive(machine)
    await run(pool, "unknown")
    assert [False] * 5 + [True] == alive(machine)


async def test_the_number_of_idle_persistent_processes_is_limited(machine, run):
    pool = WorkerPool(machine.processes, ExecutionConfig(slots=1, lasting_idle_max=2))
    for job in ("first", "second", "first", "third"):
        await run(pool, job)
    assert [True, False, True] == alive(machine)


def test_stages_with_different_memory_limits_do_not_share_a_process():
    limited = Allocation("job", 0, Resources(), (), memory_limit=1 << 30)
    assert not limited.is_like(Allocation("job", 1, Resources(), ()))
