"""A task stops waiting for shuffle outputs as soon as their node is declared dead."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.shuffle.client import ShuffleClient
from peerdisco.node.runner.shuffle.messages import OutputSelection

pytestmark = pytest.mark.ci


class SilentPeers:
    movers = SimpleNamespace(bytes_min=0)

    def __init__(self):
        self.asked = asyncio.Queue()

    @asynccontextmanager
    async def fetch(self, node, method, body, *, timeout):
        self.asked.put_nowait(node)
        yield await asyncio.Event().wait()


async def test_only_the_readers_of_a_dead_node_give_up():
    peers = SilentPeers()
    client = ShuffleClient("me", peers, None, ExecutionConfig())
    downloads = SimpleNamespace(window_bytes=1024, turns=None)
    dead, slow = (
        asyncio.create_task(client.open(node, OutputSelection(), downloads))
        for node in ("dead", "slow")
    )
    assert {"dead", "slow"} == {await peers.asked.get(), await peers.asked.get()}
    client.on_node_dead("dead")
    with pytest.raises(TimeoutError, match="declared dead") as raised:
        await asyncio.wait_for(dead, 60)
    # Neither a retry nor the diagnosis asks the dead node again.
    assert raised.value is await client.diagnose("dead", OutputSelection(), raised.value)
    assert peers.asked.empty()
    client.on_node_dead("dead")
    assert not slow.done()
    slow.cancel()
    await asyncio.wait([slow])
