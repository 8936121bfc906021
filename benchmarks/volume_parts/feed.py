"""Measures the CPU time that daemons spend on moving data to and from their tasks.

It is compared with the last release that had no separate data transfer processes (movers).
"""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Callable

from common_parts.releases import check_out
from common_parts.system import SystemFailed
from common_parts.trial import usually
from volume_parts import lines, table
from volume_parts.checks import Digest
from volume_parts.run import Figures, Run, divide

BEFORE = "af11ff38"
SLEEP_S = usually(30, trial=1)


def measure(run: Run) -> Figures:
    """Compare the CPU time of the event loops, and of whole daemons, in a sort and a group-by.

    Storing the inputs is included, except in `cores_fed`, which is the tasks' CPU time per second
    of the event loops' CPU time. That figure charges gossip and other timers to the tasks, although
    their cost follows the elapsed time. `cores_fed_without_timers` subtracts what the loops use
    while every slot runs a sleeping task.
    """
    now: Counter[str] = Counter()
    before: Counter[str] = Counter()
    fed: dict[str, Counter[str]] = {"": Counter(), " before": Counter()}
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
                fed[suffix].update(used)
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
    with run.system() as system:
        system.do("sleep 0")  # The first job opens connections and starts processes.
        asleep = run.measure("feed sleep", system, f"sleep {SLEEP_S}")
    timers_s = fed[""]["seconds"] * asleep["loop_cpu_s"] / asleep["seconds"]
    return {
        "loop_cpu_x_before": divide(now["loop_cpu_s"], before["loop_cpu_s"], digits=3),
        "daemon_cpu_x_before": divide(now["daemon_cpu_s"], before["daemon_cpu_s"]),
        "cores_fed": _cores_fed(fed[""]),
        "cores_fed_without_timers": _cores_fed(fed[""], timers_s),
        "cores_fed_before": _cores_fed(fed[" before"]),
    }


def _cores_fed(used: Counter[str], timers_s: float = 0.0) -> float | None:
    tasks_s = used["cpu_s"] - used["daemon_cpu_s"] - used["client_cpu_s"]
    return divide(tasks_s, max(0.0, used["loop_cpu_s"] - timers_s))
