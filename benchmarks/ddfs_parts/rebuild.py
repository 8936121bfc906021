"""Measures how fast real daemons rebuild the replicas of a lost node, and how many take part.

All ten nodes share this machine's disk and cores. The upper bound is therefore the disk's
throughput for synced files of the same size, which is measured in the same run. The nodes' metrics
show which of them took part.
"""

import os
import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from common_parts.trial import usually

from peerdisco.client.cluster import Cluster
from peerdisco.demo.nodes import DaemonProcess
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest

NODES = usually(10, trial=4)
REPLICAS = 3
UPLOADS = 4
DISK_WRITERS = 8
POLL_S = 0.5
"""The polling interval. Each poll makes every node count its blobs, which disturbs the figures."""
REBUILD_S_MAX = 600.0
METRICS_S_MAX = 60.0

type Connect = Callable[[str], Cluster]
type Say = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class RebuildResult:
    """The results of a rebuild.

    Attributes:
        mb_s: The rate at which bytes were copied.
        peers: The number of surviving nodes that sent or received data.
        disk_mb_s: The disk's throughput for synced files of the same size.
    """

    mb_s: float
    peers: int
    disk_mb_s: float


def measure_rebuild(
    nodes: Sequence[DaemonProcess], connect: Connect, blobs: int, size: int, say: Say
) -> RebuildResult:
    """Fill ten nodes, kill one, remove it, and wait until all blobs are fully replicated."""
    disk_mb_s = _measure_disk_mb_s(nodes[0].root.parent, size)
    cluster = connect(nodes[0].http)
    _wait_until(lambda: len(cluster.layout().nodes) == NODES and not cluster.layout().moving)
    rng = random.Random(blobs)

    def put(_: int) -> None:
        cluster.put_blob(rng.randbytes(size))

    with ThreadPoolExecutor(UPLOADS) as pool:
        list(pool.map(put, range(blobs)))
    _wait_until(
        lambda: _count_replicas(cluster) >= REPLICAS * blobs
    )  # a slow replica may have a substitute
    lost = nodes[-1]
    survivors = nodes[:-1]
    before = [_read_byte_counters(node) for node in survivors]
    lost.kill()
    began = time.perf_counter()
    cluster.change_layout(LayoutRequest(action=LayoutAction.REMOVE, node=lost.name, force=True))
    _wait_until(lambda: _count_replicas(cluster) >= REPLICAS * blobs)
    seconds = time.perf_counter() - began
    moved = list(map(_subtract, map(_read_byte_counters, survivors), before))
    peers = sum(map(any, moved))
    senders = sum(sent > 0 for sent, _ in moved)
    receivers = sum(stored > 0 for _, stored in moved)
    copied = sum(stored for _, stored in moved)
    mb_s = copied / 1e6 / seconds
    say(f"one of {NODES} nodes lost: {copied / 1e6:.0f} MB copied in {seconds:.1f} s, {mb_s:.0f} "
        f"MB/s; of {len(survivors)} survivors, {senders} sent and {receivers} received data; "
        f"the disk alone writes {disk_mb_s:.0f} MB/s in synced files")  # fmt: skip
    return RebuildResult(mb_s, peers, disk_mb_s)


def _count_replicas(cluster: Cluster) -> int:
    """Count the blob replicas on all nodes that are up.

    The result is 0 until every such node has reported its count.
    """
    nodes = [node for node in cluster.layout().nodes if node.state == "up"]
    if any(node.blobs < 0 for node in nodes):
        return 0
    return sum(node.blobs for node in nodes)


def _read_byte_counters(node: DaemonProcess) -> tuple[float, float]:
    """Return the bytes that a node has sent for repairs so far, and the bytes it has stored."""
    url = f"http://{node.http}/metrics"
    with build_opener(ProxyHandler({})).open(url, timeout=METRICS_S_MAX) as response:
        values = dict(line.rsplit(maxsplit=1) for line in response)
    sent = float(values[b"peerdisco_repair_sent_bytes_total"])
    return sent, float(values[b"peerdisco_stored_bytes_total"])


def _subtract(now: tuple[float, float], earlier: tuple[float, float]) -> tuple[float, float]:
    return now[0] - earlier[0], now[1] - earlier[1]


def _measure_disk_mb_s(root: Path, size: int) -> float:
    """Measure the disk's throughput in MB/s, with several threads syncing files of `size` bytes."""
    count = max(DISK_WRITERS, usually(512 << 20, trial=0) // size)
    data = os.urandom(size)
    paths = [root / f"probe-{number}" for number in range(count)]

    def write(path: Path) -> None:
        with path.open("wb", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())

    began = time.perf_counter()
    with ThreadPoolExecutor(DISK_WRITERS) as pool:
        list(pool.map(write, paths))
    seconds = time.perf_counter() - began
    for path in paths:
        path.unlink()
    return count * size / 1e6 / seconds


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + REBUILD_S_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(
                f"the cluster did not reach the expected state within {REBUILD_S_MAX:.0f} s"
            )
        time.sleep(POLL_S)
