"""Measures a task process's own CPU time, memory, and time spent on imports."""

import resource
import sys
from contextlib import suppress
from typing import Any

from peerdisco.spec.reports.timing import Phase

RSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024

_peak_of_earlier_jobs = [0]
"""The peak memory that the system still reports after `reset_peak`, if it cannot reset it."""


def usage() -> tuple[float, int]:
    """Return the CPU seconds and peak memory of this process and its finished children."""
    both = list(map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)))
    cpu_s = sum(figures.ru_utime + figures.ru_stime for figures in both)
    peak_bytes = max(figures.ru_maxrss for figures in both) * RSS_UNIT_BYTES
    return cpu_s, peak_bytes if peak_bytes > _peak_of_earlier_jobs[0] else 0


def reset_peak() -> int:
    """Keep `usage` from reporting the peak memory so far. It reports 0 if the peak is unknown.

    Returns the current memory, or the peak if the system cannot reset it.
    """
    with suppress(OSError), open("/proc/self/clear_refs", "wb", buffering=0) as file:  # Linux
        file.write(b"5")
        return usage()[1]
    _peak_of_earlier_jobs[0] = max(_peak_of_earlier_jobs[0], usage()[1])
    return _peak_of_earlier_jobs[0]


def time_imports() -> None:
    """Install a hook that counts the time of each import towards the task's loading phase.

    This covers imports inside the job's functions.

    No public hook sees an import's end, except `__import__`, which would slow down every `import`
    statement. Python calls this private function only for modules that are not loaded yet.
    """
    machinery = vars(sys.modules["_frozen_importlib"])
    if (load := machinery.get("_find_and_load")) is None:
        return

    def timed(*arguments: Any, **keywords: Any) -> Any:
        with Phase.LOADING:
            return load(*arguments, **keywords)

    # Tracebacks and warnings skip the frames of importlib, which they know by the file's name.
    timed.__code__ = timed.__code__.replace(co_filename=load.__code__.co_filename)
    machinery["_find_and_load"] = timed
