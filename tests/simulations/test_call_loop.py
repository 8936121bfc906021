"""The product's dispatcher on a simulated worker's loop, with a scripted coordinator."""

import asyncio

import pytest

from peerdisco.spec.calls.call_limits import CallGrant, CallLimits, CallResponse, Claim
from peerdisco.worker.calls.call import Call, Callee
from peerdisco.worker.calls.core import DispatcherCore
from peerdisco.worker.calls.dispatcher import Dispatcher
from peerdisco.worker.calls.retries import RetryPolicy
from peerdisco.worker.messages import decode_response, encode
from peerdisco_sim.world.call_loop import CallLoop
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.world import World

pytestmark = pytest.mark.ci


def dispatching(world, respond, function):
    """A loop on which a task has one item, and may get more."""

    async def ask(frame):
        return encode(CallResponse(await respond(decode_response(frame))))

    loop = CallLoop(SimNode(world, "n1"), ask, lambda _: None)
    dispatcher = Dispatcher(
        Callee(function, loop, remembers=True),
        DispatcherCore(CallLimits(remember="a"), RetryPolicy()),
    )
    dispatcher.offer(Call(tuple, key=b"key"))
    loop.create_task(dispatcher.run())
    return loop


async def granting(request):
    return CallGrant(1, request.waiting, claims=bytes([Claim.CALL] * len(request.keys)))


def test_a_result_that_has_waited_for_a_slow_response_goes_with_the_next_request():
    later = []

    async def respond(request):
        if request.in_flight:
            await asyncio.sleep(2.5)
            return CallGrant(1, store_in_s=0.9)
        later.extend([len(request.results)] * request.tally.returned)
        return await granting(request)

    async def function():
        await asyncio.sleep(0.1)

    with World(1) as world:
        dispatching(world, respond, function)
        world.run_for(3.0)
        assert not world.failures
        assert [1] == later[:1]


def test_stopped_call_loop_runs_no_more_callbacks():
    steps = []

    async def function():
        try:
            steps.append("began")
            await asyncio.sleep(2.0)
        finally:
            steps.append("ended")

    with World(1) as world:
        world.after(1.0, dispatching(world, granting, function).bury)
        world.run_for(5.0)
        assert ["began"] == steps
