"""One system in its own process, which runs one workload after the other.

    python -m common_parts.session MODULE DATA < NAMES

The module's `session(data)` starts the system and yields its workloads. Each line of the input
names one, with its arguments if it has any, and gets a JSON response: the CPU seconds of this
process and of all that it has started, and a summary of the result. With an empty line it only
becomes ready.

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
from zlib import crc32

from common_parts.process_tree import tree_cpu_s
from common_parts.trial import usually

Result = Mapping[Any, Any] | Iterable[bytes] | list[Any] | None
Work = Callable[..., Result]
"""Returns all that its user wants: a mapping, or sorted lines that need not have been read. A list
is its own summary, and None means that the result is elsewhere."""

QUIET_S, QUIET_CPU_S = 0.3, 0.06
SETTLE_S_MAX = usually(10, trial=1)


def main(module: str, data: str) -> None:
    """Respond until the input ends."""
    answers = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # whatever the system prints is not a response
    with importlib.import_module(module).session(Path(data)) as works:
        _settle()
        for line in sys.stdin:
            answers.write(json.dumps(_do(works, *line.split())) + "\n")


def _do(works: Mapping[str, Work], name: str = "", *arguments: str) -> dict[str, Any]:
    if not name:
        return {"works": list(works)}
    before, began = tree_cpu_s(os.getpid()), time.perf_counter()
    try:
        result = works[name](*arguments)
        seconds = time.perf_counter() - began
        _settle()  # what a system leaves for later is part of its work
        cpu_s = tree_cpu_s(os.getpid()) - before
        return {"cpu_s": cpu_s, "seconds": seconds, "summary": summary(result)}
    except Exception:
        return {"error": traceback.format_exc()}


def summary(result: Result) -> list[Any]:
    """A few numbers that distinguish results. Raises ValueError for lines that are not sorted."""
    if result is None or isinstance(result, list):
        return result or []
    if isinstance(result, Mapping):
        checks = (crc32(str(key).encode()) * value for key, value in result.items())
        return [len(result), sum(result.values()), sum(checks)]
    count = total = 0
    last = b""
    for line in result:
        if line < last:
            raise ValueError(f"{line!r} comes after {last!r}")
        last = line
        count += 1
        total += crc32(line)
    return [count, total]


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
