"""The runner with real worker processes, also when one is killed amid its task."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from peerdisco.execution import ExecutionConfig
from peerdisco.host.processes.task_processes import HostProcesses
from peerdisco.messages import ErrorKind, Failed, Finished, Input


def suicidal(line, params):
    print("my last line", flush=True)
    os.kill(os.getpid(), signal.SIGKILL)


def killed_beside_a_child(line, params):
    if os.fork() == 0:
        time.sleep(60)
        os._exit(0)
    os.kill(os.getpid(), signal.SIGKILL)


def process_id(line, params):
    yield os.getpid(), line


def endless(line, params):
    while True:
        yield os.getpid(), 1


def talking(line, params):
    """Between its lines it waits for a file above its working directory."""
    print("first")
    while not os.path.exists("../../../go on"):
        time.sleep(0.01)
    print("last")
    yield line, 1


def runner_root(world):
    return Path(world._root) / "one"


@pytest.fixture
async def runner(world):
    node = await world.start("one", workers_warm=0)
    node.processes = HostProcesses(node.root)
    runner = node.new_runner(ExecutionConfig(slots=2))
    async with AsyncExitStack() as stack:
        service = asyncio.ensure_future(runner.serve())
        stack.callback(service.cancel)
        yield runner
        service.cancel()
        await asyncio.wait([service])


async def test_tasks_run_outside_the_node(world, runner):
    pack = await world.pack({"map": process_id})
    outcome = await runner.run(world.assignment(pack, "map", [Input(("raw://x",))], final=True))
    [(process, _)] = await world.results(outcome)
    assert process != os.getpid()


async def test_lines_are_there_while_the_task_runs_and_told_once(world, runner, until):
    pack = await world.pack({"map": talking})
    attempt = asyncio.ensure_future(
        runner.run(world.assignment(pack, "map", [Input(("raw://x",))]))
    )
    printed: dict[int, tuple[str, ...]] = {}
    await until(lambda: printed.update(runner.printed("job@1")) or printed)
    assert [("first",)] == list(printed.values())
    (runner_root(world) / "go on").touch()
    outcome = await attempt
    assert isinstance(outcome, Finished)
    assert outcome.log == ("last",)


async def test_a_killed_worker_leaves_its_last_words_and_a_successor(world, runner):
    lost = await runner.run(
        world.assignment(await world.pack({"map": suicidal}), "map", [Input(("raw://x",))])
    )
    assert isinstance(lost, Failed)
    assert lost.error.kind is ErrorKind.WORKER_LOST
    assert "SIGKILL" in lost.error.message
    assert "my last line" in lost.error.traceback
    pack = await world.pack({"map": process_id})
    again = await runner.run(world.assignment(pack, "map", [Input(("raw://x",))]))
    assert isinstance(again, Finished)


async def test_a_worker_is_missed_although_a_child_that_it_forked_lives(world, runner):
    pack = await world.pack({"map": killed_beside_a_child})
    async with asyncio.timeout(20):
        lost = await runner.run(world.assignment(pack, "map", [Input(("raw://x",))]))
    assert isinstance(lost, Failed)
    assert "SIGKILL" in lost.error.message


async def test_cancelling_an_attempt_ends_its_process(world, runner, until):
    pack = await world.pack({"map": endless})
    attempt = asyncio.ensure_future(
        runner.run(world.assignment(pack, "map", [Input(("raw://x",))]))
    )
    await until(lambda: any(running.records_out for running in runner.running()))
    [worker] = runner._pool._busy
    attempt.cancel()
    await asyncio.wait([attempt])
    async with asyncio.timeout(10):
        assert await worker.process.wait() == -signal.SIGKILL
