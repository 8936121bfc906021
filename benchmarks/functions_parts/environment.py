"""What a small job costs in an environment that the nodes have, beside one without `packages`."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from statistics import median
from typing import Any

from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import tree_cpu_s
from common_parts.trial import usually

import peerdisco
from peerdisco.client.errors import BadJob

JOBS, JOBS_MIN = 100, usually(5, trial=3)
QUIET_S = 1.0
"""Nodes archive a job after its client has the results."""
KINDS: dict[str, dict[str, Any]] = {
    "plain": {},
    "packages": {"packages": ["cloudpickle"]},
    "wheels": {"packages": ["cloudpickle"], "wheels": True},
}


def measure(size: float, rounds: int) -> dict[str, float]:
    """CPU time of all processes over that of plain jobs, by kind; empty without uv or an index."""
    used: dict[str, list[float]] = {kind: [] for kind in KINDS}
    jobs = max(JOBS_MIN, round(JOBS * size))
    with peerdisco_cluster("--slots", "1") as nodes:
        cluster = peerdisco.connect(nodes[0].http)
        try:
            for options in KINDS.values():  # until every node has started workers of each kind
                list(peerdisco.map(time.sleep, [0.3] * 3 * len(nodes), peer=cluster, **options))
                _run(cluster, options, JOBS_MIN)
        except BadJob as error:
            print(f"{'environment':20}left out: {error}", flush=True)
            return {}
        for kind in [*KINDS] * rounds:
            before = tree_cpu_s(os.getpid())
            _run(cluster, KINDS[kind], jobs)
            used[kind].append((tree_cpu_s(os.getpid()) - before) / jobs)
            print(f"{'environment':20}{kind:12}{1000 * used[kind][-1]:7.1f} CPU ms", flush=True)
    return {kind: round(median(used[kind]) / median(used["plain"]), 2) for kind in KINDS}


def _run(cluster: Any, options: dict[str, Any], jobs: int) -> None:
    def length(entry: str, _: object) -> Iterator[tuple[str, int]]:
        yield entry, len(entry)

    for _ in range(jobs):
        job = peerdisco.Job(peer=cluster).run(input=["raw://word"], map=length, **options)
        assert list(job.result()) == [("word", 4)]
    time.sleep(QUIET_S)
