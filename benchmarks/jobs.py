"""Jobs compared with the same work on Ray, Dask, Spark and in a plain Python loop.

    make bench NAME=jobs                                  all of it, about ten minutes
    make bench NAME=jobs ARGS="--size 0.1 --rounds 1"     a quick look
    make bench NAME=jobs ARGS="--only sort,join --peers ray"

Every system runs in its own process, with two workers on this machine; peerdisco has three
daemons. They take turns, workload by workload, and their results must be equal. What counts is the
CPU time of all processes of a system, from the call to the result and until the system is quiet
again. Inputs are generated; those of peerdisco are in its storage before anything is measured.

The last line is one JSON object. For each workload, `..._x_loop` is our CPU time over that of the
loop, and `..._x_peer` over that of the best peer; null where nothing was measured. `worker_mb_500`
is the peak memory of a worker process that counts the words of 500 MB with the README's program.

The peers are installed in `.venv/peers` at the first run; Spark needs Java. A peer that fails at a
workload, or exceeds `--limit`, loses that figure and is started again for the next workload.

Ray tries public addresses to learn its own. Once the peers are installed, this isolates it from the
network:

    unshare -n sh -c 'ip link set lo up; make bench NAME=jobs'
"""

from __future__ import annotations

import json
import statistics
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, closing
from math import isclose
from pathlib import Path
from typing import Any

from common_parts import peers
from common_parts.options import comparison_parser
from common_parts.reference import print_machine, reference_s
from common_parts.system import WORK_S_MAX, System, SystemFailed
from jobs_parts import columns, data, worker_memory

OURS, LOOP = "peerdisco", "loop"
PEERS = ("ray", "dask", "spark")
WORKS = {
    "wordcount": "wordcount",
    "wordcount_combiner": "wordcount",
    "groupby": "groupby",
    "groupby_combiner": "groupby",
    "sort": "sort",
    "join": "join",
    "pagerank": "pagerank",
}
"""The workloads, and the loop's name for each."""
MEMORY, COLUMNS = "memory", "columns"
Costs = dict[str, dict[str, list[float]]]
"""CPU seconds of each run, by workload and system."""


def compare(
    folder: Path, works: Sequence[str], others: Sequence[str], rounds: int, limit_s: float
) -> Costs:
    """Run every workload on all systems in turn.

    Raises SystemFailed, unless it is a peer that fails: that one does not get that workload again.
    """
    costs: Costs = defaultdict(lambda: defaultdict(list))
    failed: set[tuple[str, str]] = set()
    with ExitStack() as stack:
        systems = [
            stack.enter_context(closing(System("jobs_parts", name, folder, limit_s)))
            for name in (LOOP, OURS, *others)
        ]
        for work in [*works] * rounds:
            expected: list[float] = []
            for system in systems:
                name = system.name
                if (work, name) in failed:
                    continue
                try:
                    answer = _checked(system, work, expected)
                except SystemFailed as error:
                    if name in (LOOP, OURS):
                        raise
                    failed.add((work, name))
                    print(f"{work:20}without {error}", flush=True)
                    continue
                expected = expected or answer["summary"]
                costs[work][name].append(answer["cpu_s"])
                figures = f"{answer['cpu_s']:7.2f} CPU s{answer['seconds']:8.2f} s"
                print(f"{work:20}{name:12}{figures}", flush=True)
    return costs


def _checked(system: System, work: str, expected: Sequence[float]) -> dict[str, Any]:
    """A system's response. Raises SystemFailed, also if the result is not the expected one."""
    answer = system.do(work if work in system.works() else WORKS[work])
    if expected and not equal(expected, answer["summary"]):
        raise SystemFailed(f"{system.name}: its result of {work} is not that of the loop")
    return answer


def equal(one: Sequence[float], other: Sequence[float]) -> bool:
    """Whether two summaries agree; sums of fractions depend on their order."""
    return len(one) == len(other) and all(
        a == b or (isinstance(a, float) and isclose(a, b)) for a, b in zip(one, other, strict=True)
    )


def ratios(costs: Costs) -> dict[str, float | None]:
    """Our cost of each workload over that of the loop and of the best peer."""
    figures: dict[str, float | None] = {}
    for work in WORKS:
        median = {name: statistics.median(some) for name, some in costs.get(work, {}).items()}
        ours, loop = median.pop(OURS, None), median.pop(LOOP, None)
        figures[f"{work}_x_loop"] = ours and loop and round(ours / loop, 2)
        figures[f"{work}_x_peer"] = ours and (
            round(ours / min(median.values()), 2) if median else None
        )
    return figures


def main() -> None:
    """Measure and print the results."""
    parser = comparison_parser(__doc__, [*WORKS, MEMORY, COLUMNS], PEERS, WORK_S_MAX)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--inputs", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    chosen = options.only
    before = print_machine()
    others = peers.available(options.peers)
    figures: dict[str, Any] = dict.fromkeys(("worker_mb_500", *columns.KEYS))
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = (options.inputs or Path(directory)) / f"inputs-{options.size:g}"
        data.make_once(folder, data.make, options.size)
        works = [work for work in WORKS if work in chosen]
        costs = compare(folder, works, others, options.rounds, options.limit) if works else {}
        figures = ratios(costs) | figures
        if MEMORY in chosen:
            peak = round(worker_memory.measure(folder))
            print(f"memory of a worker: {peak} MB", flush=True)
            figures["worker_mb_500"] = peak if options.size == 1 else None
        if COLUMNS in chosen:
            figures |= columns.measure(folder, options.size, options.rounds, options.limit)
    figures["reference_s"] = [before, reference_s()]
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
