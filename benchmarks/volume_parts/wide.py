"""Measures the overhead of a shuffle with many map tasks and partitions but almost no data."""

from math import isqrt

from volume_parts.run import Figures, Run, divide

RECORDS = 1_000_000
"""The number of shuffled records, which is the number of map tasks times the partitions."""


def measure(run: Run) -> Figures:
    """Return peerdisco's CPU time relative to Spark, and the largest daemon's peak memory."""
    tasks = isqrt(run.scaled(RECORDS))
    work = f"wide {tasks}"

    def check(counts: list[int]) -> bool:
        return counts == [tasks] * tasks

    with run.system() as system:
        ours = run.measure("wide", system, work, check)
    spark = run.best_cpu_s("wide", ["spark"], work, check)
    return {"wide_1000_x_spark": divide(ours["cpu_s"], spark), "wide_daemon_mb": ours["daemon_mb"]}
