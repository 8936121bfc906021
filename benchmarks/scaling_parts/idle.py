"""Measures the memory that a cluster keeps after queries that have run by stages.

idle_gb            The memory of the six daemons and their workers after 70 idle seconds.
warm_gb            The same right after the last query.
paused_x_warm      The CPU time of the last query after that pause, over its time without one.
"""

import time
from contextlib import closing, suppress

import psutil
from common_parts.comparison import OURS
from common_parts.process_tree import descendants
from common_parts.system import System
from common_parts.trial import usually
from scaling_parts.running import PACKAGE, Workloads

PAUSE_S = usually(70, trial=0)
"""The time that a person takes to write the next query."""


def measure_idle(workloads: Workloads) -> dict[str, float]:
    """Run each query by stages, wait, and run the last query again."""
    requests = list(workloads.requests.values())
    with closing(System(PACKAGE, OURS, workloads.folder, workloads.limit_s)) as system:
        for request in requests:
            system.do(request)
        warm_s = system.do(requests[-1])["cpu_s"]
        warm_bytes = measure_memory(system)
        time.sleep(PAUSE_S)
        idle_bytes = measure_memory(system)
        paused_s = system.do(requests[-1])["cpu_s"]
    return {
        "idle_gb": round(idle_bytes / 1e9, 2),
        "warm_gb": round(warm_bytes / 1e9, 2),
        "paused_x_warm": round(paused_s / warm_s, 2),
    }


def measure_memory(system: System) -> int:
    """Return the bytes of a cluster's daemons and workers. Shared pages count once."""
    size = 0
    for pid in set(descendants(system.pid())) - {system.pid()}:
        with suppress(psutil.Error):
            size += psutil.Process(pid).memory_full_info().pss
    return size
