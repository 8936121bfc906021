"""Jobs on whole tables beside polars alone: a group-by and a join over Parquet.

Both read the same files, and their results must be equal. The functions of the jobs use pyarrow,
and add up each file before its rows travel. Loading libraries and three idle daemons are part of
a job's cost, so the tables are large enough for a few seconds of work.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from jobs_parts import peers

ORDERS, CUSTOMERS, COUNTRIES = 80_000_000, 200_000, 200
PARTS = 8
"""Files of orders; the customers are in one."""
ROUNDS = 3
WORKS = ("groupby", "join")
LIBRARIES = ("numpy", "pyarrow")


def measure(folder: Path) -> dict[str, float | None]:
    """Our CPU time over that of polars; nothing where a library is missing."""
    if any(find_spec(name) is None for name in LIBRARIES):
        print("without tables: .venv/bin/python -m pip install numpy pyarrow", flush=True)
        return {}
    tables = folder.with_name("tables")
    make(tables)
    ours, alone = (_session(name, tables) for name in ("tables", "polars"))
    ratios: dict[str, float | None] = {}
    for place, work in enumerate(WORKS):
        if ours[place]["summary"] != alone[place]["summary"]:
            sys.exit(f"another result of {work} on tables than that of polars")
        costs = [
            statistics.median(one["cpu_s"] for one in answers[place :: len(WORKS)])
            for answers in (ours, alone)
        ]
        print(f"{work:20}peerdisco {costs[0]:.2f}, polars {costs[1]:.2f} CPU s", flush=True)
        ratios[f"columns_{work}_x_polars"] = round(costs[0] / costs[1], 2)
    return ratios


def make(folder: Path) -> None:
    """Write both tables, the same in every run."""
    import numpy as np
    import pyarrow as pa
    from pyarrow import parquet

    rng = np.random.default_rng(1)
    for name in ("orders", "customers"):
        (folder / name).mkdir(parents=True)
    for part in range(PARTS):
        orders = {
            "customer": rng.integers(0, CUSTOMERS, ORDERS // PARTS),
            "amount": rng.integers(1, 1000, ORDERS // PARTS),
        }
        parquet.write_table(pa.table(orders), folder / "orders" / f"{part}.parquet")
    customers = {
        "customer": np.arange(CUSTOMERS),
        "country": [f"country {number}" for number in rng.integers(0, COUNTRIES, CUSTOMERS)],
    }
    parquet.write_table(pa.table(customers), folder / "customers" / "0.parquet")


def _session(system: str, folder: Path) -> list[dict[str, Any]]:
    """What the process of a system answers: each work in turn, so many times."""
    program = peers.python() if system == "polars" else sys.executable
    done = subprocess.run(
        [program, "-m", "jobs_parts.session", system, str(folder)],
        input="\n".join(WORKS * ROUNDS) + "\n",
        stdout=subprocess.PIPE,
        text=True,
        check=True,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[1])},
    )
    answers = list(map(json.loads, done.stdout.splitlines()))
    if errors := [one["error"] for one in answers if "error" in one]:
        sys.exit(f"{system} failed: {errors[0]}")
    return answers
