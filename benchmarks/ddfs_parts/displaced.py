"""Counts the messages needed to read a blob that is not on the nodes where it belongs.

Blobs are displaced in two ways. First, the cluster doubles in size while repair is too slow to move
anything. Then some disks fill up, and blobs are uploaded whose replicas are all full. The reader is
a node that has restarted since the layout changed, so it knows no earlier replica sets.

Each blob is read twice: normally, and with the Kademlia lookup disabled, so that the reader asks
all nodes. A request and its response count as two messages.
"""

import asyncio
import itertools
import statistics
from collections.abc import Callable, Sequence
from typing import Any
from unittest.mock import AsyncMock, patch

import msgspec

from peerdisco_dht.blobs.identity import chunk_list_of, key_of_blob
from peerdisco_dht.blobs.messages import Copy, Stored
from peerdisco_dht.repair.repair import Repair
from peerdisco_sim.checkers import taps
from peerdisco_sim.measure.big_job import JOB_S_MAX, Plan, run_until, start_cluster
from peerdisco_sim.run.daemon import PEER_PORT
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.world import World

WRITER = "n1"
READER = "n2"
BLOBS_BEFORE_GROWTH = 160
"""The number of blobs uploaded early.

About an eighth lose all replicas when the cluster doubles.
"""
BLOBS_ON_FULL_DISKS = 20
FREE_SHARE = 0.005
SETTLE_S = 5.0


class ReadCosts(msgspec.Struct, frozen=True):
    """The mean number of messages to read a blob that is not on its assigned replicas.

    Attributes:
        blobs: How many displaced blobs were read.
        asking_all: The messages of a read without the Kademlia lookup.
    """

    blobs: int
    with_lookup: float
    asking_all: float


def measure(nodes: int, seed: int = 1) -> dict[str, ReadCosts]:
    """Measure the cost of reading blobs that are not on their assigned replicas.

    The cluster has `nodes` nodes. There is one result for each reason why blobs may be displaced.
    """
    with World(seed) as world:
        experiment = _Experiment(world, nodes)
        with patch.object(Repair, "_send", _send_nothing):
            layout_change = experiment.count_reads(experiment.displace_by_growth())
        full_disks = experiment.count_reads(experiment.displace_by_full_disks())
    return {"layout_change": layout_change, "full_disks": full_disks}


async def _send_nothing(*_: object) -> Stored:
    await asyncio.sleep(SETTLE_S)
    return Stored(Copy.FAILED, reason="repair is busy with other blobs")


class _Experiment:
    """A simulated cluster in which blobs end up on the wrong nodes, and are then read.

    It starts with half of its nodes.
    """

    def __init__(self, world: World, size: int) -> None:
        self._world = world
        self._size = size
        self._cluster, self._ready = start_cluster(world, Plan(nodes=size // 2, slots=1))
        self._nodes = self._ready.nodes

    def displace_by_growth(self) -> list[bytes]:
        """Upload blobs, and then double the cluster, so that their assigned replicas change.

        Returns the blobs that none of their new replicas has.
        """
        contents = [b"early %d" % number for number in range(BLOBS_BEFORE_GROWTH)]
        self._upload(contents)
        seeds = ((self._cluster.node(WRITER).ip, PEER_PORT),)
        for number in range(self._size // 2, self._size):
            self._cluster.start(f"n{number + 1}", seeds)
        run_until(self._world, self._has_settled)
        self._cluster.restart(READER)
        run_until(self._world, lambda: self._ready.of(self._cluster.node(READER)) is not None)
        self._world.run_for(SETTLE_S)
        return [data for data in contents if self._is_displaced(data)]

    def displace_by_full_disks(self) -> list[bytes]:
        """Fill a third of the disks, and upload blobs whose assigned replicas are all full.

        Returns those blobs.
        """
        full_nodes = set()
        for name in self._cluster.names[2::3]:
            files = disk_of(self._cluster.node(name)).files
            files.foreign_bytes += files.free_bytes - int(FREE_SHARE * files.capacity_bytes)
            full_nodes.add(self._nodes[name].identity.node_id)
        self._world.run_for(SETTLE_S)
        candidates = (b"late %d" % number for number in itertools.count())
        unlucky = (data for data in candidates if full_nodes.issuperset(self._find_replicas(data)))
        contents = list(itertools.islice(unlucky, BLOBS_ON_FULL_DISKS))
        self._upload(contents)
        return [data for data in contents if self._is_displaced(data)]

    def count_reads(self, contents: Sequence[bytes]) -> ReadCosts:
        """Read blobs with and without a Kademlia lookup, and return the mean message counts."""
        reader = self._nodes[READER]
        assert reader.storage.kademlia is not None
        requests: list[bytes] = []

        def record(*arguments: Any, **_: object) -> None:
            requests.append(arguments[-1])

        taps.before(reader.peers, "call", record)
        taps.before(reader.peers, "fetch", record)
        taps.before(reader.storage.kademlia, "_send", record)

        def read(data: bytes) -> int:
            blob = chunk_list_of(data).id
            requests.clear()
            assert self._run(READER, reader.storage.blobs.read(blob, limit_bytes=100)) == data
            return 2 * sum(blob.encode() in body or key_of_blob(blob) in body for body in requests)

        with_lookup = _average(read, contents)
        with patch.object(reader.storage.kademlia, "find_holders", AsyncMock(return_value=())):
            asking_all = _average(read, contents)
        return ReadCosts(blobs=len(contents), with_lookup=with_lookup, asking_all=asking_all)

    def _upload(self, contents: Sequence[bytes]) -> None:
        for data in contents:
            self._run(WRITER, self._nodes[WRITER].storage.blobs.put_bytes(data))
        self._world.run_for(SETTLE_S)

    def _run(self, name: str, work: Any) -> Any:
        return self._world.run_until_done(self._cluster.node(name).spawn(work), JOB_S_MAX)

    def _has_settled(self) -> bool:
        layouts = [node.storage.layout for node in self._nodes.values()]
        is_complete = all(len(layout.nodes) == self._size for layout in layouts)
        return is_complete and not any(layout.previous for layout in layouts)

    def _find_replicas(self, data: bytes) -> tuple[str, ...]:
        return self._nodes[WRITER].storage.blobs.replica_set(chunk_list_of(data).id)

    def _is_displaced(self, data: bytes) -> bool:
        """Return True if a blob is on none of its assigned replicas, nor on the reading node."""
        nodes = (self._nodes[READER].identity.node_id, *self._find_replicas(data))
        stores = [
            node.storage._blob_store  # noqa: SLF001
            for node in self._nodes.values()
            if node.identity.node_id in nodes
        ]
        return not any(store.holds(chunk_list_of(data).id) for store in stores)


def _average(count: Callable[[bytes], int], contents: Sequence[bytes]) -> float:
    return round(statistics.fmean(map(count, contents)), 1)
