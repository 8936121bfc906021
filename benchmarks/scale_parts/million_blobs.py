"""Measures how long storage blocks an event loop while it maintains a million blobs.

Five nodes in this process, with real stores and disks, hold three replicas of each blob. One tag
lists all blobs. A garbage collection marks them and begins to sweep. Then one machine is lost and
another is drained, and the cluster is observed for a while after each change. The result is the CPU
time of the longest callback.
"""

import asyncio
import functools
import heapq
import os
import random
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any

from peerdisco.host.memory import reduce_gc
from peerdisco.host.storage.disk import HostDisk
from peerdisco.host.storage.store import SqliteStore
from peerdisco.machine import NoMovers
from peerdisco.node.status.usable import UsableMembers
from peerdisco_common.codec import encode
from peerdisco_dht import (
    AddNodes,
    FinishHandover,
    LayoutMachine,
    NodeState,
    RemoveNodes,
    SetState,
    Storage,
    StorageConfig,
    StorageContext,
    StorageNode,
)
from peerdisco_dht.blobs.blob_store import INLINE, ROWS
from peerdisco_dht.blobs.identity import chunk_list_of, key_of_blob
from peerdisco_dht.blobs.messages import BlobRow, Role, Where
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.keys import node_of_key
from peerdisco_dht.layout.layout import Command
from peerdisco_dht.tags.head import SEGMENT_ENTRIES_MAX
from peerdisco_dht.tags.messages import Replace, Segment, SegmentContent
from peerdisco_dht.tags.tags import PREFIX

BLOBS = int(os.environ.get("BLOBS", "1000000"))
NODES = 5
OBSERVED_S = 60.0
FILL_ROWS = 20_000
SHOWN = 5


class CallbackTimer:
    """Times every asyncio callback in this process, and keeps the slowest few."""

    def __init__(self) -> None:
        self.slowest: list[tuple[float, str]] = []

    def install(self) -> None:
        """Start measuring."""
        run = asyncio.Handle._run  # noqa: SLF001 - asyncio offers nothing else

        def run_and_time(handle: asyncio.Handle) -> None:
            began = time.thread_time()
            run(handle)
            took = time.thread_time() - began
            if len(self.slowest) < SHOWN or took > self.slowest[0][0]:
                heapq.heappush(self.slowest, (took, _describe_callback(handle)))
                if len(self.slowest) > SHOWN:
                    heapq.heappop(self.slowest)

        asyncio.Handle._run = run_and_time  # noqa: SLF001

    def take(self, phase: str) -> float:
        """Print the slowest callbacks of a benchmark phase, and start a new measurement.

        Returns the duration of the slowest callback in milliseconds.
        """
        slowest = sorted(self.slowest, reverse=True)
        self.slowest = []
        for took, name in slowest:
            print(f"{phase}: {1000 * took:7.1f} ms  {name}", flush=True)
        return 1000 * slowest[0][0] if slowest else 0.0


def _describe_callback(handle: asyncio.Handle) -> str:
    callback = handle._callback  # noqa: SLF001
    task = getattr(callback, "__self__", None)
    waiting = task.get_coro() if isinstance(task, asyncio.Task) else None
    names = []
    while (name := getattr(waiting, "__qualname__", None)) is not None:
        names.append(name)
        waiting = getattr(waiting, "cr_await", None)
    return " > ".join(names[-4:]) or getattr(callback, "__qualname__", repr(callback))


class Cluster:
    """Five storage nodes in one process, with the layout state machine that they share."""

    def __init__(self, root: Path) -> None:
        self.machine = LayoutMachine(lambda _: None)
        rng = random.Random(1)
        self.nodes = {
            name: Node(self, name, root / name)
            for name in sorted(node_of_key(rng.randbytes(20)) for _ in range(NODES))
        }
        self.up = list(self.nodes)

    def change(self, command: Command) -> None:
        """Change the layout on all nodes that are up."""
        self.machine.apply(0, encode(command))
        for name in self.up:
            self.nodes[name].storage.adopt(self.machine.layout)

    async def hand_over(self) -> None:
        """Wait until metadata has moved to its new nodes after a layout change.

        The move is then recorded as finished, as the Raft leader would do.
        """
        while self.machine.layout.previous:
            await asyncio.sleep(0.5)
            if await self.nodes[self.up[0]].storage.is_handover_finished():
                self.change(FinishHandover(self.machine.layout.since))


class Node(UsableMembers):
    """One storage node, which also implements the `Rpc` and `Members` interfaces in memory."""

    def __init__(self, cluster: Cluster, name: str, root: Path) -> None:
        self.cluster = cluster
        self.name = name
        self.handlers: dict[str, Callable[..., Any]] = {}
        self.serve = self.serve_fetch = self.serve_push = self.handlers.__setitem__
        self.movers = NoMovers()
        self.log = SqliteStore(root / "log")
        self.index = SqliteStore(root / "index")
        self.disk = HostDisk(root)
        context = StorageContext(
            me=name,
            log=self.log,
            index=self.index,
            disk=self.disk,
            rpc=self,
            members=self,
            rng=random.Random(name),
            entropy=os.urandom,
            # All nodes share one thread, which must not look like a failure.
            config=StorageConfig(
                call_timeout_s=60.0,
                transfer_timeout_s=60.0,
                operation_timeout_s=600.0,
                repair_interval_s=1e9,
                collection_interval_s=1e9,
            ),
            wall_time=time.time,
        )
        self.storage = Storage(context, datagrams=None)

    def alive(self) -> list[str]:
        return self.cluster.up

    def address_of(self, node: str) -> None:
        pass

    async def call(self, peer: str, method: str, body: bytes, *, timeout: float) -> bytes:
        """Call a peer; the caller and the callee run in separate callbacks."""
        if peer not in self.cluster.up:
            raise ConnectionRefusedError(peer)
        handler: Awaitable[bytes] = self.cluster.nodes[peer].handlers[method](self.name, body)
        await asyncio.sleep(0)
        async with asyncio.timeout(timeout):
            answer = await handler
        await asyncio.sleep(0)
        return answer

    @asynccontextmanager
    async def fetch(
        self, peer: str, method: str, body: bytes, *, timeout: float
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        del timeout
        yield self.cluster.nodes[peer].handlers[method](self.name, body)

    async def push(
        self,
        peer: str,
        method: str,
        body: bytes,
        source: AsyncIterator[bytes],
        *,
        timeout: float,
        size: int | None = None,
    ) -> bytes:
        del timeout, size
        answer: bytes = await self.cluster.nodes[peer].handlers[method](self.name, body, source)
        return answer


@functools.cache
def _encode_row(size: int) -> bytes:
    return encode(BlobRow(size, Where.INLINE, Role.REPLICA, Pins(("@tags/1",)), 1.0))


async def fill(cluster: Cluster, blobs: dict[str, bytes]) -> None:
    """Write the replicas of all blobs directly into the nodes' databases.

    The rows are written in key order, which is faster in SQLite.
    """
    writes: dict[str, list[tuple[bytes, bytes | None]]] = {name: [] for name in cluster.nodes}
    storage = next(iter(cluster.nodes.values())).storage
    for blob, data in sorted(blobs.items()):
        row = _encode_row(len(data))
        for name in storage.replica_set(key_of_blob(blob)):
            rows = writes[name]
            rows += [(ROWS + blob.encode(), row), (INLINE + blob.encode(), data)]
            if len(rows) >= FILL_ROWS:
                await cluster.nodes[name].index.commit(rows)
                writes[name] = []
    for name, rows in writes.items():
        await cluster.nodes[name].index.commit(rows)


async def tag_all(storage: Storage, ids: Iterable[str]) -> None:
    """Create one tag that lists all blobs, without checking that each blob exists."""
    segments = []
    remaining_ids = iter(ids)
    while entries := tuple(
        (f"blob:{blob}",) for blob in islice(remaining_ids, SEGMENT_ENTRIES_MAX)
    ):
        stored = await storage.blobs.put_bytes(encode(SegmentContent(entries)))
        segments.append(Segment(stored.id, len(entries)))
    router = storage.tags._router  # noqa: SLF001 - `replace` would ask for each blob
    await router.submit(
        PREFIX + "all", router.make_operation(encode(Replace(tuple(segments), 1.0)))
    )


@contextmanager
def print_duration(what: str) -> Iterator[None]:
    """Print how long something takes."""
    began = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began:.0f} s", flush=True)


async def run_phases(root: Path) -> float:
    """Run all phases, and return the duration of the longest callback in milliseconds."""
    timer = CallbackTimer()
    cluster = Cluster(root)
    cluster.change(AddNodes(tuple(StorageNode(name) for name in cluster.nodes)))
    blobs = {chunk_list_of(data).id: data for data in map(b"%d".__mod__, range(BLOBS))}
    first, *_, drained, lost = cluster.nodes.values()
    longest_ms = []
    async with asyncio.TaskGroup() as group:
        tasks = {
            name: group.create_task(node.storage.run()) for name, node in cluster.nodes.items()
        }
        for node in cluster.nodes.values():
            await node.storage.wait_started()
        await tag_all(first.storage, blobs)
        with print_duration("fill"):
            await fill(cluster, blobs)
        del blobs
        reduce_gc()  # as a daemon does when it has started
        timer.install()
        await sweep_for_a_while(first.storage)
        longest_ms.append(timer.take("collection"))

        tasks[lost.name].cancel()
        cluster.up.remove(lost.name)
        cluster.change(RemoveNodes((lost.name,)))
        longest_ms.append(await observe(cluster, first.storage, timer, "lost machine"))
        cluster.change(SetState(drained.name, NodeState.DRAINING))
        longest_ms.append(await observe(cluster, first.storage, timer, "drain"))
        for task in tasks.values():
            task.cancel()
    for node in cluster.nodes.values():
        await node.log.close()
        await node.index.close()
    return max(longest_ms)


async def sweep_for_a_while(storage: Storage) -> None:
    """Run a garbage collection, and wait for at most OBSERVED_S seconds of its sweep phase."""
    with print_duration("marking"):
        await storage.collector.start()
        progress = await storage.collector.progress()
        while progress.phase in ("begin", "mark"):
            await asyncio.sleep(1.0)
            progress = await storage.collector.progress()
    assert progress.references >= BLOBS, progress
    until = time.monotonic() + OBSERVED_S
    while progress.phase == "sweep" and time.monotonic() < until:
        await asyncio.sleep(1.0)
        progress = await storage.collector.progress()
    assert not progress.failed, progress
    print(f"collection: {progress.counts}", flush=True)


async def observe(cluster: Cluster, storage: Storage, timer: CallbackTimer, phase: str) -> float:
    """Poll the storage's health as the web UI does, and return the longest callback in ms."""
    await cluster.hand_over()
    until = time.monotonic() + OBSERVED_S
    while time.monotonic() < until:
        await asyncio.sleep(2.0)
        conditions = await storage.health.conditions()
    await storage.health.inventory()
    sent = sum(condition.repair.blobs_sent for condition in conditions.values())
    checked = sum(condition.repair.checked for condition in conditions.values())
    print(f"{phase}: {checked} copies checked, {sent} sent", flush=True)
    return timer.take(phase)


def measure() -> dict[str, object]:
    """Return the longest time for which storage of a million blobs blocks the event loop."""
    with tempfile.TemporaryDirectory(prefix="peerdisco-scale-") as root:
        return {"loop_ms_max_million_blobs": round(asyncio.run(run_phases(Path(root))), 1)}
