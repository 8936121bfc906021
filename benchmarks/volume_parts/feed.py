"""Measures the CPU time that daemons spend on moving data to and from their tasks."""

import shutil
from collections import Counter
from collections.abc import Callable

from common_parts.system import SystemFailed
from volume_parts import lines, table
from volume_parts.checks import Digest
from volume_parts.run import Figures, Run, divide


def measure(run: Run) -> Figures:
    """Measure the CPU time of the busiest event loop for each task of a sort and a group-by.

    That time includes gossip and other timers.
    """
    jobs: Counter[str] = Counter()

    def run_job(label: str, store: str, work: str, is_right: Callable[[], bool]) -> None:
        with run.system() as system:
            run.measure(f"feed {store}", system, store)
            system.do("write_to_tag")
            used = run.measure(f"feed {label}", system, work)
            jobs.update(used, tasks=sum(system.do("tasks")["summary"]))
            run.output.mkdir()
            system.do("download")
        if not is_right():
            raise SystemFailed(f"peerdisco: the result of {label} is wrong")
        shutil.rmtree(run.output)
        shutil.rmtree(run.input)

    ordered = sum(lines.write(run, lines.LARGE_FILES), Digest()), True
    run_job("sort", "chunk", f"sort {lines.LARGE_FILES}", lambda: lines.read(run.output) == ordered)
    groups = table.write(run)
    run_job("table", "push", "table", lambda: table.read(run.output) == groups)
    return {"loop_ms_per_task": divide(1000 * jobs["busiest_loop_cpu_s"], jobs["tasks"])}
