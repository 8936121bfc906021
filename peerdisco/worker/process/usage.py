"""Measures a task process's own CPU time, memory, and time spent on imports."""

from __future__ import annotations

import resource
import sys
from typing import Any

from peerdisco.spec.reports.timing import Phase

RSS_UNIT_BYTES = 1 if sys.platform == "darwin" else 1024


def usage() -> tuple[float, int]:
    """Return the CPU seconds and peak memory of this process and its finished children."""
    both = list(map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)))
    cpu_s = sum(figures.ru_utime + figures.ru_stime for figures in both)
    return cpu_s, max(figures.ru_maxrss for figures in both) * RSS_UNIT_BYTES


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
