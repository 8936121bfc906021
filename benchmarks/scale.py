"""Measures how far peerdisco scales, and the fixed costs of small jobs and tasks.

    make bench NAME=scale                               all parts
    make bench NAME=scale ARGS="--only big_job,..."     selected parts

Each part is a file in `scale_parts/`, whose function `measure` takes no arguments and returns a
dictionary of figures. The parts run one at a time, each in its own process. The last line of output
is a JSON object with all figures. `reference_s` shows the machine's speed before and after.
"""

import argparse
import importlib
import json
import multiprocessing
import sys
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from common_parts.reference import print_machine, reference_s

PARTS = sorted(path.stem for path in (Path(__file__).parent / "scale_parts").glob("[a-z]*.py"))


def run(part: str) -> dict[str, object]:
    """Import one part of the benchmark, run it, and return its figures."""
    measure: Callable[[], dict[str, object]] = importlib.import_module(
        f"scale_parts.{part}"
    ).measure
    return measure()


def main() -> None:
    """Measure and print the results."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default=",".join(PARTS), help="comma-separated parts")
    parts = parser.parse_args().only.split(",")
    unknown = [part for part in parts if part not in PARTS]
    if unknown:
        sys.exit(f"unknown part: {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    before = print_machine()
    figures: dict[str, object] = {}
    for part in parts:
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            part_figures = pool.submit(run, part).result()
        print(f"{part}: {json.dumps(part_figures)}", flush=True)
        figures |= part_figures
    figures["reference_s"] = [before, reference_s()]
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
