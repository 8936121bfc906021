"""polars alone, on tables in Parquet."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import polars as pl
from common_parts.session import Work


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """The workloads of this system, for `common_parts.session`."""
    orders, customers = (pl.scan_parquet(data / name) for name in ("orders", "customers"))

    def groupby() -> dict[str, int]:
        return checks(sums(orders, "customer").collect(engine="streaming"))

    def join() -> dict[str, int]:
        joined = orders.join(customers, on="customer")
        return countries(sums(joined, "country").collect(engine="streaming"))

    yield {"groupby": groupby, "join": join}


def sums(orders: pl.LazyFrame, key: str) -> pl.LazyFrame:
    """The revenue of each key's orders."""
    return orders.group_by(key).agg(pl.col("amount").sum())


def checks(sums: pl.DataFrame) -> dict[str, int]:
    """A few numbers that distinguish sums by customer."""
    weighted = (pl.col("customer") * pl.col("amount")).sum()
    return {"customers": len(sums), "checksum": sums.select(weighted).item()}


def countries(sums: pl.DataFrame) -> dict[str, int]:
    """Sums by country, of which there are few."""
    return dict(sums.iter_rows())
