"""Jobs beside the same work on Ray, Dask, Spark and in a plain Python loop.

    make bench NAME=jobs                                  all of it, about ten minutes
    make bench NAME=jobs ARGS="--size 0.1 --rounds 1"     a quick look
    make bench NAME=jobs ARGS="--only sort,join --peers ray"

Every system runs in a process of its own, with two workers on this machine; peerdisco has three
daemons. They take turns, work by work, and their results must be equal. What counts is the CPU time
of all processes of a system, from the call to the result and until the system is quiet again.
Inputs are generated; those of peerdisco are in its storage before anything is measured.

The last line is one JSON object. For each work, `..._x_loop` is our CPU time over that of the loop,
and `..._x_peer` over that of the best peer; null where nothing was measured. `worker_mb_500` is the
peak memory of a worker process that counts the words of 500 MB with the README's program.

The peers are installed in `.venv/peers` at the first run; Spark needs Java.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from math import isclose
from pathlib import Path
from typing import Any

from common_parts.reference import reference_s
from jobs_parts import data, peers, worker_memory

OURS, LOOP = "peerdisco", "loop"
WORKS = {
    "wordcount": "wordcount",
    "wordcount_combiner": "wordcount",
    "groupby": "groupby",
    "groupby_combiner": "groupby",
    "sort": "sort",
    "join": "join",
    "pagerank": "pagerank",
}
"""The works, and the loop's name for each."""
MEMORY, COLUMNS = "memory", "columns"
COLUMN_KEYS = ("columns_groupby_x_polars", "columns_join_x_polars")
ENVIRONMENT = {
    "PYTHONPATH": str(Path(__file__).parent),
    "PYTHONDONTWRITEBYTECODE": "",  # or each process would compile its libraries again
    "RAY_USAGE_STATS_ENABLED": "0",
}
Costs = dict[str, dict[str, list[float]]]
"""CPU seconds of each run, by work and system."""


class SystemFailed(Exception):
    """A system cannot do a work; the message has what it said."""


class System:
    """The process of one system."""

    def __init__(self, name: str, folder: Path) -> None:
        self.name = name
        program = peers.python() if name in peers.PACKAGES else sys.executable
        self._process = subprocess.Popen(
            [program, "-m", "jobs_parts.session", name, str(folder)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=os.environ | ENVIRONMENT,
        )

    def ask(self, work: str) -> dict[str, Any]:
        """What the process answers. Raises SystemFailed."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with suppress(BrokenPipeError):
            self._process.stdin.write(work + "\n")
            self._process.stdin.flush()
        answer: dict[str, Any] = json.loads(self._process.stdout.readline() or "{}")
        if "error" in answer or not answer:
            raise SystemFailed(f"{self.name}: {answer.get('error', 'its process has ended')}")
        return answer

    def start(self) -> None:
        """Wait until it can work. Raises SystemFailed."""
        self.works = self.ask("")["works"]

    def end(self) -> None:
        """Let the process end what it has started."""
        with suppress(BrokenPipeError):
            self._process.communicate()


def compare(folder: Path, works: Sequence[str], others: Sequence[str], rounds: int) -> Costs:
    """Let all systems do all works in turn.

    Raises SystemFailed, unless it is a peer that fails: the others go on without it.
    """
    costs: Costs = defaultdict(lambda: defaultdict(list))
    with ExitStack() as stack:
        systems: dict[str, System] = {}
        for name in (LOOP, OURS, *others):
            system = systems[name] = System(name, folder)
            stack.callback(system.end)
            with _unless_it_fails(name, systems):
                system.start()
        for work in [*works] * rounds:
            expected: list[float] = []
            for name, system in list(systems.items()):
                with _unless_it_fails(name, systems):
                    answer = system.ask(work if work in system.works else WORKS[work])
                    expected = expected or answer["summary"]
                    if not equal(expected, answer["summary"]):
                        raise SystemFailed(f"{name}: its result of {work} is not that of the loop")
                    costs[work][name].append(answer["cpu_s"])
                    figures = f"{answer['cpu_s']:7.2f} CPU s{answer['seconds']:8.2f} s"
                    print(f"{work:20}{name:12}{figures}", flush=True)
    return costs


@contextmanager
def _unless_it_fails(name: str, systems: dict[str, System]) -> Iterator[None]:
    """Go on without a peer that fails."""
    try:
        yield
    except SystemFailed as error:
        if name in (LOOP, OURS):
            raise
        print(f"from here on without {error}", flush=True)
        del systems[name]


def equal(one: Sequence[float], other: Sequence[float]) -> bool:
    """Whether two summaries agree; sums of fractions depend on their order."""
    return len(one) == len(other) and all(
        a == b or (isinstance(a, float) and isclose(a, b)) for a, b in zip(one, other, strict=True)
    )


def ratios(costs: Costs) -> dict[str, float | None]:
    """Our cost of each work over that of the loop and of the best peer."""
    figures: dict[str, float | None] = {}
    for work in WORKS:
        median = {name: statistics.median(some) for name, some in costs.get(work, {}).items()}
        ours, loop = median.pop(OURS, None), median.pop(LOOP, None)
        figures[f"{work}_x_loop"] = ours and loop and round(ours / loop, 2)
        figures[f"{work}_x_peer"] = ours and (
            round(ours / min(median.values()), 2) if median else None
        )
    return figures


def measure_columns(folder: Path) -> dict[str, float | None]:
    """Jobs on whole columns beside polars."""
    if find_spec("jobs_parts.columns") is None:
        return {}
    from jobs_parts import columns

    return columns.measure(folder)


def main() -> None:
    """Measure, and say so."""
    parts = [*WORKS, MEMORY, COLUMNS]
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default=",".join(parts), help="comma-separated: %(default)s")
    parser.add_argument("--peers", default=",".join(peers.PACKAGES), help="default: %(default)s")
    parser.add_argument("--size", type=float, default=1.0, help="of the inputs, times the usual")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--inputs", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    chosen = options.only.split(",")
    if unknown := set(chosen) - set(parts):
        sys.exit(f"no such work: {', '.join(sorted(unknown))}; there are {', '.join(parts)}")
    before = reference_s()
    print(
        f"load {os.getloadavg()[0]:.1f} on {os.cpu_count()} cores, "
        f"Python {platform.python_version()}, reference {before} s",
        flush=True,
    )
    others = []
    for name in filter(None, options.peers.split(",")):
        if reason := peers.why_not(name):
            print(f"without {name}: {reason}", flush=True)
        else:
            others.append(name)
    figures: dict[str, Any] = dict.fromkeys(("worker_mb_500", *COLUMN_KEYS))
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = (options.inputs or Path(directory)) / f"inputs-{options.size:g}"
        if not folder.exists():
            data.make(folder, options.size)
        works = [work for work in WORKS if work in chosen]
        costs = compare(folder, works, others, options.rounds) if works else {}
        figures = ratios(costs) | figures
        if MEMORY in chosen:
            peak = round(worker_memory.measure(folder))
            print(f"memory of a worker: {peak} MB", flush=True)
            figures["worker_mb_500"] = peak if options.size == 1 else None
        if COLUMNS in chosen:
            figures |= measure_columns(folder)
    figures["reference_s"] = [before, reference_s()]
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
