"""Measures the overhead of `packages` for a small job, once its environment is built."""

import os
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

from common_parts import ratios
from common_parts.clusters import peerdisco_cluster
from common_parts.process_tree import tree_cpu_s
from common_parts.trial import usually

import peerdisco
from peerdisco.client.errors import BadJob

JOBS = 100
JOBS_MIN = usually(5, trial=3)
QUIET_S = 1.0
"""How long to wait after the last job, since nodes archive a job after returning its results."""
KINDS: dict[str, dict[str, Any]] = {
    "plain": {},
    "packages": {"packages": ["cloudpickle"]},
    "wheels": {"packages": ["cloudpickle"], "wheels": True},
}


def measure(size: float, rounds_max: int) -> dict[str, ratios.Ratio | None]:
    """Measure the CPU overhead of the job options `packages` and `wheels`.

    Each result is a ratio to the CPU time of jobs without these options.

    The result is empty if uv or a package index is not available.
    """
    jobs = max(JOBS_MIN, round(JOBS * size))
    with peerdisco_cluster("--slots", "1") as nodes:
        cluster = peerdisco.connect(nodes[0].http)
        try:
            for options in KINDS.values():  # until every node has started workers of each kind
                list(peerdisco.map(time.sleep, [0.3] * 3 * len(nodes), peer=cluster, **options))
                _run(cluster, options, JOBS_MIN)
        except BadJob as error:
            print(f"{'environment':20}skipped: {error}", flush=True)
            return {}

        def cost(kind: str) -> float:
            before = tree_cpu_s(os.getpid())
            _run(cluster, KINDS[kind], jobs)
            used = (tree_cpu_s(os.getpid()) - before) / jobs
            print(f"{'environment':20}{kind:12}{1000 * used:7.1f} CPU ms", flush=True)
            return used

        return {
            kind: ratios.measure(partial(cost, kind), partial(cost, "plain"), rounds_max)
            for kind in ("wheels", "packages")  # wheels first, while their upload is recent
        }


def _run(cluster: Any, options: dict[str, Any], jobs: int) -> None:
    def length(entry: str, _: object) -> Iterator[tuple[str, int]]:
        yield entry, len(entry)

    for _ in range(jobs):
        job = peerdisco.Job(peer=cluster).run(input=["raw://word"], map=length, **options)
        assert list(job.result()) == [("word", 4)]
    time.sleep(QUIET_S)
