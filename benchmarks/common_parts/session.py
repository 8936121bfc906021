"""The child process that starts one benchmarked system, and runs its workloads on request.

    python -m common_parts.session MODULE DATA < NAMES

The module's `session(data)` starts the system and yields its workloads. Each input line names a
workload, followed by any arguments. The response is a line of JSON with the CPU seconds of this
process and its descendants, and a summary of the result. For an empty line, the response lists the
workloads, which shows that the system is ready.

Other systems run in an interpreter without peerdisco, so this uses only the standard library.
"""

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
"""A function that runs a workload and returns its complete result.

The result is a mapping, or an iterable of sorted lines that may be read lazily. A list is taken as
an already computed summary, and None means that the result was written elsewhere.
"""

QUIET_S = 0.3
QUIET_CPU_S = 0.06
"""A system counts as idle once it uses at most this much CPU time within QUIET_S."""
SETTLE_S_MAX = usually(10, trial=1)


def main(module: str, data: str) -> None:
    """Start the system, and run the workloads that standard input names until the input ends."""
    answers = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # keep whatever the system prints out of the responses
    with importlib.import_module(module).session(Path(data)) as works:
        _wait_until_idle()
        for line in sys.stdin:
            answers.write(json.dumps(_run_workload(works, *line.split())) + "\n")


def _run_workload(works: Mapping[str, Work], name: str = "", *arguments: str) -> dict[str, Any]:
    if not name:
        return {"works": list(works)}
    before = tree_cpu_s(os.getpid())
    began = time.perf_counter()
    try:
        result = works[name](*arguments)
        seconds = time.perf_counter() - began
        _wait_until_idle()  # count the work that a system defers until after its result
        cpu_s = tree_cpu_s(os.getpid()) - before
        return {"cpu_s": cpu_s, "seconds": seconds, "summary": summary(result)}
    except Exception:
        return {"error": traceback.format_exc()}


def summary(result: Result) -> list[Any]:
    """Return a few counts and checksums that identify a result, for comparing systems.

    Raises ValueError if the result consists of lines that are not sorted.
    """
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


def _wait_until_idle() -> None:
    """Wait until the system is almost idle."""
    deadline = time.monotonic() + SETTLE_S_MAX
    used = tree_cpu_s(os.getpid())
    while time.monotonic() < deadline:
        time.sleep(QUIET_S)
        before = used
        used = tree_cpu_s(os.getpid())
        if used - before <= QUIET_CPU_S:
            return


if __name__ == "__main__":
    main(*sys.argv[1:])
