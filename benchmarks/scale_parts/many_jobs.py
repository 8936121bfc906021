"""Runs 300 small jobs at once, on real daemons and on simulated machines."""

import time
from concurrent.futures import ThreadPoolExecutor

from scale_parts._cluster import peers_of, three_nodes
from scale_parts._works import run_job

from peerdisco_sim.measure.many_jobs import measure as simulate
from peerdisco_sim.measure.meter import Meter

JOBS = 300


def measure() -> dict[str, object]:
    """Submit all jobs at once, and measure the total time and how often nodes are suspected."""
    with three_nodes() as nodes:
        peers = peers_of(nodes)
        run_job(peers)
        began = time.monotonic()
        with ThreadPoolExecutor(JOBS) as clients:
            list(clients.map(lambda _: run_job(peers), range(JOBS)))
        took_s = time.monotonic() - began
        logs = [node.log.read_text(errors="replace") for node in nodes]
    finished = simulate(JOBS, Meter())
    return {
        "jobs_300_s": round(took_s, 1),
        "jobs_300_suspicions": sum(log.count("state=SUSPECT") for log in logs),
        "sim_jobs_300_s": finished.makespan_s,
        "sim_jobs_300_cpu_ms": finished.cpu_ms,
    }
