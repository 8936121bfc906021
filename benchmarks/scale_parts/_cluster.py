"""Starts three daemons on loopback, and measures the CPU time of them and their workers."""

import os
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from common_parts.process_tree import tree_cpu_s

from peerdisco.demo.nodes import DaemonProcess, daemons

SYNCS = 100


@contextmanager
def three_nodes() -> Iterator[list[DaemonProcess]]:
    """Start a cluster of three nodes with two slots each, and yield the nodes."""
    with (
        tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), 3, ["--slots", "2"]) as nodes,
    ):
        yield nodes


def peers_of(nodes: Sequence[DaemonProcess]) -> str:
    """Return the nodes' HTTP addresses as a `peer=` string for clients."""
    return ",".join(node.http for node in nodes)


def cpu_s(nodes: Sequence[DaemonProcess]) -> float:
    """Return the CPU seconds used so far by this process, the daemons and their descendants."""
    return sum(tree_cpu_s(node.pid) for node in nodes) + time.process_time()


def sync_ms(directory: Path) -> float:
    """Return the median milliseconds that writing and syncing 4 KiB takes in a directory."""
    times = []
    with (directory / "sync").open("wb", buffering=0) as file:
        for _ in range(SYNCS):
            began = time.perf_counter()
            file.write(bytes(4096))
            os.fsync(file.fileno())
            times.append(time.perf_counter() - began)
    return round(1000 * sorted(times)[SYNCS // 2], 2)
