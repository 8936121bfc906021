"""Times everyday work outside tables on three daemons, each workload beside its plain limit.

Our CPU time covers the client, the daemons and the workers. The time of a plain limit covers only
its own processes, and is the mean of several runs if one run is short.
"""

import ctypes
import os
import resource
import time
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from itertools import chain
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import tree_cpu_s
from common_parts.trial import usually
from everyday_parts import file_workloads, program_workloads
from everyday_parts.program_workloads import Workload

SCALES = {"small": 1, "medium": 10}
HEADLINES = {"files_job": "files_job_x_loop", "files_push": "files_push_x_cp"}
"""The workloads whose ratios on the medium input also have a key of their own."""
PLAIN_S_MIN = 0.2
PLAIN_RUNS_MAX = usually(20, trial=1)
SETTLE_S = 0.1
"""The time after a workload that counts too, because daemons write further replicas then."""
SET_CHILD_SUBREAPER = 36


def measure(size: str) -> dict[str, float]:
    """Run all workloads on the "small" or the "medium" input, and print a line for each.

    The keys of a workload are `NAME_SIZE_cpu_s`, `NAME_SIZE_wall_s` and `NAME_SIZE_x_plain`.
    Raises AssertionError if a result differs from that of the plain limit.
    """
    scale = SCALES[size]
    keys: dict[str, float] = {}
    print(f"{size:24}{'CPU s':>9}{'wall s':>9}{'plain CPU':>11}{'wall':>9}{'CPU ratio':>11}")
    with _start_cluster():
        program_workloads.warm_up()
        for workload in chain(file_workloads.create(scale), program_workloads.create(scale)):
            cpu_s, wall_s, ratio = _compare(workload)
            figures = {"cpu_s": cpu_s, "wall_s": wall_s, "x_plain": ratio}
            keys |= {f"{workload.name}_{size}_{key}": round(figures[key], 3) for key in figures}
            if size == "medium" and workload.name in HEADLINES:
                keys[HEADLINES[workload.name]] = round(ratio, 1)
    return keys


@contextmanager
def _start_cluster() -> Iterator[None]:
    """Start three daemons as the default cluster, and work in a temporary folder."""
    with (
        peerdisco_cluster("--slots", "1") as nodes,
        TemporaryDirectory(prefix="peerdisco-bench-") as folder,
        patch.dict(os.environ, PEERDISCO=nodes[0].http, XDG_CACHE_HOME=f"{folder}/cache"),
        chdir(folder),
    ):
        # Adopt the processes that outlive a script, so that their CPU time still counts.
        ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, 1)
        try:
            yield
        finally:
            ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, 0)


def _compare(workload: Workload) -> tuple[float, float, float]:
    """Check and print a workload, and return its CPU time, its wall time and its CPU ratio."""
    expected, plain_cpu_s, plain_wall_s = _time_plain(workload)
    before, began = tree_cpu_s(os.getpid()), time.perf_counter()
    result = workload.ours()
    wall_s = time.perf_counter() - began
    time.sleep(SETTLE_S)
    cpu_s = tree_cpu_s(os.getpid()) - before
    if workload.digest(result) != workload.digest(expected):
        raise AssertionError(f"{workload.name}: the result differs from that of {workload.limit}")
    ratio = cpu_s / plain_cpu_s
    print(
        f"{workload.name:24}{cpu_s:9.2f}{wall_s:9.2f}{plain_cpu_s:11.3f}{plain_wall_s:9.3f}"
        f"{ratio:11.1f} x {workload.limit}",
        flush=True,
    )
    return cpu_s, wall_s, ratio


def _time_plain(workload: Workload) -> tuple[Any, float, float]:
    """Return the result of a workload's plain limit, and the CPU and wall time of one run."""
    before, began = _read_own_cpu_s(), time.perf_counter()
    result, runs = workload.plain(), 1
    while runs < PLAIN_RUNS_MAX and time.perf_counter() - began < PLAIN_S_MIN:
        workload.plain()
        runs += 1
    return result, (_read_own_cpu_s() - before) / runs, (time.perf_counter() - began) / runs


def _read_own_cpu_s() -> float:
    """Return the CPU seconds of this process and of its children that have exited."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime
