"""Measures the CPU time that daemons and their workers use for a small job and for an append."""

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from common_parts.process_tree import tree_cpu_s
from common_parts.trial import usually
from scale_parts._cluster import peers_of
from scale_parts._works import run_job

from peerdisco import DDFS
from peerdisco.demo.nodes import DaemonProcess, daemons

ROUNDS = usually(3, trial=1)
JOBS = usually(40, trial=5)
APPENDS = usually(500, trial=5)
TAGS = 100
SETTLE_S = usually(10, trial=0)
"""How long to wait for the storage layout to reach its final number of replicas."""


def measure() -> dict[str, object]:
    """Measure the costs on three and on nine nodes.

    A single client works sequentially, so that no operations are batched into one call.
    """
    return {
        key: ms
        for count in usually((3, 9), trial=(1,))
        for key, ms in _measure_cluster(count).items()
    }


def _measure_cluster(count: int) -> dict[str, float]:
    with (
        TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), count, ["--slots", "2"]) as nodes,
    ):
        time.sleep(SETTLE_S)
        peers = peers_of(nodes)
        ddfs = DDFS(peers)
        return {
            f"job_cpu_ms_{count}": _measure_cpu_ms(nodes, JOBS, lambda _: run_job(peers)),
            f"append_cpu_ms_{count}": _measure_cpu_ms(
                nodes, APPENDS, lambda number: ddfs.tag(f"t{number % TAGS}", [f"raw://{number}"])
            ),
        }


def _measure_cpu_ms(
    nodes: Sequence[DaemonProcess], count: int, work: Callable[[int], object]
) -> float:
    """Return the nodes' median CPU milliseconds per call of `work`, after a warm-up round."""
    used_s = []
    for first in range(0, (ROUNDS + 1) * count, count):
        before = sum(tree_cpu_s(node.pid) for node in nodes)
        for number in range(first, first + count):
            work(number)
        used_s.append(sum(tree_cpu_s(node.pid) for node in nodes) - before)
    return round(1000 * median(used_s[1:]) / count, 2)
