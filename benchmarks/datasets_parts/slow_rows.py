"""Times a slow function over the rows of a small file, with `Dataset.map` and `peerdisco.map`."""

import time
from collections.abc import Callable, Iterable
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

from common_parts.system import SystemFailed

import peerdisco
from peerdisco.demo.nodes import daemons

ROWS = 2000
SLEEP_S = 0.05
SLOTS = 8


def measure_slow_rows(options: Any) -> dict[str, float]:
    """Time `Dataset.map` and `peerdisco.map` alternately, on one node with warm workers."""
    numbers = list(range(max(SLOTS, round(ROWS * options.size))))
    rows = [{"n": number} for number in numbers]
    sleep_s = SLEEP_S

    def wait(row: dict[str, int]) -> int:
        time.sleep(sleep_s)
        return row["n"]

    def measure(name: str, work: Callable[[], Iterable[int]]) -> float:
        began = time.monotonic()
        if list(work()) != numbers:
            raise SystemFailed(f"wrong result for {name}")
        seconds = time.monotonic() - began
        print(f"{name:32}{seconds:8.3f} s", flush=True)
        return seconds

    with (
        TemporaryDirectory(prefix="peerdisco-bench-") as directory,
        daemons(Path(directory), 1, ("--slots", str(SLOTS))) as (node,),
    ):
        path = Path(directory, "rows.csv")
        path.write_text("n\n" + "".join(f"{number}\n" for number in numbers))
        table = peerdisco.read(path, peer=node.http)
        # Warm up the workers for both kinds of job.
        table.map(dict).collect()
        list(peerdisco.map(dict, rows[:SLOTS], peer=node.http))
        ratios = [
            measure("slow_rows", lambda: table.map(wait, parallel=True).collect())
            / measure("slow_map", lambda: peerdisco.map(wait, rows, peer=node.http))
            for _ in range(options.rounds)
        ]
    return {"slow_rows_x_map": round(median(ratios), 2)}
