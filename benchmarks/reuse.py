"""Measures what `cache=True` and `resume` cost and save, for a job that reads a 1 GB log.

    make bench NAME=reuse                                  about four minutes
    make bench NAME=reuse ARGS="--size 0.1 --rounds 1"     a quick run

Three daemons store the log in a tag. The job counts the requests for each page, with a combiner.
Each round measures these runs:

    plain     Without the cache.
    first     With an empty cache.
    same      With the cache, on the same input.
    grown     With the cache, after 1 % more lines were added to the tag.
    resumed   Resuming a run without the cache that failed on the last line of its last map task.

The cost is the CPU time of all processes, from the call until the result has arrived and the
cluster is idle again. Every result must equal a count in plain Python. A log of less than 1 GB is
split into smaller chunks, so that the number of map tasks stays the same.

The last line of output is a JSON object with the ratios of the medians.
"""

import argparse
import json
import tempfile
from collections import defaultdict
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import Any

from common_parts.comparison import OURS
from common_parts.reference import print_machine, reference_s
from common_parts.system import System
from jobs_parts.data import make_once
from reuse_parts import log

ROUND = (
    ("reset", None),
    ("plain", "log"),
    ("first", "log"),
    ("same", "log"),
    ("grow", None),
    ("grown", "grown"),
    ("reset", None),
    ("fail", None),
    ("resumed", "log"),
)
"""The steps of a round, each with the key of its expected result, or None for a setup step."""
RATIOS = (("first", "plain"), ("same", "first"), ("grown", "first"), ("resumed", "first"))


def measure(folder: Path, rounds: int) -> dict[str, float]:
    """Run the rounds, and return the median CPU seconds of each measured step."""
    expected = log.read_expected(folder)
    runs: dict[str, list[float]] = defaultdict(list)
    with closing(System("reuse_parts", OURS, folder)) as system:
        for step, result in ROUND * rounds:
            response = system.do(step)
            if result is None:
                continue
            if response["summary"] != expected[result]:
                raise SystemExit(f"the result of the run {step!r} differs from the count in Python")
            runs[step].append(response["cpu_s"])
            print(
                f"{step:12}{response['cpu_s']:7.2f} CPU s{response['seconds']:8.2f} s", flush=True
            )
    return {step: median(cpu_seconds) for step, cpu_seconds in runs.items()}


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--size", type=float, default=1.0, help="size of the log in GB")
    parser.add_argument("--rounds", type=int, default=3, help="repetitions of each run")
    parser.add_argument("--inputs", type=Path, help="a folder that caches the generated inputs")
    options = parser.parse_args()
    before = print_machine()
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = (options.inputs or Path(directory)) / f"log-{options.size:g}"
        make_once(folder, log.make, options.size)
        cpu_s = measure(folder, options.rounds)
    figures: dict[str, Any] = {
        f"{step}_x_{base}": round(cpu_s[step] / cpu_s[base], 3) for step, base in RATIOS
    }
    figures |= {f"{step}_cpu_s": round(seconds, 2) for step, seconds in cpu_s.items()}
    print(json.dumps(figures | {"gigabytes": options.size, "reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
