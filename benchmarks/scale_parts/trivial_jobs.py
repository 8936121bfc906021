"""Measures the latency of trivial jobs, each with two map tasks and one reduce task."""

from scale_parts._cluster import cpu_s, peers_of, sync_ms, three_nodes
from scale_parts._works import run_job

from peerdisco_sim.measure.small_job import measure as syncs_in_series

JOBS = 200
WARM_UP_JOBS = 20


def measure() -> dict[str, object]:
    """Run the jobs one after another, and return their latencies and their CPU time."""
    with three_nodes() as nodes:
        peers = peers_of(nodes)
        for _ in range(WARM_UP_JOBS):
            run_job(peers)
        cpu_before = cpu_s(nodes)
        times = sorted(run_job(peers) for _ in range(JOBS))
        used_s = cpu_s(nodes) - cpu_before
        sync = sync_ms(nodes[0].root)
    return {
        "trivial_p50_ms": round(1000 * times[JOBS // 2], 1),
        "trivial_p99_ms": round(1000 * times[JOBS * 99 // 100], 1),
        "trivial_cpu_ms": round(1000 * used_s / JOBS, 1),
        "trivial_syncs": syncs_in_series(),
        "sync_ms": sync,
    }
