"""The upsert benchmark: a year of orders in a tag partitioned by day, and corrections to them."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import duckdb
from common_parts.session import Work
from datasets_parts.data import cells

from peerdisco import read

DAYS = 365
ROWS_PER_DAY = 100_000
CORRECTIONS = 1000
TABLE = "tag://bench:daily"
CHECKS = {"rows": "count(*)", "check_sum": "sum(cents * (id % 97))"}

_ROWS = """
select n as id, (hash(n, 1) >> 1)::bigint as random_id,
    date '2026-01-01' + (n // {rows_per_day})::int as day,
    (hash(n, 2) % 1000000)::bigint as customer, 'item ' || hash(n, 3) % 5000 as item,
    (hash(n, 4) % 100000)::bigint as cents
from range({rows}) as numbers(n)
"""


def make_daily(folder: Path, size: float) -> None:
    """Write the orders, and corrections for some orders of one day."""
    folder.mkdir(parents=True)
    days = max(2, round(size * DAYS))
    first = days // 2 * ROWS_PER_DAY
    with duckdb.connect() as database:
        database.execute("set enable_progress_bar = false")
        orders = database.sql(_ROWS.format(rows_per_day=ROWS_PER_DAY, rows=days * ROWS_PER_DAY))
        orders.write_parquet(str(folder / "daily.parquet"))
        one_day = orders.filter(f"id >= {first} and id < {first + ROWS_PER_DAY}")
        chosen = one_day.filter(f"id % {ROWS_PER_DAY // CORRECTIONS} = 0")
        corrections = chosen.select("* replace (cents + 1 as cents)")
        corrections.write_parquet(str(folder / "corrections.parquet"))


def compute_expected_checks(folder: Path) -> list[Any]:
    """Return the row count and the checksum of the corrected table, as DuckDB computes them."""
    corrections = f"'{folder}/corrections.parquet'"
    kept = f"from '{folder}/daily.parquet' anti join {corrections} using (id)"
    query = f"from ({kept} union all from {corrections}) select {', '.join(CHECKS.values())}"
    with duckdb.connect() as database:
        return cells(database.execute(query).fetchall())


def build_daily_works(folder: Path, peers: str) -> Mapping[str, Work]:
    """Return the workloads that load, correct, rewrite and check the table."""

    def replace_with(source: str) -> None:
        read(source, peer=peers).write(TABLE, partition_by="day", mode="replace")

    def upsert(key: str) -> None:
        read(folder / "corrections.parquet", peer=peers).write(TABLE, mode="upsert", key=key)

    def check() -> list[Any]:
        return cells(read(TABLE, peer=peers).group_by().agg(**CHECKS).collect().rows())

    return {
        "daily_load": lambda: replace_with((folder / "daily.parquet").as_uri()),
        "daily_rewrite": lambda: replace_with(TABLE),
        "daily_upsert": upsert,
        "daily_check": check,
    }
