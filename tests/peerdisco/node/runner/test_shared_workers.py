"""Processes that outlive a SQL job in the pool: who takes them, and when they end."""

import asyncio
import io
from contextlib import suppress

import pytest
from msgspec.structs import replace

from peerdisco.machine import MemoryLevel
from peerdisco.messages import Resources
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.memory import Intake, MemoryWatch
from peerdisco.node.runner.pool import WorkerPool
from peerdisco.spec.messages.task_messages import Finished
from tests.peerdisco.node.runner.conftest import alive, nothing, serving, until
from tests.peerdisco.node.runner.task_requests import request_of, saying

pytestmark = pytest.mark.quick

GIB = 1 << 30


class Jobs:
    """Runs the tasks of named jobs in a pool, and records the packs that the pool forgets."""

    def __init__(self, machine, memory_bytes=0, **config):
        self.machine = machine
        self.pool = WorkerPool(machine.processes, ExecutionConfig(**config), memory_bytes)
        self.requests = {}
        self.forgotten = []
        machine.processes.forget = self.forgotten.append

    def pack(self, job):
        if job not in self.requests:
            self.requests[job] = request_of(self.machine, job)
        return self.requests[job].assignment.pack

    async def task(self, job, text="x", inherited=(), *, shares=True, **fields):
        self.pack(job)
        request = saying(text, self.requests[job])
        task = replace(request.assignment, job=job, shares_workers=shares, **fields)
        request = replace(request, assignment=task)
        completed = await self.pool.execute(request, io.BytesIO(), nothing, (), inherited)
        assert isinstance(completed.outcome, Finished), completed

    async def run(self, job, **fields):
        await self.task(job, **fields)
        self.pool.forget(self.pack(job))


async def test_only_marked_jobs_with_equal_environments_share_a_process(machine):
    jobs = Jobs(machine, slots=4)
    await jobs.run("first")
    await jobs.run("second", stage=1)
    assert [True] == alive(machine)
    await jobs.run("unmarked", shares=False)
    await jobs.run("elsewhere", inherited=(("TZ", "Asia/Tokyo"),))
    assert [True, False, True] == alive(machine)


async def test_a_running_job_keeps_its_processes_and_one_is_left_for_each_slot(machine):
    jobs = Jobs(machine, slots=1)
    await jobs.task("first")
    await jobs.run("second")
    assert [True, True] == alive(machine)
    jobs.pool.forget(jobs.pack("first"))
    assert [True, False] == alive(machine)


async def test_a_job_that_has_ended_releases_its_processes_before_it_is_forgotten(machine):
    jobs = Jobs(machine)
    await jobs.task("failed")
    jobs.pool.end_stages("failed", [0])
    assert jobs.pool.has_persistent("failed")
    jobs.pool.end_stages("failed", [0], has_ended=True)
    await jobs.task("next")
    jobs.pool.forget(jobs.pack("failed"))
    assert ([True], []) == (alive(machine), jobs.forgotten)


async def test_a_template_lasts_until_its_last_process_has_timed_out(machine):
    jobs = Jobs(machine)
    async with serving(jobs.pool.supervise()):
        await jobs.run("first")
        await jobs.run("second")
        await asyncio.sleep(ExecutionConfig().shared_idle_s - 1)
        assert ([True], [jobs.pack("second")]) == (alive(machine), jobs.forgotten)
        await asyncio.sleep(3 * ExecutionConfig().worker_idle_s)
        assert ([False], jobs.pack("first")) == (alive(machine), jobs.forgotten[-1])


async def test_a_killed_job_spares_the_process_that_has_moved_on(machine):
    jobs = Jobs(machine, slots=2)
    async with serving(jobs.pool.supervise()):
        await jobs.run("first")
        second = asyncio.create_task(jobs.task("second", "stall"))
        late = asyncio.create_task(jobs.task("first", "stall"))
        await until(lambda: len(jobs.pool.busy) == 2)
        late.cancel()
        with suppress(asyncio.CancelledError):
            await late
        jobs.pool.forget(jobs.pack("first"))
        await second
        assert ([True, False], []) == (alive(machine), jobs.forgotten)


async def test_an_idle_process_that_has_died_costs_the_next_job_no_attempt(machine):
    jobs = Jobs(machine)
    await jobs.run("first")
    (process,) = machine.processes.running.values()
    process.crash()
    await jobs.run("second")
    assert [False, True] == alive(machine)


async def test_idle_processes_make_way_for_reserved_memory(machine):
    jobs = Jobs(machine, memory_bytes=4 * GIB)
    await jobs.run("first")
    (process,) = machine.processes.running.values()
    process.held_bytes = 2 * GIB
    await jobs.run("small", shares=False, resources=Resources(memory_bytes=GIB))
    assert alive(machine)[0]
    await jobs.run("large", shares=False, resources=Resources(memory_bytes=3 * GIB))
    assert not alive(machine)[0]


async def test_idle_processes_end_before_a_lack_of_memory_limits_the_tasks(machine):
    def levels():
        return [MemoryLevel(4 * GIB, GIB // 8 if any(alive(machine)) else 3 * GIB, 0)]

    jobs = Jobs(machine)
    await jobs.run("first")
    watch = MemoryWatch("node", levels, ExecutionConfig())
    async with serving(jobs.pool.supervise()), serving(watch.run(jobs.pool)):
        await asyncio.sleep(5)
    assert ([False], Intake.FULL, False) == (alive(machine), watch.intake, watch.changed.is_set())
