"""What `cache=True` and `resume` cost and save, for a count of requests by page over 1 GB of log.

    make bench NAME=reuse                                  about four minutes
    make bench NAME=reuse ARGS="--size 0.1 --rounds 1"     a quick look

Three daemons have the log in a tag. Each round measures these runs of a job with a combiner:

    plain     without the cache
    first     with an empty cache
    same      once more
    grown     after 1 % more lines were added to the tag
    resumed   after a run without the cache has failed at the last line of its last map

What counts is the CPU time of all processes, from the call to the result and until the cluster is
quiet again. Every result must equal a count in plain Python. A log of less than 1 GB has smaller
chunks, and so as many maps.

The last line is one JSON object, with ratios of the medians.
"""

from __future__ import annotations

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
    expected = log.expected(folder)
    runs: dict[str, list[float]] = defaultdict(list)
    with closing(System("reuse_parts", OURS, folder)) as system:
        for step, result in ROUND * rounds:
            response = system.do(step)
            if result is None:
                continue
            if response["summary"] != expected[result]:
                raise SystemExit(f"the result of the run {step!r} is not that of plain Python")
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
    parser.add_argument("--size", type=float, default=1.0, help="of the log, in GB")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--inputs", type=Path, help="a folder that keeps them for the next run")
    options = parser.parse_args()
    before = print_machine()
    with tempfile.TemporaryDirectory(prefix="peerdisco-bench-") as directory:
        folder = (options.inputs or Path(directory)) / f"log-{options.size:g}"
        make_once(folder, log.make, options.size)
        cpu_s = measure(folder, options.rounds)
    figures: dict[str, Any] = {f"{a}_x_{b}": round(cpu_s[a] / cpu_s[b], 3) for a, b in RATIOS}
    figures |= {f"{step}_cpu_s": round(seconds, 2) for step, seconds in cpu_s.items()}
    print(json.dumps(figures | {"gigabytes": options.size, "reference_s": [before, reference_s()]}))


if __name__ == "__main__":
    main()
