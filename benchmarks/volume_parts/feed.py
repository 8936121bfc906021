"""Measures the CPU time that daemons spend on moving data to and from their tasks.

It is compared with the last release that had no separate data transfer processes (movers).
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable

from common_parts.releases import check_out
from common_parts.system import SystemFailed
from volume_parts import lines, table
from volume_parts.checks import Digest
from volume_parts.run import Figures, Run, divide

BEFORE = "af11ff38"


def measure(run: Run) -> Figures:
    """Compare the CPU time of the event loops, and of whole daemons, in a sort and a group-by.

    Storing the inputs is included, except in `loop_ms_per_task`, which is the CPU time of the
    busiest event loop for each task. That time includes gossip and other timers.
    """
    now: Counter[str] = Counter()
    before: Counter[str] = Counter()
    jobs: dict[str, Counter[str]] = {"": Counter(), " before": Counter()}
    releases = [("", [], now)]
    if paths := check_out(BEFORE, run.folder):
        releases.append((" before", paths, before))

    def compare(label: str, store: str, work: str, is_right: Callable[[], bool]) -> None:
        for suffix, paths, total in releases:
            with run.system(paths=paths) as system:
                total.update(run.measure(f"feed {store}{suffix}", system, store))
                system.do("write_to_tag")
                used = run.measure(f"feed {label}{suffix}", system, work)
                total.update(used)
                jobs[suffix].update(used, tasks=sum(system.do("tasks")["summary"]))
                run.output.mkdir()
                system.do("download")
            if not is_right():
                raise SystemFailed(f"peerdisco: the result of {label}{suffix} is wrong")
            shutil.rmtree(run.output)
        shutil.rmtree(run.input)

    ordered = sum(lines.write(run, lines.LARGE_FILES), Digest()), True
    compare("sort", "chunk", f"sort {lines.LARGE_FILES}", lambda: lines.read(run.output) == ordered)
    groups = table.write(run)
    compare("table", "push", "table", lambda: table.read(run.output) == groups)
    return {
        "loop_cpu_x_before": divide(now["loop_cpu_s"], before["loop_cpu_s"], digits=3),
        "daemon_cpu_x_before": divide(now["daemon_cpu_s"], before["daemon_cpu_s"]),
        "loop_ms_per_task": _compute_loop_ms(jobs[""]),
        "loop_ms_per_task_before": _compute_loop_ms(jobs[" before"]),
    }


def _compute_loop_ms(used: Counter[str]) -> float | None:
    return divide(1000 * used["busiest_loop_cpu_s"], used["tasks"])
