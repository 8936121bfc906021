"""Measures the cost of machine failures for one program on peerdisco, Dask, Ray and Spark.

    make bench NAME=failures ARGS="--results runs.jsonl"    everything, which takes hours
    make bench NAME=failures ARGS="--only ours"
    make bench NAME=failures ARGS="--only table --systems peerdisco,ray --rows first --rounds 1"

Each cluster has three emulated machines. The part `table` runs each kind of fault (a row of the
results table) on each system. The part `ours` runs peerdisco 40 times, and each time loses a random
machine at a random time. `benchmarks/README.md` describes the method, and `failures_parts/rows.py`
the faults.

The last line of output is a JSON object with these figures:

    wrong_runs      The number of runs of `ours` without the exact result. The target is 0.
    no_fault_s      Our median delay without a fault. The target is at most 1.5.
    lost_s          The longest delay of the 40 runs beyond the ideal schedule. The target is at
                    most 10.
    behind_peer_s   The largest amount by which our median delay exceeds that of the best other
                    system with an exact result, over the faults that peerdisco survives. The last
                    row, which needs an operator, is left out. The target is at most 1.

The benchmark needs root, iproute2 and e2fsprogs. Ray needs Debian's redis-server, and Spark needs
Java and libzookeeper-java. The machines have no route to the outside. Each run reports how busy the
cores were. With `--parallel`, do not trust a run in which they were almost always busy.
"""

import argparse
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Lock

from common_parts import peers
from common_parts.options import add_list_option
from common_parts.reference import print_machine, reference_s
from failures_parts import results, run
from failures_parts.results import OURS, Case, Result
from failures_parts.rows import RANDOM, ROWS
from failures_parts.system import NotMeasured, interrupted
from failures_parts.systems.dask import Dask
from failures_parts.systems.peerdisco import Peerdisco, QuicklyFormedPeerdisco
from failures_parts.systems.ray import Ray
from failures_parts.systems.spark import Spark

SYSTEMS = {OURS: Peerdisco, "dask": Dask, "ray": Ray, "spark": Spark}
PARTS = ("ours", "table")
STAGGER_S = 6.0
"""The shortest time between the starts of two clusters, since starting needs the most CPU time."""


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add_list_option(parser, "--only", PARTS, "the parts to run")
    add_list_option(parser, "--systems", SYSTEMS, "the systems to measure")
    add_list_option(parser, "--rows", ROWS, "the faults to inject")
    add = parser.add_argument
    add("--rounds", type=int, default=3, help="runs for each system and fault (%(default)s)")
    add("--runs", type=int, default=40, help="number of runs in the part `ours` (%(default)s)")
    add("--seed", type=int, default=1, help="random seed for the faults (%(default)s)")
    add("--limit", type=float, default=180, help="the program's timeout in seconds (%(default)s)")
    add("--parallel", type=int, default=1, help="clusters that run at the same time (%(default)s)")
    add("--results", type=Path, help="a file that keeps finished runs, which are not repeated")
    add("--logs", type=Path, help="a folder that receives the logs of each run")
    return parser.parse_args()


def list_cases(options: argparse.Namespace, systems: list[str]) -> list[Case]:
    """List the benchmark runs to perform, in order.

    Each round comes before the next, so that the results table is as complete as possible if the
    benchmark is interrupted.
    """
    cases = []
    if "ours" in options.only and OURS in systems:
        cases += [Case(OURS, RANDOM, options.seed, number) for number in range(options.runs)]
    if "table" in options.only:
        cases += [
            Case(system, row, options.seed, number)
            for number in range(options.rounds)
            for system in systems
            for row in options.rows
        ]
    return cases


def find_systems(options: argparse.Namespace) -> list[str]:
    """Return the chosen systems that can run, and print why the others cannot."""
    usable = []
    for name in options.systems:
        if name != OURS and "table" not in options.only:
            continue
        if package := SYSTEMS[name].find_missing():
            print(f"skipping {name}: run `apt-get install {package}`", flush=True)
        elif name == OURS or peers.available([name]):
            usable.append(name)
    return usable


def measure_all(cases: list[Case], options: argparse.Namespace) -> list[Result]:
    """Run the cases, and return the finished ones, even after Ctrl-C."""
    finished = []
    starting = Lock()
    saving = Lock()
    next_start_at = 0.0

    def measure(case: Case) -> None:
        nonlocal next_start_at
        with starting:
            if interrupted.wait(max(0, next_start_at - time.monotonic())):
                return
            next_start_at = time.monotonic() + STAGGER_S
        began_at = time.monotonic()
        title = f"{case.system}, {case.row}, round {case.round + 1}"
        system = QuicklyFormedPeerdisco if case.row == RANDOM else SYSTEMS[case.system]
        try:
            result = run.measure(case, system, options.limit, options.logs)
        except (NotMeasured, OSError) as error:
            print(f"{title}: not measured: {error}", flush=True)
            return
        with saving:
            finished.append(result)
            if options.results:
                results.save(options.results, result)
            print(
                f"{title}: {result.verdict}, lost {result.lost_s} s, repeated "
                f"{result.repeated_tasks} tasks, {result.steps} steps (cores {result.busy:.0%} "
                f"busy, {time.monotonic() - began_at:.0f} s in total)",
                flush=True,
            )

    with ThreadPoolExecutor(options.parallel) as pool:
        try:
            list(pool.map(measure, cases))
        except KeyboardInterrupt:
            print("interrupted: removing the clusters", flush=True)
        finally:
            interrupted.set()
    return finished


def main() -> None:
    """Measure and print the results."""
    options = parse_options()
    if os.geteuid():
        sys.exit("This benchmark needs root, because it creates namespaces.")
    before = print_machine()
    saved = results.load(options.results, options.seed) if options.results else {}
    cases = [case for case in list_cases(options, find_systems(options)) if case not in saved]
    finished = measure_all(cases, options)
    everything = [*saved.values(), *finished]
    print(results.format_table(everything, {name: kind.SERVICES for name, kind in SYSTEMS.items()}))
    figures = results.compute_keys(everything) | {"not_measured": len(cases) - len(finished)}
    print(json.dumps({**figures, "reference_s": [before, reference_s()]}))
    sys.exit(len(finished) < len(cases))


if __name__ == "__main__":
    main()
