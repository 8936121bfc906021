"""Counts the operations that one small job and one task cause.

The simulator counts peerdisco's own operations, and gives the same figures on every machine. `perf`
counts the kernel events of real processes. These figures are null if `perf` is missing or lacks
permission.
"""

import os
import shutil
import subprocess
from collections.abc import Callable
from contextlib import suppress

from common_parts.process_tree import descendants
from common_parts.trial import usually
from scale_parts._cluster import peers_of, three_nodes
from scale_parts._works import run_job, run_tasks

from peerdisco_sim.measure import operations

JOBS = usually(100, trial=1)
TASKS = usually(10_000, trial=10)
EVENTS = {
    "raw_syscalls:sys_enter": "system_calls",
    "page-faults": "page_faults",
    "context-switches": "context_switches",
}


def measure() -> dict[str, object]:
    """Return the operations and the kernel events per job and per task, on three nodes."""
    with three_nodes() as nodes:
        peers = peers_of(nodes)

        def run_jobs() -> None:
            for _ in range(JOBS):
                run_job(peers)

        run_jobs()
        per_job = _count_kernel_events(run_jobs, JOBS)
        per_task = _count_kernel_events(lambda: run_tasks(peers, TASKS), TASKS)
    return {
        "small_job_operations": operations.of_small_job() | per_job,
        "task_operations": operations.of_task() | per_task,
    }


def _count_kernel_events(work: Callable[[], None], units: int) -> dict[str, float | None]:
    """Count the kernel events that this process and its descendants cause during `work`.

    Each count is divided by `units`, such as the number of jobs.
    """
    counts: dict[str, float | None] = dict.fromkeys(EVENTS.values())
    if shutil.which("perf") is None:
        return counts
    processes = ",".join(map(str, [os.getpid(), *descendants(os.getpid())]))
    # perf counts while its command runs. The command prints a line when it starts, and ends when
    # its input is closed.
    command = ["perf", "stat", "-x,", "-e", ",".join(EVENTS), "-p", processes]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([*command, "sh", "-c", "echo; cat"], text=True, **pipes) as perf:
        assert perf.stdout is not None
        if perf.stdout.readline():
            work()
        _, report = perf.communicate()
    for line in report.splitlines():
        with suppress(ValueError, KeyError):  # a message, or an event that is not supported
            count, _, event, *_ = line.split(",")
            counts[EVENTS[event]] = round(int(count) / units, 1)
    return counts
