"""One system in its own process, which runs one workload after the other.

    python -m jobs_parts.session SYSTEM DATA < NAMES

Each line of its input names a workload, and gets a JSON response: the CPU seconds of this process
and of all that it has started, and a summary of the result. With an empty name it only becomes
ready.

Peers run in an interpreter without peerdisco, so this needs nothing but the standard library.
"""

from __future__ import annotations

import importlib
import json
import os
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from common_parts.process_tree import tree_cpu_s
from jobs_parts.programs import summary

Work = Callable[[], Mapping[Any, Any] | Iterable[bytes]]
"""Returns all that its user wants: a mapping, or sorted lines that need not have been read."""

QUIET_S, QUIET_CPU_S = 0.3, 0.06
SETTLE_S_MAX = 10.0


def main(system: str, data: str) -> None:
    """Respond until the input ends."""
    answers = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # whatever the system prints is not a response
    with importlib.import_module(f"jobs_parts.systems.{system}").session(Path(data)) as works:
        _settle()
        for line in sys.stdin:
            answers.write(json.dumps(_do(works, line.strip())) + "\n")


def _do(works: Mapping[str, Work], name: str) -> dict[str, Any]:
    if not name:
        return {"works": list(works)}
    before, began = tree_cpu_s(os.getpid()), time.perf_counter()
    try:
        result = works[name]()
        seconds = time.perf_counter() - began
        _settle()  # what a system leaves for later is part of its work
        cpu_s = tree_cpu_s(os.getpid()) - before
        return {"cpu_s": cpu_s, "seconds": seconds, "summary": summary(result)}
    except Exception:
        return {"error": traceback.format_exc()}


def _settle() -> None:
    """Wait until the system is almost idle."""
    deadline = time.monotonic() + SETTLE_S_MAX
    used = tree_cpu_s(os.getpid())
    while time.monotonic() < deadline:
        time.sleep(QUIET_S)
        before, used = used, tree_cpu_s(os.getpid())
        if used - before <= QUIET_CPU_S:
            return


if __name__ == "__main__":
    main(*sys.argv[1:])
