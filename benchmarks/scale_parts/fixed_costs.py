"""Compares the CPU time of a small job, and of an empty task, with an earlier release."""

from __future__ import annotations

from contextlib import closing
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from common_parts import ratios
from common_parts.releases import check_out
from common_parts.system import System
from common_parts.trial import usually

BEFORE = "1054cf1e"
WORKS = {
    "small_job": f"small_jobs {usually(100, trial=1)}",
    "task": f"tasks {usually(10_000, trial=10)}",
}


def measure() -> dict[str, object]:
    """Run both releases alternately, and compare the CPU time of all processes and clients."""
    figures: dict[str, object] = {}
    with TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = Path(directory)
        if not (paths := check_out(BEFORE, folder)):
            return {f"{key}_x_before": None for key in WORKS}
        with (
            closing(System("scale_parts", "peerdisco", folder)) as now,
            closing(System("scale_parts", "peerdisco", folder, paths=paths)) as before,
        ):
            for key, work in WORKS.items():
                ours, theirs = (partial(_cpu_s, system, work) for system in (now, before))
                ratio = ratios.measure(ours, theirs, usually(ratios.ROUNDS_MAX, trial=1))
                figures |= ratios.report(f"{key}_x_before", ratio)
    return figures


def _cpu_s(system: System, work: str) -> float:
    return float(system.do(work)["cpu_s"])
