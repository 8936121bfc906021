"""The workloads of `scaling_parts/shuffles.py`, whose tasks do almost nothing."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts.process_tree import main_thread_cpu_s
from common_parts.session import Work
from scaling_parts.boundaries import time_boundaries
from scaling_parts.model import NODES, SLOTS, SLOTS_PER_NODE
from scaling_parts.systems.peerdisco import OPTIONS, favour_daemons

import peerdisco
from peerdisco.demo.nodes import DaemonProcess, daemons


@contextmanager
def session(_data: Path) -> Iterator[Mapping[str, Work]]:
    """Start a cluster, and yield its workloads by name for `common_parts.session`."""
    with (
        favour_daemons(),
        TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), NODES, ["--slots", str(SLOTS_PER_NODE)]) as nodes,
    ):
        yield {
            "shuffle": partial(_run_shuffle, nodes),
            "boundaries": partial(time_boundaries, nodes[0].http),
        }


def _run_shuffle(nodes: Sequence[DaemonProcess]) -> list[float]:
    """Send a record from each map to each reduce, and return the event loops' CPU seconds."""
    before = sum(main_thread_cpu_s(node.pid) for node in nodes)
    job = peerdisco.Job("shuffle", peer=nodes[0].http).run(
        input=[f"raw://{number}" for number in range(SLOTS)],
        map=lambda line, params: [(key, bytes(100)) for key in range(params)],
        params=SLOTS,
        partition=lambda key, count, params: key,
        partitions=SLOTS,
        reduce=lambda records, params: [(0, sum(1 for _ in records))],
        **OPTIONS,
    )
    job.wait()
    loops_s = sum(main_thread_cpu_s(node.pid) for node in nodes) - before
    assert sum(count for _, count in job.result()) == SLOTS * SLOTS
    return [loops_s]
