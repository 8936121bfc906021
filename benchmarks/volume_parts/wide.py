"""A shuffle of many maps and many partitions with hardly any data: all its cost is overhead."""

from __future__ import annotations

from math import isqrt

from volume_parts.run import Figures, Run, ratio

RECORDS = 1_000_000
"""Maps times partitions."""


def measure(run: Run) -> Figures:
    """Our CPU time over that of Spark, and the memory of the largest daemon."""
    tasks = isqrt(run.scaled(RECORDS))
    work = f"wide {tasks}"

    def check(counts: list[int]) -> bool:
        return counts == [tasks] * tasks

    with run.system() as system:
        ours = run.measure("wide", system, work, check)
    spark = run.best_cpu_s("wide", ["spark"], work, check)
    return {"wide_1000_x_spark": ratio(ours["cpu_s"], spark), "wide_daemon_mb": ours["daemon_mb"]}
