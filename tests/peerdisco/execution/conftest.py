"""Nodes without a network: a real disk each, workers in this process, and the real storage."""

from __future__ import annotations

import asyncio
import io
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, redirect_stdout, suppress

import pytest

from peerdisco import jobpack
from peerdisco.dataflow import read_records
from peerdisco.execution import ExecutionConfig, JobServices, Runner
from peerdisco.host.storage.disk import HostDisk
from peerdisco.machine import NoEnvironments, SameInstallation
from peerdisco.messages import Assignment, Finished, Grouping, JobSpec, StageSpec
from peerdisco.spec.moves import MoversConfig
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import waits_for_node
from peerdisco.worker.service import Service
from peerdisco_common.urls import blob_id
from peerdisco_sim.world.movers import READ, MoverFaults, SimMovers
from tests.dht_storage.conftest import CONFIG, Cluster

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


class Ddfs:
    """The real storage. A node that runs no tasks has all replicas; the others have caches."""

    def __init__(self):
        self._cluster = Cluster(1, CONFIG)

    @asynccontextmanager
    async def running(self):
        self._cluster.start("n0")
        self._cluster.add(0)
        await self._cluster[0].storage.wait_started()
        self.blobs = self._cluster[0].storage.blobs
        try:
            yield self
        finally:
            for node in list(self._cluster.network.up.values()):
                await self._cluster.crash(node.name)

    async def join(self, name, disk):
        """Start the storage of a node on its disk; returns its `Blobs`."""
        storage = self._cluster.start(name, disk).storage
        storage.adopt(self._cluster.layout)
        await storage.wait_started()
        return storage.blobs

    async def add(self, data):
        """Store a blob on the node with the replicas; returns its id."""
        return (await self.blobs.put_bytes(data)).id

    async def read(self, url):
        return await self.blobs.read(blob_id(url), limit_bytes=1 << 30)

    async def disown(self, *owners):
        await self.blobs.disown(owners)

    async def go_down(self):
        """Crash the node with the replicas."""
        await self._cluster.crash("n0")

    @property
    def fetches(self):
        """How often a node has fetched a blob from another one."""
        return self._cluster.network.calls.get("dht/blob/get", 0)


class Network:
    """Peer streams that can be cut after some bytes, or be refused."""

    def __init__(self):
        self.handlers: dict[tuple[str, str], Callable[[str, bytes], AsyncIterator[bytes]]] = {}
        self.called: dict[tuple[str, str], Callable[[str, bytes], Awaitable[bytes]]] = {}
        self.calls = 0
        self.cuts: list[int] = []
        self.refused: set[str] = set()
        self.fetches = 0

    def of(self, me):
        return Peer(self, me)


class Peer:
    """One node's `Rpc`."""

    def __init__(self, network, me):
        self._network = network
        self.me = me

    @asynccontextmanager
    async def fetch(self, peer, method, body, *, timeout):
        self._network.fetches += method != READ
        if peer in self._network.refused or (peer, method) not in self._network.handlers:
            raise ConnectionRefusedError(f"{peer} refused")
        pieces = self._network.handlers[peer, method](self.me, body)
        yield self._cut(pieces, self._network.cuts.pop(0) if self._network.cuts else None)

    async def _cut(self, pieces, after):
        """In other pieces than they were sent: the network keeps no borders."""
        sent = 0
        async for piece in pieces:
            step = max(7, len(piece) // 20)
            for start in range(0, len(piece), step):
                if after is not None and sent >= after:
                    raise ConnectionResetError("cut")
                part = piece[start : start + step]
                sent += len(part)
                yield part

    async def call(self, peer, method, body, *, timeout):
        self._network.calls += 1
        if peer in self._network.refused or (peer, method) not in self._network.called:
            raise ConnectionRefusedError(f"{peer} refused")
        async with asyncio.timeout(timeout):
            return await self._network.called[peer, method](self.me, body)

    def serve(self, method, handler):
        self._network.called[self.me, method] = handler

    def serve_fetch(self, method, handler):
        self._network.handlers[self.me, method] = handler


class LocalProcess:
    """A worker in this process; a test may make it die amid its next task."""

    def __init__(self, service, pid):
        self._service = service
        self._frames: Iterator[bytes] = iter(())
        self._ended = asyncio.Event()
        self.status = 0
        self.pid = pid
        self.dies = False
        self.stalls = False
        self.starves = False
        self.busy = False
        self.began = False
        self._is_asking, self._respond = False, None

    async def send(self, frame, output):
        if self._ended.is_set():
            raise ConnectionError("ended")
        self._output = output
        if self._is_asking:
            self._respond = frame
            return
        self.busy, self.began = True, False
        self._frames = self._service.handle(frame)

    async def receive(self):
        await asyncio.sleep(0)
        if self.stalls:
            await self._ended.wait()
        if self.dies and self.began:
            self._output.write(b"last words\n")
            self.kill()
        self.began = True
        if self._ended.is_set():
            return None
        with redirect_stdout(io.StringIO()) as printed:
            frame = self._frames.send(self._respond) if self._respond else next(self._frames)
        self._respond, self._is_asking = None, waits_for_node(frame)
        self._output.write(printed.getvalue().encode())
        return frame

    def kill(self):
        if not self._ended.is_set():
            self.status = -9
            self._ended.set()

    @property
    def alive(self):
        return not self._ended.is_set()

    async def wait(self):
        await self._ended.wait()
        return self.status

    def ran_out_of_memory(self):
        return self.starves


class LocalProcesses:
    """Starts workers in this process."""

    def __init__(self, root):
        self._root = root
        self.started: list[LocalProcess] = []
        self.broken = False
        self.stillborn = False
        self.prepared = False

    async def prepare(self):
        self.prepared = True

    def forget(self, pack):
        pass

    async def close(self):
        pass

    async def start_worker(self, pack, path, variables=()):
        if self.broken:
            raise OSError("no more processes")
        process = LocalProcess(Service(LocalFiles(self._root)), 1000 + len(self.started))
        self.started.append(process)
        if self.stillborn:
            process.kill()
        return process

    @property
    def alive(self):
        return sum(process.alive for process in self.started)


class Node:
    """A runner, with the machine and the services that it uses; tests may replace those."""

    environments, installation, installer, build = NoEnvironments(), SameInstallation(), "", ""
    wall_time = float

    def __init__(self, name, root, world):
        root.mkdir()
        self.root = root
        self.id = name
        self.disk = HostDisk(root)
        self.processes = LocalProcesses(root)
        self.rpc = world.network.of(name)
        self.rpc.movers = SimMovers(self.disk, world.mover_faults, self.rpc, world.movers)

    def new_runner(self, config):
        services = JobServices(
            lend=lambda *_: None,
            side_result=lambda *args: self.side_result(*args),
            more_inputs=lambda *args: self.more_inputs(*args),
            logged_pack=self.nothing,
            find_bundle=lambda *args: self.find_bundle(*args),
            add_entries=lambda *args: self.add_entries(*args),
        )
        return Runner(self.id, f"host-{self.id}", self, self.blobs, self.rpc, services, config)

    async def nothing(self, *_):
        return None

    side_result = find_bundle = nothing
    memory_levels = tuple

    def files(self):
        """The files below its data directory, which may be changing, but those of the storage."""
        paths = sorted(
            os.path.relpath(os.path.join(folder, name), self.root)
            for folder, _, names in os.walk(self.root)
            for name in names
        )
        return [path for path in paths if not path.startswith("dht/")]


class World:
    """Nodes, blobs, and a job to run on them."""

    def __init__(self, root, stack, ddfs):
        self._root = root
        self._stack = stack
        self._attempts = 0
        self._disks = []
        self.ddfs = ddfs
        self.network = Network()
        self.movers, self.mover_faults = MoversConfig(), MoverFaults(random.Random(1).random)

    async def start(self, name, **settings):
        settings = {"fetch_pause_s": 0.001, "fetch_timeout_s": 5.0} | settings
        node = Node(name, self._root / name, self)
        self._disks.append(node.disk)
        node.blobs = await self.ddfs.join(name, node.disk)
        node.runner = node.new_runner(ExecutionConfig(**settings))
        await self._stack.enter_async_context(serving(node.runner.serve()))
        return node

    def close(self):
        for disk in self._disks:
            disk.close()

    def pack_bytes(self, functions):
        return jobpack.build(JobSpec("job@1", "ada@home", STAGES, (), 1, jobpack.PYTHON), functions)

    async def pack(self, functions):
        return await self.ddfs.add(self.pack_bytes(functions))

    def assignment(
        self,
        pack,
        stage,
        inputs,
        *,
        partitions=1,
        label=0,
        final=False,
    ):
        self._attempts += 1
        return Assignment(
            "job@1",
            pack,
            int(stage == "reduce"),
            stage,
            self._attempts,
            self._attempts,
            label,
            tuple(inputs),
            partitions,
            final,
        )

    async def results(self, outcome):
        """The records in the final blobs of an outcome."""
        assert isinstance(outcome, Finished), outcome
        blobs = [await self.ddfs.read(output.url) for output in outcome.outputs]
        return [record for blob in blobs for record in read_records(io.BytesIO(blob))]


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
async def world(tmp_path):
    async with AsyncExitStack() as stack:
        world = World(tmp_path, stack, Ddfs())
        stack.callback(world.close)
        await stack.enter_async_context(world.ddfs.running())
        yield world


@pytest.fixture(params=["streamed", "moved", "movers die"])
def any_way(request, world):
    """Lets outputs of any size take each of the ways that large ones can take."""
    world.movers = MoversConfig(bytes_min=1 << 40 if request.param == "streamed" else 1)
    world.mover_faults.crash = 0.2 if request.param == "movers die" else 0.0
    return request.param


@pytest.fixture
def until():
    """Wait for what sends no event: files that disappear, processes that start."""

    async def wait(condition):
        async with asyncio.timeout(20):
            while not condition():  # noqa: ASYNC110 - see above
                await asyncio.sleep(0.001)

    return wait
