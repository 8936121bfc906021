"""A cluster of storages in one process: virtual time, and a network, disks and stores that fail.

Nothing here waits in real time, and all randomness comes from one seed. A crashed node loses what
it had not synced; a partitioned one is unreachable until the caller's timeout.
"""

import asyncio
import base64
import errno
import functools
import hashlib
import inspect
import random
from bisect import bisect_left
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest

from peerdisco.node.status.usable import UsableMembers
from peerdisco.spec.shuffle.moves import MoversConfig
from peerdisco_common.codec import encode
from peerdisco_dht import (
    AddNodes,
    FinishHandover,
    LayoutMachine,
    Storage,
    StorageConfig,
    StorageContext,
    StorageNode,
)
from peerdisco_dht.blobs.service import PULL
from peerdisco_sim.world.movers import READ, MoverFaults, SimMovers
from tests.virtual_time import VirtualLoop

Handler = Callable[..., Any]
DATAGRAM_S = 0.00025
CONFIG = StorageConfig(
    call_timeout_s=0.5,
    transfer_timeout_s=1.0,
    operation_timeout_s=4.0,
    retry_s=0.2,
    repair_interval_s=60.0,
)


def node_id(name):
    return base64.b32encode(hashlib.sha256(name.encode()).digest()[:20]).decode().lower()


class MemoryStore:
    """A store with group commit; `crash` keeps what was committed."""

    def __init__(self, rows, rng):
        self.rows = rows
        self.rng = rng
        self.crashed = False
        self.refuses = False
        """Too much waits already."""
        self.commits = 0
        self._sorted: list[bytes] | None = None
        self._waiting: list[tuple[list[Any], asyncio.Future[None]]] = []
        self._flusher: asyncio.Task[None] | None = None

    def get(self, key):
        return self.rows.get(key)

    def scan(self, start, end, *, limit=1000, reverse=False):
        if self._sorted is None:
            self._sorted = sorted(self.rows)
        keys = self._sorted[bisect_left(self._sorted, start) : bisect_left(self._sorted, end)]
        keys = keys[::-1] if reverse else keys
        return [(key, self.rows[key]) for key in keys[:limit]]

    def fill(self, rows):
        """Have had these all along."""
        self.rows.update(rows)
        self._sorted = None

    async def shrink(self):
        pass

    async def commit(self, writes):
        if self.refuses:
            raise OSError("too many batches already wait")
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append((list(writes), future))
        if self._flusher is None or self._flusher.done():
            self._flusher = asyncio.get_running_loop().create_task(self._flush())
        await asyncio.shield(future)

    async def _flush(self):
        while self._waiting:
            batch, self._waiting = self._waiting, []
            await asyncio.sleep(self.rng.uniform(0.0005, 0.002))
            self.commits += 1
            for writes, future in batch:
                if self.crashed:
                    future.set_exception(OSError("crashed"))
                    future.exception()
                    continue
                for key, value in writes:
                    if value is None or key not in self.rows:
                        self._sorted = None
                    if value is None:
                        self.rows.pop(key, None)
                    else:
                        self.rows[key] = value
                if not future.done():
                    future.set_result(None)


@dataclass(frozen=True)
class MemorySpace:
    free_bytes: int
    total_bytes: int
    where: str = "/data"


class MemoryDisk:
    """Files; what was not synced is gone after a crash."""

    def __init__(self, synced):
        self.synced = synced
        self.files = {path: bytearray(data) for path, data in synced.items()}
        self.total_bytes = 1 << 40
        self.unreadable: dict[str, int] = {}
        """errno of every read of a file, until the file is replaced."""
        self.remove_error = 0
        """errno of every removal."""
        self.crashed = False

    def _check(self):
        if self.crashed:
            raise OSError("crashed")

    async def read(self, path, offset=0, size=None):
        self._check()
        await asyncio.sleep(0)
        if path in self.unreadable:
            raise OSError(self.unreadable[path], "cannot be read", path)
        if path not in self.files:
            raise FileNotFoundError(path)
        end = None if size is None else offset + size
        return bytes(self.files[path][offset:end])

    async def create(self, path, *, durable=False, cached=True):
        del durable, cached
        self._check()
        self.files[path] = bytearray()
        self.synced.pop(path, None)
        return _MemoryWriter(self, path)

    async def sync(self, path):
        await asyncio.sleep(0.002)
        self._check()
        self.synced[path] = bytes(self.files[path])

    async def rename(self, source, target):
        self._check()
        await asyncio.sleep(0.001)
        self._check()
        self.files[target] = self.files.pop(source)
        self.unreadable.pop(target, None)
        self.synced[target] = self.synced.pop(source, b"")

    async def remove(self, path):
        self._check()
        if self.remove_error:
            raise OSError(self.remove_error, "cannot be removed", path)
        self.files.pop(path, None)
        self.synced.pop(path, None)

    async def remove_tree(self, path):
        self._check()
        for name in [name for name in self.files if name.startswith(path + "/")]:
            await self.remove(name)

    async def list(self, directory):
        self._check()
        start = directory + "/"
        inside = [path.removeprefix(start) for path in self.files if path.startswith(start)]
        return sorted(dict.fromkeys(path.partition("/")[0] for path in inside))

    async def space(self):
        used = sum(map(len, self.files.values()))
        return MemorySpace(max(0, self.total_bytes - used), self.total_bytes)

    async def size(self, path):
        return len(self.files[path]) if path in self.files else None

    async def sizes(self, paths):
        return [await self.size(path) for path in paths]


class _MemoryWriter:
    def __init__(self, disk, path):
        self._disk = disk
        self._path = path

    async def write(self, chunks):
        self._disk._check()
        await asyncio.sleep(0)
        if (await self._disk.space()).free_bytes < sum(map(len, chunks)):
            raise OSError(errno.ENOSPC, "no space left")
        for chunk in chunks:
            self._disk.files[self._path] += chunk

    async def sync(self):
        await self._disk.sync(self._path)

    async def close(self):
        pass


class Network:
    """Which nodes reach each other, how fast, and what gets lost."""

    def __init__(self, rng):
        self.rng = rng
        self.loss = 0.0
        self.island: dict[str, int] = {}
        self.up: dict[str, Node] = {}
        self.slow: dict[str, float] = {}
        self.tamper: Callable[[str, str, bytes], bytes] = lambda _peer, _method, piece: piece
        self.calls: dict[str, int] = {}
        self.pushes: list[tuple[str, str]] = []
        """Senders and receivers of copies, pushed or pulled."""
        self.pushed_bytes = 0

    def reaches(self, a, b):
        return self.island.get(a, 0) == self.island.get(b, 0)

    async def travel(self, sender, receiver, timeout):
        """One way; returns the receiver as it is on arrival."""
        if not self.reaches(sender, receiver):
            await asyncio.sleep(timeout)
            raise TimeoutError(f"{receiver} is silent")
        await asyncio.sleep(self.rng.uniform(0.0002, 0.0006) + self.slow.get(receiver, 0.0))
        if receiver not in self.up:
            raise ConnectionRefusedError(receiver)
        if self.loss and self.rng.random() < self.loss:
            raise ConnectionResetError(receiver)
        return self.up[receiver]


class Bus:
    """Datagrams between the nodes of one loop."""

    def __init__(self):
        self.handlers: dict[tuple[str, int], tuple[str, Callable[..., None]]] = {}
        self.sent = 0

    def port(self, node, address):
        return Port(self, node, address)


class Port:
    def __init__(self, bus, node, address):
        self.bus, self.node, self.local_address = bus, node, address

    def send(self, address, channel, payload):
        self.bus.sent += 1
        loop = asyncio.get_running_loop()
        loop.call_later(DATAGRAM_S, self._deliver, address, channel, payload)
        return True

    def _deliver(self, address, channel, payload):
        assert channel == 1
        if address in self.bus.handlers:
            self.bus.handlers[address][1](self.node, self.local_address, payload)

    def subscribe(self, channel, handler):
        assert channel == 1
        self.bus.handlers[self.local_address] = (self.node, handler)


class MemoryRpc:
    """The Rpc of one incarnation of a node."""

    def __init__(self, me, network):
        self.me = me
        self.network = network
        self.handlers: dict[str, Handler] = {}
        self.serve = self.serve_fetch = self.serve_push = self._serve

    def _serve(self, method, handler):
        self.handlers[method] = handler

    async def _arrive(self, peer, method, timeout):
        self.network.calls[method] = self.network.calls.get(method, 0) + 1
        myself = self.network.up.get(self.me)
        if myself is None or myself.rpc is not self:
            raise ConnectionRefusedError("this incarnation has crashed")
        if peer == self.me:
            return myself
        return await self.network.travel(self.me, peer, timeout)

    async def _return(self, node, timeout):
        if node.id == self.me:
            return
        if self.network.up.get(node.id) is not node:
            raise ConnectionResetError(f"{node.id} crashed")
        try:
            await self.network.travel(node.id, self.me, timeout)
        except ConnectionError as error:
            raise ConnectionResetError("the answer was lost") from error

    async def call(self, peer, method, body, *, timeout):
        node = await self._arrive(peer, method, timeout)
        async with asyncio.timeout(timeout):
            answer: bytes = await _shielded(node, node.rpc.handlers[method](self.me, body))
        await self._return(node, timeout)
        return answer

    @asynccontextmanager
    async def fetch(self, peer, method, body, *, timeout):
        node = await self._arrive(peer, method, timeout)
        if method == PULL:
            self.network.pushes.append((self.me, peer))

        async def pieces():
            stream = node.rpc.handlers[method](self.me, body)
            try:
                async for piece in stream:
                    await self._return(node, timeout)
                    self.network.pushed_bytes += len(piece) if method == READ else 0
                    yield self.network.tamper(node.id, method, piece)
            except OSError:
                raise
            except Exception as error:
                raise ConnectionError("the stream was aborted") from error
            finally:
                await stream.aclose()

        iterator = pieces()
        try:
            yield iterator
        finally:
            await iterator.aclose()

    async def push(
        self,
        peer,
        method,
        body,
        source,
        *,
        timeout,
        size=None,
    ):
        node = await self._arrive(peer, method, timeout)
        self.network.pushes.append((self.me, peer))

        async def pieces():
            async for piece in source:
                await self._return(node, timeout)
                self.network.pushed_bytes += len(piece)
                yield self.network.tamper(node.id, method, piece)

        answer: bytes = await node.rpc.handlers[method](self.me, body, pieces())
        await self._return(node, timeout)
        return answer


async def _shielded(node, work):
    """A handler runs to its end on its own node, whatever becomes of the caller."""
    task = asyncio.get_running_loop().create_task(work)
    node.handling.append(task)
    try:
        return await asyncio.shield(task)
    except OSError as error:
        raise ConnectionError(f"the handler failed: {error}") from error


class FixedMembers(UsableMembers):
    def __init__(self, *nodes):
        self.nodes = list(nodes)

    def alive(self):
        return self.nodes


class Node(UsableMembers):
    """One incarnation of a node."""

    def __init__(self, cluster, name, disk=None):
        self.cluster = cluster
        self.name = name
        self.id = node_id(name)
        self.rpc = MemoryRpc(self.id, cluster.network)
        durable = cluster.durable.setdefault(self.id, ({}, {}, {}))
        self.log = MemoryStore(durable[0], cluster.rng)
        self.index = MemoryStore(durable[1], cluster.rng)
        self.disk = disk or MemoryDisk(durable[2])
        movers = MoversConfig(timeout_s=cluster.config.transfer_timeout_s / 3)
        self.rpc.movers = SimMovers(self.disk, MoverFaults(), self.rpc, movers)
        self.handling: deque[asyncio.Task[Any]] = deque(maxlen=200)
        self.known_dead: list[str] | None = None
        context = StorageContext(
            me=self.id,
            log=self.log,
            index=self.index,
            disk=self.disk,
            rpc=self.rpc,
            members=self,
            rng=random.Random(f"{cluster.seed}/{name}"),
            entropy=cluster.rng.randbytes,
            config=cluster.config,
            wall_time=lambda: cluster.wall_time(),
            token_key=b"k" * 32,
        )
        self.storage = Storage(
            context,
            datagrams=cluster.bus and cluster.bus.port(self.id, self.address_of(self.id)),
            owner_of=lambda key, value: key.removeprefix("alive/") if value == b"yes" else None,
        )
        self.task: asyncio.Task[None] | None = None

    def alive(self):
        """What a perfect failure detector says, or the last thing that a slow one said."""
        if self.known_dead is not None:
            return sorted(i for i in self.cluster.ids if i not in self.known_dead)
        network = self.cluster.network
        return sorted(i for i in network.up if network.reaches(self.id, i))

    def address_of(self, node):
        return (node, 8990)

    def holds(self, blob):
        return self.storage._blob_store.holds(blob)


class Cluster:
    """Storages, and the layout group that a real cluster would have beside them."""

    def __init__(self, seed, config):
        self.seed = seed
        self.config = config
        self.rng = random.Random(seed)
        self.network = Network(random.Random(f"{seed}/network"))
        self.durable: dict[
            str, tuple[dict[bytes, bytes], dict[bytes, bytes], dict[str, bytes]]
        ] = {}
        self.nodes: dict[str, Node] = {}
        self.bus: Bus | None = None
        """Carries the datagrams of Kademlia, for nodes that are started while it is set."""
        self.machine = LayoutMachine(lambda layout: None)
        self.wall_time: Callable[[], float] = lambda: 1.5e9

    @property
    def ids(self):
        return [node.id for node in self.nodes.values()]

    @property
    def layout(self):
        return self.machine.layout

    def __getitem__(self, number):
        return self.nodes[f"n{number}"]

    def by_id(self, node):
        return next(each for each in self.nodes.values() if each.id == node)

    def start(self, name, disk=None):
        """Start a node, or start it again with what survived its crash."""
        node = Node(self, name, disk)
        self.nodes[name] = node
        self.network.up[node.id] = node
        node.task = asyncio.get_running_loop().create_task(node.storage.run())
        return node

    async def crash(self, name):
        """End a node at once; unsynced bytes are lost."""
        node = self.nodes[name]
        self.network.up.pop(node.id, None)
        node.log.crashed = node.index.crashed = node.disk.crashed = True
        assert node.task is not None
        for task in [node.task, *node.handling]:
            task.cancel()
        await asyncio.gather(node.task, *node.handling, return_exceptions=True)

    def change(self, command):
        """Change the layout on all nodes that can be reached."""
        result = self.machine.apply(0, encode(command))
        assert not result.refused, result.refused
        for node in list(self.network.up.values()):
            if not self.network.island.get(node.id, 0):
                node.storage.adopt(self.layout)

    def add(self, *numbers, zone=lambda number: ""):
        entries = tuple(StorageNode(node_id(f"n{i}"), zone(i)) for i in numbers)
        self.change(AddNodes(entries))

    async def hand_over(self):
        """Wait until the placement is complete, as the layout's leader does."""
        async with asyncio.timeout(120):
            while self.layout.previous:
                await asyncio.sleep(0.1)
                up = self.network.up.values()
                leader = next(node for node in up if not self.network.island.get(node.id))
                leader.storage.adopt(self.layout)
                if await leader.storage.is_handover_finished(self.layout.since):
                    self.change(FinishHandover(self.layout.since))

    async def eventually(self, holds, seconds=60.0, per_s=10):
        for _ in range(int(per_s * seconds)):
            if holds():
                return
            await asyncio.sleep(1 / per_s)
        raise AssertionError(f"not within {seconds} s")

    def replicas(self, blob):
        """Nodes that are up and hold the blob."""
        return [n.id for n in self.network.up.values() if n.holds(blob)]


Story = Callable[[Cluster], Awaitable[None]]
World = Callable[..., None]


def run_in_cluster(
    story,
    nodes=3,
    *,
    seed=1,
    config=CONFIG,
    zone=lambda number: "",
    limit_s=3600.0,
):
    """Run a coroutine function in a cluster of this many nodes whose layout is complete."""

    async def main():
        cluster = Cluster(seed, config)
        for number in range(nodes):
            cluster.start(f"n{number}")
        if nodes:
            cluster.add(*range(nodes), zone=zone)
        for node in cluster.nodes.values():
            await node.storage.wait_started()
        async with asyncio.timeout(limit_s):
            await story(cluster)
        for name, node in cluster.nodes.items():
            if node.id in cluster.network.up:
                assert node.task is not None
                assert not node.task.done(), f"{name} ended: {node.task}"
                await cluster.crash(name)

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(main())


def in_cluster(*arguments, **options):
    """Run an async test in a cluster, see `run_in_cluster`; it is passed as `cluster`."""

    def decorate(test):
        @functools.wraps(test)
        def run(**fixtures):
            run_in_cluster(lambda cluster: test(cluster, **fixtures), *arguments, **options)

        _, *others = inspect.signature(test).parameters
        keyword = inspect.Parameter.KEYWORD_ONLY
        run.__signature__ = inspect.Signature([inspect.Parameter(name, keyword) for name in others])
        return run

    return decorate


@pytest.fixture
def world():
    """Runs a story in a cluster, see `run_in_cluster`; for options that depend on parameters."""
    return run_in_cluster


@pytest.fixture
def store():
    """Makes empty stores."""
    return lambda: MemoryStore({}, random.Random(1))
