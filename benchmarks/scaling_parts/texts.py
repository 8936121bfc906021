"""Compares a group-by over one large text file at `file://` with DuckDB on one core.

Each figure has a value for CSV and for JSON Lines. No schema is declared.

    text_speedup_10gbit    DuckDB's time, over our modelled time at 10 Gbit/s.
    text_cpu_x_one_core    Our measured CPU time, over DuckDB's.
"""

import csv
import io
import json
import random
from pathlib import Path
from typing import Any

from common_parts.comparison import OURS
from common_parts.trial import usually
from jobs_parts.data import make_once
from scaling_parts.model import compute_elapsed
from scaling_parts.running import Workloads

FILE_BYTES = usually(2_000_000_000, trial=50_000_000)
FILES = ("orders.csv", "orders.jsonl")
DISTINCT_ROWS = 50_000
"""A file repeats these rows, because generating each row would take longer than the benchmark."""
NOTES = ("", "gift", "leave at the door", "call first, then ring", 'marked "fragile"', "two\nlines")


def measure_texts(options: Any) -> dict[str, Any]:
    """Return the figures. Each system first runs the query on the CSV file to warm up."""
    folder = options.inputs / f"texts-{options.size:g}"
    make_once(folder, _make_files, options.size)
    requests = {file: f"group_text {file}" for file in FILES}
    workloads = Workloads(folder, requests, options.limit, warm_up=FILES[:1])
    single = workloads.run_on_one_core()
    traces = workloads.run(OURS, single).traces
    if len(traces) < len(FILES):
        raise SystemExit("a query of a text file failed, or returned a wrong result")
    speedups = {}
    costs = {}
    for file, trace in traces.items():
        single_s = single.answers[file]["cpu_s"]
        speedups[file] = round(single_s / compute_elapsed(trace, 10), 2)
        costs[file] = round(trace.cpu_s / single_s, 2)
    return {"text_speedup_10gbit": speedups, "text_cpu_x_one_core": costs}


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
