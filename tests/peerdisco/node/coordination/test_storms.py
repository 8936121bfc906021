"""Whole jobs while nodes crash and restart, leaders change and answers get lost."""

import asyncio
import random
from contextlib import suppress
from dataclasses import replace

import pytest

from peerdisco.node.coordination import JobUnreachable
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco_election import RaftError

STAGES = (
    StageSpec("map", Grouping.SPLIT),
    StageSpec("shuffle", Grouping.GROUP_NODE_LABEL),
    StageSpec("reduce", Grouping.GROUP_LABEL),
)
WORDS = [f"w{number} common" for number in range(24)]
TROUBLES = 100
"""Then the storm is over, so that a job that it keeps from progressing ends all the same."""


@pytest.mark.parametrize(
    "seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 7))]
)
async def test_a_job_gives_exact_results_under_random_faults(world, pack, seed):
    """And what tasks print is told once, in order."""
    rng = random.Random(seed)
    world.config, world.is_chatty = replace(world.config, listen_s=0.005, gather_s=0.002), True
    names = [f"n{number}" for number in range(6)]
    await world.start(*names)
    for answers in (False, True):
        world.lose("job/", share=0.05, answers=answers)
    world.effort = lambda: rng.uniform(0.0, 0.05)
    job = pack(inputs=[f"raw://{text}" for text in WORDS], stages=STAGES)
    await _submit(world, job)
    storm = world.spawn(_storm(world, rng))
    status = await _ended(world)
    assert storm.cancel() or storm.exception() is None
    expected = {f"w{number}": 1 for number in range(24)} | {"common": 24}
    assert await world.counts(status) == expected
    told = [event.message for event in status.events if event.message.startswith("MSG")]
    lines = [tuple(map(int, message.rpartition(" ")[2].split("."))) for message in told]
    assert len(lines) > len(WORDS)
    assert len(lines) == len(set(lines))
    assert sorted(lines, key=lambda line: line[0]) == sorted(lines)


async def _submit(world, job):
    """Submit as a client would: again at another node, until somebody acknowledges."""
    for name in world.nodes:
        try:
            await world.nodes[name].jobs.submit(job)
        except JobUnreachable:
            continue
        return


async def _ended(world):
    """Wait for the end, as a client would, at whichever node is alive."""
    async with asyncio.timeout(60):
        while True:
            reader = next(name for name in world.nodes if world.is_alive(name))
            asking = world.spawn(world.nodes[reader].jobs.wait("job@1", since=-1, timeout_s=0.0))
            crash = world.spawn(world.nodes[reader].crashed.wait())
            await asyncio.wait([asking, crash], return_when=asyncio.FIRST_COMPLETED)
            crash.cancel()
            if asking.done() and asking.exception() is None:
                status = asking.result()
                if status.status != "active":
                    return status
            asking.cancel()
            await asyncio.sleep(0.005)


async def _storm(world, rng):
    """One trouble after another; never two voters away at a time."""
    for _ in range(TROUBLES):
        await asyncio.sleep(rng.uniform(0.0, 0.03))
        match rng.choice(["crash", "blink", "depose"]):
            case "crash":
                victim = rng.choice(list(world.nodes))
                await world.crash(victim)
                await asyncio.sleep(rng.uniform(0.0, 0.05))
                await world.start(victim)
            case "blink":
                victim = rng.choice(list(world.nodes))
                await world.crash(victim, notice=False)
                await world.start(victim)
            case _:
                others = [name for name in world.voters() if name != world.leader()]
                if others:
                    with suppress(RaftError):
                        await world.transfer(rng.choice(others))
