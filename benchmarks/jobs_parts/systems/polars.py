"""The table workloads on polars alone, which reads the Parquet files directly."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import polars as pl
from common_parts.session import Work


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    orders, customers = (pl.scan_parquet(data / name) for name in ("orders", "customers"))

    def groupby() -> dict[str, int]:
        return compute_checksum(sums(orders, "customer").collect(engine="streaming"))

    def join() -> dict[str, int]:
        joined = orders.join(customers, on="customer")
        return collect_countries(sums(joined, "country").collect(engine="streaming"))

    yield {"groupby": groupby, "join": join}


def sums(orders: pl.LazyFrame, key: str) -> pl.LazyFrame:
    """Return the total amount of the orders for each value of the column `key`."""
    return orders.group_by(key).agg(pl.col("amount").sum())


def compute_checksum(sums: pl.DataFrame) -> dict[str, int]:
    """Return the row count and a checksum of the totals by customer, for comparing results."""
    weighted = (pl.col("customer") * pl.col("amount")).sum()
    return {"customers": len(sums), "checksum": sums.select(weighted).item()}


def collect_countries(sums: pl.DataFrame) -> dict[str, int]:
    """Convert the small table of totals by country into a dict."""
    return dict(sums.iter_rows())
