"""20,000 tasks that do nothing: what the system itself costs for each."""

from __future__ import annotations

import time

from scale_parts._cluster import cpu_s, peers_of, three_nodes

from peerdisco.client import Job

TASKS = 20_000
WARM_UP_TASKS = 1_000


def run_tasks(peers: str, tasks: int) -> None:
    """Run a job of so many tasks."""
    job = Job("noop", peer=peers).run(input=["raw://x"] * tasks, map=lambda entry, params: ())
    job.wait()
    [stage] = job.status().stages
    assert stage.done == tasks


def measure() -> dict[str, object]:
    """Tasks share processes where the job allows it, and all outcomes are committed."""
    with three_nodes() as nodes:
        peers = peers_of(nodes)
        run_tasks(peers, WARM_UP_TASKS)
        cpu_before, began = cpu_s(nodes), time.monotonic()
        run_tasks(peers, TASKS)
        took_s, used_s = time.monotonic() - began, cpu_s(nodes) - cpu_before
    return {
        "noop_cpu_ms": round(1000 * used_s / TASKS, 3),
        "noop_per_s": round(TASKS / took_s),
    }
