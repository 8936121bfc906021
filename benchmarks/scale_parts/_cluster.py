"""Three daemons on loopback, and what they and their workers use."""

from __future__ import annotations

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
    """A cluster of three nodes with two slots each."""
    with (
        tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), 3, ["--slots", "2"]) as nodes,
    ):
        yield nodes


def peers_of(nodes: Sequence[DaemonProcess]) -> str:
    """What a client needs to reach a cluster."""
    return ",".join(node.http for node in nodes)


def cpu_s(nodes: Sequence[DaemonProcess]) -> float:
    """CPU seconds so far of this process, the daemons, and all that they started."""
    return sum(tree_cpu_s(node.pid) for node in nodes) + time.process_time()


def sync_ms(directory: Path) -> float:
    """The median time that a disk takes to sync 4 KiB."""
    times = []
    with (directory / "sync").open("wb", buffering=0) as file:
        for _ in range(SYNCS):
            began = time.perf_counter()
            file.write(bytes(4096))
            os.fsync(file.fileno())
            times.append(time.perf_counter() - began)
    return round(1000 * sorted(times)[SYNCS // 2], 2)
