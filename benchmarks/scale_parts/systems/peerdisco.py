"""The minimal workloads on three peerdisco daemons, of this release or of an earlier one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from common_parts.session import Work
from scale_parts._cluster import peers_of, three_nodes
from scale_parts._works import run_job, run_tasks


@contextmanager
def session(_data: Path) -> Iterator[Mapping[str, Work]]:
    """Start the cluster, and yield its workloads by name. Each workload takes a count."""
    with three_nodes() as nodes:
        peers = peers_of(nodes)

        def small_jobs(count: str) -> None:
            for _ in range(int(count)):
                run_job(peers)

        yield {"small_jobs": small_jobs, "tasks": lambda count: run_tasks(peers, int(count))}
