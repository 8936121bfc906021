"""Runners without a coordinator, on the simulator's machines and in its virtual time.

The test hands out the assignments. Storage and peer transport are the product's. All nodes share
the test's event loop, so it can await any of their parts.
"""

import asyncio
import io
import math
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
from aiohttp import web

from peerdisco import jobpack
from peerdisco.dataflow import read_records
from peerdisco.messages import JobSpec
from peerdisco.node.peers import Peers
from peerdisco.node.runner import ExecutionConfig, JobServices, Runner
from peerdisco.node.status.usable import UsableMembers
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Assignment, Finished
from peerdisco.spec.shuffle.moves import MoversConfig
from peerdisco.worker.service import Service
from peerdisco_common.codec import encode
from peerdisco_common.urls import blob_id
from peerdisco_dht import AddNodes, LayoutMachine, Storage, StorageContext, StorageNode
from peerdisco_sim.world.machine import sim_machine
from peerdisco_sim.world.node import SimNode
from tests.peerdisco.node.coordination.world import STORAGE_NODE, ClientLoop, Trusting
from tests.simulated import bury, frozen_heap  # noqa: F401 - a fixture

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


def pytest_asyncio_loop_factories(item):
    is_real = item.path.name == "test_real_workers.py"
    return {"real": asyncio.new_event_loop} if is_real else {"simulated": ClientLoop}


def pytest_runtest_logfinish():
    bury()


def new_machine(name="one"):
    return sim_machine(SimNode(asyncio.get_running_loop().world, name), Service)


class WatchedPeers(Peers):
    """Counts what a node asks of others, and breaks its streams as `Runners.cuts` says."""

    def __init__(self, world, name, machine):
        self.world = world
        super().__init__(
            name,
            Trusting(name),
            world.addresses.get,
            lambda *_: None,
            lambda _: None,
            movers=lambda peers: machine.movers(peers, world.movers),
        )

    def call(self, peer, method, body, *, timeout):
        self.world.asked[method] += 1
        return super().call(peer, method, body, timeout=timeout)

    @asynccontextmanager
    async def fetch(self, peer, method, body, *, timeout):
        self.world.asked[method] += 1
        cut = self.world.cuts.pop(0) if self.world.cuts else math.inf
        async with super().fetch(peer, method, body, timeout=timeout) as pieces:
            yield chopped(pieces, cut)


async def chopped(pieces, left):
    """In other pieces than they were sent, since no reader may rely on their borders."""
    async for piece in pieces:
        step = max(7, len(piece) // 20)
        for start in range(0, len(piece), step):
            if left <= 0:
                raise ConnectionResetError("cut")
            yield (part := piece[start : start + step])
            left -= len(part)


class Runners:
    """Nodes, and the job to run on them. Only `ddfs` has replicas; the others have caches.

    Attributes:
        asked: How often each method of a peer was called.
        cuts: After how many bytes the next streams break.
    """

    def __init__(self, stack):
        self.stack, self.addresses, self.movers = stack, {}, MoversConfig()
        self.asked, self.cuts, self.mover_crashes, self.attempts = Counter(), [], 0.0, 0
        self.layouts = LayoutMachine(lambda _: None)
        self.layouts.apply(0, encode(AddNodes((StorageNode(STORAGE_NODE),))))

    async def start(self, name, machine=None, port=None, **settings):
        """Start a node. A test may replace the services that its runner asks of coordination."""
        machine = machine or new_machine(name)
        self.addresses[name] = "127.0.0.1", 7000 + len(self.addresses) if port is None else port
        rpc = WatchedPeers(self, name, machine)
        stores = machine.open_store("log"), machine.open_store("index")
        for store in stores:
            self.stack.push_async_callback(store.close)
        if self.mover_crashes:
            rpc.movers.faults.crash = self.mover_crashes
        members = UsableMembers()
        members.alive = lambda: sorted(self.addresses)
        context = StorageContext(
            name, *stores, machine.disk, rpc, members, machine.rng("dht"), machine.entropy
        )
        storage = Storage(context, datagrams=None, owner_of=lambda *_: None)
        storage.adopt(self.layouts.layout)
        node = SimpleNamespace(id=name, rpc=rpc, blobs=storage.blobs, stack=AsyncExitStack())
        node.disk, node.processes = machine.disk, machine.processes
        node.side_result = node.find_bundle = nothing
        services = JobServices(
            calls=None,
            lend=lambda *_: None,
            side_result=lambda *args: node.side_result(*args),
            more_inputs=lambda *args: node.more_inputs(*args),
            logged_pack=nothing,
            find_bundle=lambda *args: node.find_bundle(*args),
            add_entries=lambda *args: node.add_entries(*args),
        )
        config = ExecutionConfig(**settings)
        node.runner = Runner(name, f"host-{name}", machine, node.blobs, rpc, services, config)
        await self.stack.enter_async_context(node.stack)
        listening = rpc.listening(*self.addresses[name], web.RouteTableDef())
        await node.stack.enter_async_context(listening)
        for service in (node.runner.serve, storage.run):
            await node.stack.enter_async_context(serving(service()))
        await storage.wait_started()
        return node

    async def stop(self, node):
        await node.stack.aclose()

    async def add(self, data):
        return (await self.ddfs.blobs.put_bytes(data)).id

    async def read(self, url):
        return await self.ddfs.blobs.read(blob_id(url), limit_bytes=1 << 30)

    async def pack(self, functions):
        return await self.add(pack_of(functions))

    def assignment(self, pack, stage, inputs, *, partitions=1, label=0, final=False):
        number = self.attempts = self.attempts + 1
        place = int(stage == "reduce"), stage, number, number, label
        return Assignment("job@1", pack, *place, tuple(inputs), partitions, final)

    async def results(self, outcome):
        """The records in the final blobs of an outcome."""
        assert isinstance(outcome, Finished), outcome
        blobs = [await self.read(output.url) for output in outcome.outputs]
        return [record for blob in blobs for record in read_records(io.BytesIO(blob))]


async def nothing(*_):
    return None


def pack_of(functions):
    return jobpack.build(JobSpec("job@1", "ada@home", STAGES, (), 1, jobpack.PYTHON), functions)


def files_of(node):
    """The paths on a node's disk, but those of the storage."""
    paths = (path.lstrip("/") for path in node.disk.files.paths(""))
    return [path for path in paths if not path.startswith("dht/")]


def bytes_of(node, path):
    """The content of a file. Changing it damages the file, under each of its names."""
    return node.disk.files.open(path).data


def alive(node):
    """Of each process that a node has started, whether it still runs."""
    return [pid in node.processes.running for pid in node.processes.started]


async def until(condition):
    """Wait for what sends no event: files that disappear, processes that start."""
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - see above
            await asyncio.sleep(0.01)


@asynccontextmanager
async def serving(service):
    """Run a service while the block runs."""
    task = asyncio.ensure_future(service)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


@pytest.fixture
async def machine():
    return new_machine()


@pytest.fixture
async def world():
    async with AsyncExitStack() as stack:
        world = Runners(stack)
        world.ddfs = await world.start(STORAGE_NODE)
        yield world


@pytest.fixture(params=["streamed", "moved", "movers die"])
def any_way(request, world):
    """Lets outputs of any size take each of the ways that large ones can take."""
    world.movers = MoversConfig(bytes_min=1 << 40 if request.param == "streamed" else 1)
    world.mover_crashes = 0.2 if request.param == "movers die" else 0.0
    return request.param
