"""Workers inside the world: costs, order, kills, hangs, crashes, files."""

import asyncio
import signal
from collections.abc import Callable, Coroutine
from io import BytesIO as Printed
from typing import Any

import pytest

from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.processes import SimProcesses, WorkerCosts

pytestmark = pytest.mark.ci

Run = Callable[[Coroutine[Any, Any, Any]], Any]


class Echo:
    """Answers a frame with its words; knows a few commands."""

    def __init__(self, files):
        self.files = files

    def handle(self, frame):
        if frame == b"raise":
            raise RuntimeError("broken worker")
        if frame.startswith(b"write "):
            with self.files.open_write("out/x.tmp") as file:
                file.write(frame[6:] * 100_000)
                yield b"writing"
            self.files.rename("out/x.tmp", "out/x")
            yield b"written"
        elif frame == b"read":
            with self.files.open_read("out/x") as file:
                file.seek(2)
                yield file.read(3)
        else:
            yield from frame.split()


@pytest.fixture
def processes(node):
    processes = SimProcesses(node, disk_of(node), Echo)
    node.devices["processes"] = processes
    return processes


def test_frames_are_answered_in_order_after_their_cost(world, processes, run):
    async def program():
        worker = await processes.start_worker("pack", "path")
        await worker.send(b"a b", Printed())
        await worker.send(b"c", Printed())
        began = world.now
        answers = [await worker.receive() for _ in range(3)]
        return [answers, world.now - began]

    answers, seconds = run(program())
    assert answers == [b"a", b"b", b"c"]
    assert 0.006 <= seconds < 0.02


def test_bytes_read_and_written_cost_time(processes, run):
    processes.costs = WorkerCosts(byte_s=1e-6, jitter=0.0)

    async def program():
        loop = asyncio.get_running_loop()
        worker = await processes.start_worker("pack", "path")
        began = loop.time()
        await worker.send(b"write abcdef", Printed())
        outcome: list[Any] = [await worker.receive(), await worker.receive()]
        outcome.append(round(loop.time() - began, 1))
        await worker.send(b"read", Printed())
        return [*outcome, await worker.receive()]

    assert [b"writing", b"written", 0.6, b"cde"] == run(program())


def test_a_killed_worker_falls_silent_and_its_late_writes_change_nothing(processes, run):
    async def program():
        worker = await processes.start_worker("pack", "path")
        await worker.send(b"write x", Printed())
        await worker.receive()
        worker.kill()
        worker.kill()
        outcome: list[Any] = [await worker.receive(), await worker.wait()]
        with pytest.raises(ConnectionError):
            await worker.send(b"a", Printed())
        return outcome

    assert [None, -signal.SIGKILL] == run(program())
    assert processes.running == {}
    files = disk_of(processes.node).files
    assert files.file("out/x") is None


def test_a_worker_that_raises_ends_and_leaves_its_traceback(processes, run):
    async def program():
        worker = await processes.start_worker("pack", "path")
        printed = Printed()
        await worker.send(b"raise", printed)
        return [await worker.receive(), await worker.wait(), printed.getvalue()]

    answer, status, printed = run(program())
    assert (None, 1) == (answer, status)
    assert b"RuntimeError: broken worker" in printed


def test_a_hanging_worker_answers_no_more_until_it_is_killed(processes, run):
    async def program():
        worker = await processes.start_worker("pack", "path")
        await worker.send(b"a", Printed())
        worker.hang()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1000):
                await worker.receive()
        worker.kill()
        return await worker.receive()

    assert run(program()) is None


@pytest.mark.parametrize("fault", ["hang", "crash"])
def test_faults_strike_by_chance(processes, run, fault):
    setattr(processes.faults, fault, 0.5)

    async def program():
        struck = 0
        for _ in range(40):
            worker = await processes.start_worker("pack", "path")
            await worker.send(b"a", Printed())
            try:
                async with asyncio.timeout(10):
                    struck += await worker.receive() is None
            except TimeoutError:
                struck += 1
            worker.kill()
        return struck

    assert 10 < run(program()) < 30


def test_workers_die_with_their_daemon(world, processes, run):
    run(processes.start_worker("pack", "path"))
    assert 1 == len(processes.running)
    processes.node.kill()
    assert {} == processes.running
    world.run_for(1)


def test_a_worker_that_is_not_read_stops_computing(processes, run):
    async def program():
        worker = await processes.start_worker("pack", "path")
        await worker.send(b" ".join([b"w"] * 1000), Printed())
        await asyncio.sleep(100)
        waiting = len(worker._outbox)
        count = 0
        while count < 1000 and await worker.receive() == b"w":
            count += 1
        return [waiting, count]

    assert [16, 1000] == run(program())
