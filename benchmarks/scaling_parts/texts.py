"""Compares a group-by over one large text file at `file://` with an earlier release.

The figures are those of the worse format, CSV or JSON Lines. No schema is declared.

    text_split_speedup       The earlier release's modelled time at 10 Gbit/s, over ours.
    text_split_cpu_x_before  Our measured CPU time, over that release's.
"""

from __future__ import annotations

import csv
import io
import json
import random
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import Any

from common_parts.comparison import OURS, are_equal
from common_parts.ratios import in_turn
from common_parts.system import System
from common_parts.trial import usually
from jobs_parts.data import make_once
from scaling_parts.model import Trace, compute_elapsed
from scaling_parts.releases import Pair
from scaling_parts.running import PACKAGE, Workloads, describe

FILE_BYTES = usually(2_000_000_000, trial=50_000_000)
FILES = ("orders.csv", "orders.jsonl")
DISTINCT_ROWS = 50_000
"""A file repeats these rows, because generating each row would take longer than the benchmark."""
NOTES = ("", "gift", "leave at the door", "call first, then ring", 'marked "fragile"', "two\nlines")


def measure_texts(options: Any, earlier: Sequence[Path]) -> dict[str, Any]:
    """Return the figures. Each cluster first runs the query on the CSV file to warm up."""
    folder = options.inputs / f"texts-{options.size:g}"
    make_once(folder, _make_files, options.size)
    workloads = Workloads(folder, {file: f"group_text {file}" for file in FILES}, options.limit)
    expected = workloads.run_on_one_core().answers
    with (
        closing(System(PACKAGE, OURS, folder, options.limit)) as ours,
        closing(System(PACKAGE, OURS, folder, options.limit, earlier)) as before,
    ):
        systems = {"ours": ours, "before": before}

        def run(file: str, turn: int, remark: str = "") -> Pair:
            traces = {}
            for name in in_turn(list(systems), turn):
                answer = systems[name].do(workloads.requests[file])
                if not are_equal(expected[file]["summary"], answer["summary"]):
                    raise SystemExit(f"{file} has returned a wrong result on {name}")
                traces[name] = Trace.from_json(*systems[name].do("trace")["summary"])
                print(f"{file + remark:22}{name:10}{describe(traces[name])}", flush=True)
            return Pair(**traces)

        run(FILES[0], 0, ", first")
        pairs = {file: [run(file, turn) for turn in range(options.rounds)] for file in FILES}
    speedups = {file: round(median(map(_compute_speedup, pairs[file])), 2) for file in FILES}
    costs = {
        file: round(median(pair.ours.cpu_s / pair.before.cpu_s for pair in pairs[file]), 2)
        for file in FILES
    }
    return {
        "text_split_speedup": min(speedups.values()),
        "text_split_cpu_x_before": max(costs.values()),
        "text_split_speedups": speedups,
        "text_split_cpus_x_before": costs,
    }


def _compute_speedup(pair: Pair) -> float:
    return compute_elapsed(pair.before, 10) / compute_elapsed(pair.ours, 10)


def _make_files(folder: Path, size: float) -> None:
    rng = random.Random(1)
    rows = [
        {
            "order": rng.randrange(10**9),
            "day": f"2026-{rng.randint(1, 12):02}-{rng.randint(1, 28):02}",
            "shop": f"shop {rng.randrange(1000)}",
            "customer": f"{rng.getrandbits(64):016x}@example.com",
            "quantity": rng.randint(1, 20),
            "price": rng.randrange(100, 100_000) / 100,
            "note": rng.choice(NOTES),
        }
        for _ in range(DISTINCT_ROWS)
    ]
    table = io.StringIO()
    csv.writer(table, lineterminator="\n").writerows(row.values() for row in rows)
    lines = "".join(json.dumps(row) + "\n" for row in rows)
    folder.mkdir(parents=True)
    headers = ",".join(rows[0]) + "\n", ""
    for name, header, text in zip(FILES, headers, (table.getvalue(), lines), strict=True):
        with (folder / name).open("w") as file:
            file.write(header)
            file.writelines([text] * max(1, round(FILE_BYTES * size / len(text))))
