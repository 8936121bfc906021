"""The partition pruning benchmark, which selects a month of orders by a join and by a filter."""

from collections.abc import Mapping
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import duckdb
import pyarrow as pa
from common_parts.session import Work
from datasets_parts.daily import CHECKS, DAYS, TABLE
from datasets_parts.data import cells

from peerdisco import Dataset, from_items, read

FIRST_DAY = date(2026, 1, 1)
IN_MONTH = "day between date '2026-01-01' and date '2026-01-31'"
"""A filter for January. It is the only month that exists when the benchmark is scaled down."""


def compute_expected_month(folder: Path) -> list[Any]:
    """Return the row count and the checksum of the month's orders, as DuckDB computes them."""
    query = f"from '{folder}/daily.parquet' select {', '.join(CHECKS.values())} where {IN_MONTH}"
    with duckdb.connect() as database:
        return cells(database.execute(query).fetchall())


def build_calendar_works(peers: str) -> Mapping[str, Work]:
    """Return the join workload and the filter workload. Both read what `daily_load` writes."""

    def summarize(orders: Dataset) -> list[Any]:
        return cells(orders.group_by().agg(**CHECKS).collect().rows())

    def by_join() -> list[Any]:
        days = [FIRST_DAY + timedelta(number) for number in range(DAYS)]
        calendar = pa.table({"day": days, "month": [day.month for day in days]})
        month = from_items(calendar, tasks=1, peer=peers).filter("month = 1")
        return summarize(read(TABLE, peer=peers).join(month, "day"))

    return {
        "month_by_join": by_join,
        "month_by_filter": lambda: summarize(read(TABLE, peer=peers).filter(IN_MONTH)),
    }
