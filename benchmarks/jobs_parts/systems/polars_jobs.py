"""The table workloads as peerdisco jobs that process Parquet files with polars."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import polars as pl
from common_parts.session import Work
from jobs_parts.systems.peerdisco import table_jobs
from jobs_parts.systems.polars import collect_countries, compute_checksum, sums

from peerdisco import Columns


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with table_jobs(data, read_table) as run:

        def groupby() -> dict[str, int]:
            return compute_checksum(pl.DataFrame(run("orders", map=sum_by_customer, reduce=add_up)))

        def run_join() -> dict[str, int]:
            parts = pl.LazyFrame(run("orders", "customers", map=partition_table, reduce=join))
            return collect_countries(sums(parts, "country").collect())

        yield {"groupby": groupby, "join": run_join}


def read_table(file: BinaryIO, size: int, url: str, params: Any) -> Iterator[pl.LazyFrame]:
    """Yield a Parquet file as one lazy polars frame."""
    yield pl.scan_parquet(file)


def sum_by_customer(orders: pl.LazyFrame, params: Any) -> Iterator[Columns]:
    """Yield the total amount per customer in one file, partitioned by customer."""
    yield Columns(sums(orders, "customer").collect(engine="streaming"), "customer")


def add_up(records: Any, params: Any) -> Iterator[Columns]:
    """Add up the partial totals of each customer in one partition."""
    yield Columns(sums(pl.LazyFrame(records.to_arrow()), "customer").collect())


def partition_table(table: pl.LazyFrame, params: Any) -> Iterator[Columns]:
    """Partition either table by customer. Orders are aggregated first, to shrink the shuffle."""
    if "amount" in table.collect_schema():
        yield Columns(sums(table, "customer").collect(engine="streaming"), "customer", "orders")
    else:
        yield Columns(table.collect(), "customer", "customers")


def join(records: Any, params: Any) -> Iterator[Columns]:
    """Join one partition's orders with its customers, and yield the total for each country."""
    orders, customers = (pl.LazyFrame(records.to_arrow(name)) for name in ("orders", "customers"))
    yield Columns(sums(orders.join(customers, on="customer"), "country").collect())
