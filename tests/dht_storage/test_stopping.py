"""Pending operations fail when the storage stops."""

import asyncio
import random
from types import SimpleNamespace

import pytest

from peerdisco_dht import Layout, Unavailable
from peerdisco_dht.context import Background
from peerdisco_dht.registers.messages import Operation
from peerdisco_dht.registers.plain import PlainKind
from peerdisco_dht.registers.proposer import Proposer
from tests.dht_storage.conftest import FixedMembers, in_cluster

pytestmark = pytest.mark.ci


class _Keeper:
    """One node that holds everything."""

    epoch = 1
    layout = Layout(1)

    def quorum_sets(self, partition):
        del partition
        return (("a",),)


class _Rows:
    """Knows no register."""

    def is_blank(self, name):
        del name
        return True


class _Silent:
    """Acceptors that never answer."""

    async def ask_unanimous(self, *_):
        await asyncio.Event().wait()
        raise AssertionError


async def test_operations_that_are_under_way_end_when_the_storage_stops():
    """Regression: a request handler waited forever, which blocked the node's shutdown."""
    background = Background()
    proposer = _proposer(background)
    async with asyncio.TaskGroup() as group:
        service = group.create_task(background.run())
        await background.started.wait()
        first = group.create_task(_outcome(proposer))
        await asyncio.sleep(0)
        second = group.create_task(_outcome(proposer))
        await asyncio.sleep(0)
        service.cancel()
    assert [first.result(), second.result()] == ["the storage is stopping"] * 2


async def test_an_operation_ends_although_its_batch_never_began():
    """A task that is cancelled before its first step runs no clean-up of its own."""
    background = Background()
    proposer = _proposer(background)
    async with asyncio.TaskGroup() as group:
        service = group.create_task(background.run())
        await background.started.wait()
        outcome = group.create_task(_outcome(proposer))
        service.cancel()
    assert outcome.result() == "the storage is stopping"


@pytest.mark.parametrize("size", [10, 100_000])
@in_cluster(3)
async def test_a_put_ends_when_the_storage_stops(cluster, size):
    cluster.network.slow = dict.fromkeys(cluster.ids, 0.3)
    put = asyncio.ensure_future(cluster[0].storage.blobs.put_bytes(bytes(size)))
    await asyncio.sleep(0.1)
    await cluster.crash("n0")
    async with asyncio.timeout(10.0):
        with pytest.raises(Unavailable, match="stopping"):
            await put


@pytest.mark.parametrize("pieces", [0, 1, 9])
@in_cluster(4)
async def test_a_read_ends_when_the_storage_stops(cluster, pieces):
    data = bytes(20 << 20)
    blob = (await cluster[0].storage.blobs.put_bytes(data)).id
    replica_set = cluster[0].storage.blobs.replica_set(blob)
    reader = next(node for node in cluster.nodes.values() if node.id not in replica_set)
    await reader.storage._blob_store.drop(blob)
    cluster.network.slow = dict.fromkeys(cluster.ids, 0.3)

    async def read():
        async with reader.storage.blobs.get(blob) as stream:
            for _ in range(pieces):
                await anext(stream)
            reached.set()
            async for _ in stream:
                await asyncio.sleep(0.01)

    reached = asyncio.Event()
    reading = asyncio.ensure_future(read())
    await (reached.wait() if pieces else asyncio.sleep(0.1))
    await cluster.crash(reader.name)
    async with asyncio.timeout(30.0):
        with pytest.raises(Unavailable):
            await reading


def _proposer(background):
    context = SimpleNamespace(
        me="a",
        layouts=_Keeper(),
        members=FixedMembers("a"),
        background=background,
        make_unique_name=lambda: "session",
        rng=random.Random(1),
    )
    return Proposer(
        context,
        _Silent(),
        _Rows(),
        lambda name: PlainKind(),
        lambda name, content: None,
    )


async def _outcome(proposer):
    with pytest.raises(Unavailable) as caught:
        await proposer.submit("r/name", [Operation(b"", "s", 1)])
    assert caught.value.unknown
    return str(caught.value)
