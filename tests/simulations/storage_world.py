"""Storages on simulated machines, without gossip, elections and HTTP: quick enough for sweeps.

Each machine has the simulator's disk and stores, which lose or tear at a power cut what was not
synced. Calls between nodes are tasks on the other node's loop; a dead node never responds.
"""

import asyncio
import base64
import hashlib
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import Any

from peerdisco.node.status.usable import UsableMembers
from peerdisco.spec.shuffle.moves import MoversConfig
from peerdisco_dht import Layout, Storage, StorageConfig, StorageContext, StorageError, StorageNode
from peerdisco_dht.blobs.blob_store import SPOOL
from peerdisco_dht.blobs.identity import ChunkList
from peerdisco_dht.blobs.messages import Where
from peerdisco_sim.world.machine import disk_of, open_store
from peerdisco_sim.world.movers import MoverFaults, SimMovers
from peerdisco_sim.world.node import SimNode

LATENCY_S = 0.0005
CONFIG = StorageConfig(
    call_timeout_s=0.3,
    transfer_timeout_s=0.5,
    operation_timeout_s=3.0,
    retry_s=0.1,
    repair_interval_s=5.0,
    collection_interval_s=1e9,
)


def node_id(name):
    return base64.b32encode(hashlib.sha256(name.encode()).digest()[:20]).decode().lower()


class Rpc:
    """The Rpc of one process."""

    def __init__(self, storages, sim):
        self._storages = storages
        self._sim = sim
        self.me = node_id(sim.name)
        self.handlers: dict[str, Callable[..., Any]] = {}
        self.serve = self.serve_fetch = self.serve_push = self._serve
        self.movers = SimMovers(disk_of(sim), MoverFaults(), self, MoversConfig())

    def _serve(self, method, handler):
        self.handlers[method] = handler

    async def call(self, peer, method, body, *, timeout):
        me = node_id(self._sim.name)
        answer: bytes = await self._ask(peer, timeout, lambda rpc: rpc.handlers[method](me, body))
        return answer

    @asynccontextmanager
    async def fetch(self, peer, method, body, *, timeout):
        me = node_id(self._sim.name)

        async def collect(rpc):
            return [piece async for piece in rpc.handlers[method](me, body)]

        yield _stream(await self._ask(peer, timeout, collect))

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
        del size
        me = node_id(self._sim.name)
        pieces = [piece async for piece in source]
        answer: bytes = await self._ask(
            peer, timeout, lambda rpc: rpc.handlers[method](me, body, _stream(pieces))
        )
        return answer

    async def _ask(self, peer, timeout, work):
        """Do some work on a peer's loop, and return or raise here what became of it."""

        async def run(rpc):
            return await work(rpc)

        target = self._storages.by_id[peer]
        if target is self._sim:
            return await run(self)
        loop = asyncio.get_running_loop()
        await asyncio.sleep(LATENCY_S)
        if not target.is_running or target.name not in self._storages.rpcs:
            raise ConnectionRefusedError(target.name)
        future: asyncio.Future[Any] = loop.create_future()
        task = target.spawn(run(self._storages.rpcs[target.name]))

        def answer():
            if not future.done():
                error = task.exception() if not task.cancelled() else ConnectionResetError(peer)
                if isinstance(error, OSError | StorageError):
                    future.set_exception(ConnectionResetError(str(error)))
                elif error is not None:
                    future.set_exception(error)
                else:
                    future.set_result(task.result())

        origin, boot = self._sim, self._sim.boot_number

        def finished(_):
            if origin.is_running and origin.boot_number == boot:
                loop.call_soon(answer)

        task.add_done_callback(finished)
        async with asyncio.timeout(timeout):
            return await future


async def _stream(pieces):
    for piece in pieces:
        yield piece


class _Members(UsableMembers):
    def __init__(self, storages):
        self._storages = storages

    def alive(self):
        return sorted(i for i, sim in self._storages.by_id.items() if sim.is_running)

    def address_of(self, node):
        del node
        return


class Storages:
    """A cluster of storages under one layout."""

    def __init__(self, world, count=3, config=CONFIG):
        self.world = world
        self.config = config
        self.names = [f"n{number}" for number in range(count)]
        self.by_id: dict[str, SimNode] = {}
        self.rpcs: dict[str, Rpc] = {}
        self.storages: dict[str, Storage] = {}
        entries = sorted((StorageNode(node_id(name)) for name in self.names), key=lambda n: n.id)
        self.layout = Layout(1, tuple(entries), (), 3, 1, ())
        for name in self.names:
            self.by_id[node_id(name)] = SimNode(world, name)
        for name in self.names:
            self.boot(name)
        world.run_for(0.1)

    def sim(self, name):
        return self.world.nodes[name]

    def disk(self, name):
        return disk_of(self.sim(name))

    def boot(self, name):
        sim = self.sim(name)
        sim.kill()
        sim.boot(lambda: self._main(sim))

    async def _main(self, sim):
        rpc = Rpc(self, sim)
        context = StorageContext(
            me=node_id(sim.name),
            log=open_store(sim, "log"),
            index=open_store(sim, "index"),
            disk=disk_of(sim),
            rpc=rpc,
            members=_Members(self),
            rng=sim.stream("storage"),
            entropy=sim.stream("entropy").randbytes,
            config=self.config,
            wall_time=sim.wall_time,
        )
        storage = Storage(context, datagrams=None)
        storage.adopt(self.layout)
        self.rpcs[sim.name], self.storages[sim.name] = rpc, storage
        await storage.run()

    def run(self, name, work, seconds=60.0):
        """Run something on a node until it is done."""
        return self.world.run_until_done(self.sim(name).spawn(work), seconds)

    def cut_everything(self):
        """Switch all machines off and on again."""
        for name in self.names:
            self.sim(name).cut_power()
        for name in self.names:
            self.disk(name).before_step = None
            self.boot(name)
        self.world.run_for(0.5)

    def check_shelves(self):
        """Whatever a node lists is whole, and nothing half received lies about."""
        for name in self.names:
            blob_store = self.storages[name]._blob_store
            self.run(name, _check_blobs(blob_store))
            assert not self.run(name, self.disk(name).list(SPOOL))


async def _check_blobs(blob_store):
    for blob, row in blob_store.scan("", 10_000):
        if row.where is Where.NOWHERE:
            continue
        chunks = blob_store.chunk_list(blob)
        assert isinstance(chunks, ChunkList)
        assert chunks.matches(blob), blob
        for index in range(chunks.count):
            assert chunks.verifies(index, await blob_store.read_raw(blob, chunks, index)), (
                blob,
                index,
            )
