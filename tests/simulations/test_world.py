"""The clock, the queues, the rules of the world, and its end."""

import asyncio
import contextlib
import gc
import os
import random
import secrets
import socket
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from peerdisco_sim.errors import Deadlock, EscapedSimulation
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.world import World

pytestmark = pytest.mark.ci

Run = Callable[[Coroutine[Any, Any, Any]], Any]


def test_time_jumps_to_the_next_event(world, run):
    run(asyncio.sleep(3000))  # A real sleep would exceed the test's timeout.
    assert world.now == pytest.approx(3000)


def test_second_stop_request_does_not_interrupt_a_shutdown(world):
    node, said = SimNode(world, "daemon"), []

    async def daemon():
        try:
            await asyncio.sleep(3600)
        finally:
            await asyncio.sleep(1.0)
            said.append("goodbye")

    node.boot(daemon)
    world.after(1.0, node.stop)
    world.after(1.5, node.stop)
    world.run_for(3.0)
    assert said == ["goodbye"]
    assert not node.is_running


def test_each_clock_has_its_own_drift_and_skew(world):
    seen: dict[str, tuple[float, float]] = {}

    async def look(name):
        loop = asyncio.get_running_loop()
        began = loop.time()
        await asyncio.sleep(1000)
        assert loop.time() == time.monotonic() == time.perf_counter()
        seen[name] = (loop.time() - began, time.time())

    fast = SimNode(world, "fast", drift_ppm=1000, skew_s=5)
    slow = SimNode(world, "slow", drift_ppm=-1000)
    fast.run(lambda: look("fast"))
    slow.run(lambda: look("slow"))
    world.run_for(2000)
    assert seen["fast"][0] == pytest.approx(1000)
    assert seen["fast"][1] == pytest.approx(world.epoch + 1000 / 1.001 + 5)
    assert seen["slow"][1] == pytest.approx(world.epoch + 1000 / 0.999)


def test_a_timer_never_fires_before_its_time_on_the_nodes_clock(world):
    early: list[float] = []

    async def wait():
        loop = asyncio.get_running_loop()
        for number in range(200):
            deadline = loop.time() + 0.1 / (number + 1)
            await asyncio.sleep(deadline - loop.time())
            if loop.time() < deadline:
                early.append(deadline - loop.time())

    node = SimNode(world, "node", drift_ppm=37.77)
    world.run_until_done(node.run(wait), 1000)
    assert [] == early


def test_the_order_of_nodes_and_callbacks_is_first_in_first_out(world):
    order: list[str] = []

    async def note(name):
        for _ in range(2):
            order.append(name)
            await asyncio.sleep(0)

    for name in ("a", "b"):
        SimNode(world, name).run(lambda name=name: note(name))
    world.run_for(1)
    assert ["a", "b", "a", "b"] == order


def test_paused_node_runs_its_callbacks_after_the_pause(world, node):
    ticks: list[float] = []

    async def tick():
        for _ in range(100):
            await asyncio.sleep(1)
            ticks.append(round(world.now, 3))

    node.spawn(tick())
    world.run_for(2.5)
    node.pause(5)
    world.run_for(6.6)
    assert [1.0, 2.0, 7.5, 8.5] == ticks


@pytest.mark.parametrize("step_s", [0.0, 0.01])
def test_waiting_callbacks_run_first_after_an_early_resume(world, node, step_s):
    loop = node.loop
    assert loop is not None
    ran: list[float] = []
    for number in range(1, 10):
        loop.call_later(number, ran.append, number)
    node.slow_down(step_s)
    world.run_for(1.5)
    node.pause(7)
    world.run_for(3)
    world.resume(loop)
    loop.call_soon(ran.append, 4.5)
    world.run_for(1)
    assert [1, 2, 3, 4, 4.5, 5] == ran
    world.run_for(5)
    assert [1, 2, 3, 4, 4.5, 5, 6, 7, 8, 9] == ran


def test_timer_at_the_end_of_a_pause_runs_after_waiting_callbacks(world, node):
    loop = node.loop
    assert loop is not None
    ran: list[float] = []
    for number in (3, 2, 1):
        loop.call_later(number, ran.append, number)
    node.pause(3)
    world.run_for(5)
    assert [1, 2, 3] == ran


def test_cancelled_handle_does_not_reorder_callbacks_on_a_slow_node(world, node):
    loop = node.loop
    assert loop is not None
    ran: list[float] = []
    node.slow_down(0.1)
    handles = [loop.call_soon(ran.append, number) for number in range(6)]
    for number in range(6, 16):
        loop.call_later(0.05 * (number - 5), ran.append, number)
    handles[2].cancel()
    world.run_for(3)
    assert [0, 1, *range(3, 16)] == ran


def test_a_slow_node_takes_time_for_every_step(world, node):
    async def work():
        for _ in range(100):
            await asyncio.sleep(0)
        return world.now

    node.slow_down(0.01)
    assert world.run_until_done(node.spawn(work()), 10) == pytest.approx(1.0, rel=0.05)


def test_a_dead_process_runs_no_finally_block_until_the_world_ends():
    ended: list[str] = []

    async def hold():
        try:
            await asyncio.sleep(3600)
        finally:
            ended.append("finally")

    with World(1) as world:
        node = SimNode(world, "node")
        node.boot(hold)
        world.run_for(1)
        node.kill()
        world.run_for(10_000)
        gc.collect()
        assert [] == ended
    assert ["finally"] == ended


def test_task_of_a_dead_process_never_runs_and_causes_no_warning(world, node):
    loop = node.loop
    assert loop is not None
    node.kill()
    task = loop.create_task(asyncio.sleep(1))
    world.run_for(10)
    assert not task.done()
    del task
    gc.collect()


def test_an_unhandled_exception_in_a_callback_is_a_failure(world, node):
    async def spoil():
        asyncio.get_running_loop().call_later(1, lambda: 1 // 0)

    node.spawn(spoil())
    world.run_for(10)
    (failure,) = world.failures
    assert ("unhandled exception", "node") == (failure.name, failure.node)
    assert "ZeroDivisionError" in failure.line()
    assert world.now == pytest.approx(1)


def test_an_exception_that_is_not_retrieved_is_a_failure(world, node):
    async def spoil():
        asyncio.get_running_loop().create_task(fail())

    async def fail():
        raise ValueError("lost")

    node.spawn(spoil())
    world.run_for(10)
    assert "ValueError: lost" in world.failures[0].detail


def test_a_failing_main_is_a_failure_and_a_failing_client_is_not(world):
    async def fail():
        raise ValueError("mine")

    with pytest.raises(ValueError, match="mine"):
        world.run_until_done(SimNode(world, "client").run(fail), 1)
    assert [] == world.failures
    SimNode(world, "daemon").boot(fail)
    world.run_for(1)
    assert ["main failed"] == [failure.name for failure in world.failures]


def test_stuck_future_raises_deadlock_and_late_future_raises_timeout(world):
    with pytest.raises(Deadlock):
        world.run_until_done(SimNode(world, "a").run(asyncio.Event().wait), 10)
    with pytest.raises(TimeoutError):
        world.run_until_done(SimNode(world, "b").run(lambda: asyncio.sleep(100)), 10)


def test_spinning_at_one_instant_is_a_livelock(world, node):
    world.steps_per_instant_max = 10_000

    async def spin():
        for _ in range(1_000_000):
            await asyncio.sleep(0)

    node.spawn(spin())
    world.run_for(1)
    assert "livelock" == world.failures[0].name


def test_many_cancelled_timers_do_not_stay_in_the_heap(world, run):
    async def give_deadlines():
        for _ in range(20_000):
            async with asyncio.timeout(3600):
                await asyncio.sleep(0)

    run(give_deadlines())
    assert len(world._heap) < 3_000


@pytest.mark.parametrize(
    "escape",
    [
        lambda: time.sleep(1),
        lambda: threading.Thread(target=print).start(),
        lambda: subprocess.run(["true"], check=False),
        lambda: Path(os.devnull).write_text("x"),
        lambda: open(os.devnull, "ab"),  # noqa: SIM115 - as users do
        lambda: socket.create_connection(("127.0.0.1", 9)),
        lambda: asyncio.get_running_loop().add_reader(0, print),
        lambda: asyncio.get_running_loop().run_forever(),
        lambda: asyncio.get_running_loop().stop(),
    ],
)
def test_unsimulated_operations_are_refused_and_recorded(world, node, escape):
    async def swallow():
        with pytest.raises(EscapedSimulation):
            escape()

    node.spawn(swallow())
    world.run_for(1)
    assert "escaped" == world.failures[0].name


def test_a_thread_that_is_older_than_the_run_stays_in_the_real_world(world, run):
    def talk():
        time.sleep(0)
        one, other = socket.socketpair()
        with one, other:
            one.sendall(b"real")
            return other.recv(4)

    async def meanwhile():
        return pool.submit(talk).result()

    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        assert b"real" == run(meanwhile())
    assert [] == world.failures


def test_a_subprocess_is_refused(world, node):
    async def start():
        with pytest.raises(EscapedSimulation):
            await asyncio.create_subprocess_exec(sys.executable, stdin=subprocess.DEVNULL)

    node.spawn(start())
    world.run_for(1)
    assert "escaped" == world.failures[0].name


async def randomness():
    return [
        os.urandom(8),
        secrets.token_hex(4),
        uuid.uuid4().hex,
        random.random(),
        random.Random().random(),
        random.SystemRandom().random(),
    ]


def test_library_randomness_is_seeded_and_then_restored():
    def draw(seed):
        with World(seed) as world:
            return world.run_until_done(SimNode(world, "node").run(randomness), 1)

    outer = random.Random("outer")
    first = outer.random()
    outer.seed("outer")
    state = random.getstate()
    assert draw(1) == draw(1) != draw(2)
    assert state == random.getstate()
    assert first == outer.random()
    assert len({os.urandom(8) for _ in range(3)}) == 3


def test_each_boot_has_new_random_streams(world, node):
    before = world.run_until_done(node.spawn(randomness()), 1)
    node.kill()
    after = world.run_until_done(node.run(randomness), 1)
    assert before[0] != after[0]


def test_real_clocks_are_back_after_a_run(world, run):
    real = time.monotonic
    run(asyncio.sleep(1))
    assert real is time.monotonic
    assert gc.isenabled() is False
    world.close()
    assert gc.isenabled()


def test_closing_ends_generators_tasks_and_stubborn_tasks_quietly():
    ended: list[str] = []

    async def numbers():
        try:
            yield 1
        finally:
            await asyncio.sleep(1)
            ended.append("generator")

    async def stubborn():
        for _ in range(100):
            try:
                await asyncio.sleep(1000)
            except asyncio.CancelledError:
                ended.append("cancelled")

    async def read():
        async for _ in numbers():
            await asyncio.sleep(1000)

    with World(1) as world:
        node = SimNode(world, "node")
        node.boot(read)
        node.spawn(stubborn())
        world.run_for(1)
    assert ended.count("generator") == 1
    assert "cancelled" in ended
    assert [] == world.failures


@pytest.mark.parametrize("depth", [5, 60])
def test_process_that_hangs_during_shutdown_is_still_ended(depth):
    ended: list[int] = []

    async def hold(depth):
        try:
            if depth:
                await hold(depth - 1)
            await asyncio.Event().wait()
        finally:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            ended.append(depth)

    with World(1) as world:
        node = SimNode(world, "node")
        node.boot(lambda: hold(depth))
        world.run_for(1)
        node.kill()
        world.run_for(1)
        assert [] == ended
    gc.collect()
    assert [0, 1, 2, 3, 4, 5] == ended[:6]
