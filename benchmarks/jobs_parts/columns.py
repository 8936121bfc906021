"""Compares jobs on Arrow tables with polars alone, for a group-by and a join over Parquet files.

Both read the same files, and their results must be equal. The jobs are written twice, with polars
and with pyarrow. They aggregate each file before its rows are shuffled. A job's cost includes
loading the libraries and three idle daemons, so the tables are large enough for a few seconds of
work.
"""

from contextlib import closing
from pathlib import Path
from typing import Any

from common_parts import ratios
from common_parts.comparison import run_and_check
from common_parts.system import System, SystemFailed
from jobs_parts.data import make_once

ORDERS = 80_000_000
CUSTOMERS = 200_000
COUNTRIES = 200
PARTS = 8
"""The number of files that hold the orders. The customers are in a single file."""
WORKS = ("groupby", "join")
JOBS = {"polars_jobs": "columns", "arrow_jobs": "columns_arrow"}
"""Maps each variant of the peerdisco jobs to the prefix of its keys in the results."""
KEYS = [f"{key}_{work}_x_polars" for key in JOBS.values() for work in WORKS]


def measure(folder: Path, size: float, rounds_max: int, limit_s: float) -> dict[str, Any]:
    """Return the CPU time of the jobs relative to polars alone.

    Figures are missing if polars fails. Raises SystemFailed if a job fails or returns a different
    result.
    """
    tables = folder.with_name(f"tables-{size:g}")
    make_once(tables, make, size)
    figures: dict[str, Any] = {}
    with closing(System("jobs_parts", "polars", tables, limit_s)) as polars:
        for name, key in JOBS.items():
            with closing(System("jobs_parts", name, tables, limit_s)) as ours:
                for work in WORKS:
                    ratio = _measure_ratio(ours, polars, work, rounds_max)
                    figures |= ratios.report(f"{key}_{work}_x_polars", ratio)
    return figures


def _measure_ratio(ours: System, polars: System, work: str, rounds_max: int) -> ratios.Ratio | None:
    def cost(system: System) -> float:
        cpu_s: float = run_and_check(system, work, expected)["cpu_s"]
        print(f"{work:20}{system.name:12}{cpu_s:7.2f} CPU s", flush=True)
        return cpu_s

    try:
        expected = polars.do(work)["summary"]
        return ratios.measure(lambda: cost(ours), lambda: cost(polars), rounds_max)
    except SystemFailed as error:
        if not str(error).startswith(f"{polars.name}:"):
            raise
        print(f"{work:20}skipping {error}", flush=True)
        return None


def make(folder: Path, size: float) -> None:
    """Write the orders and the customers as Parquet files, with the same content in every run."""
    import numpy as np
    import pyarrow as pa
    from pyarrow import parquet

    rows = round(ORDERS * size) // PARTS
    rng = np.random.default_rng(1)
    for name in ("orders", "customers"):
        (folder / name).mkdir(parents=True)
    for part in range(PARTS):
        orders = {
            "customer": rng.integers(0, CUSTOMERS, rows),
            "amount": rng.integers(1, 1000, rows),
        }
        parquet.write_table(pa.table(orders), folder / "orders" / f"{part}.parquet")
    customers = {
        "customer": np.arange(CUSTOMERS),
        "country": [f"country {number}" for number in rng.integers(0, COUNTRIES, CUSTOMERS)],
    }
    parquet.write_table(pa.table(customers), folder / "customers" / "0.parquet")
