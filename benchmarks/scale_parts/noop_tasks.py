"""Measures the system's overhead per task, with 20,000 tasks that do nothing."""

import time

from scale_parts._cluster import cpu_s, peers_of, three_nodes
from scale_parts._works import run_tasks

TASKS = 20_000
WARM_UP_TASKS = 1_000


def measure() -> dict[str, object]:
    """Run the empty tasks, and return the CPU time per task and the tasks per second.

    Tasks share processes where the job allows it, and all their outcomes are committed.
    """
    with three_nodes() as nodes:
        peers = peers_of(nodes)
        run_tasks(peers, WARM_UP_TASKS)
        cpu_before = cpu_s(nodes)
        began = time.monotonic()
        run_tasks(peers, TASKS)
        took_s = time.monotonic() - began
        used_s = cpu_s(nodes) - cpu_before
    return {
        "noop_cpu_ms": round(1000 * used_s / TASKS, 3),
        "noop_per_s": round(TASKS / took_s),
    }
