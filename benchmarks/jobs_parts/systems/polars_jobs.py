"""Jobs on whole tables in Parquet, whose functions use polars."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import polars as pl
from common_parts.session import Work
from jobs_parts.systems.peerdisco import table_jobs
from jobs_parts.systems.polars import checks, countries, sums

from peerdisco import Columns


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """The workloads of this system, for `common_parts.session`."""
    with table_jobs(data, table_in) as run:

        def groupby() -> dict[str, int]:
            return checks(pl.DataFrame(run("orders", map=by_customer, reduce=add_up)))

        def joined() -> dict[str, int]:
            parts = pl.LazyFrame(run("orders", "customers", map=by_table, reduce=join))
            return countries(sums(parts, "country").collect())

        yield {"groupby": groupby, "join": joined}


def table_in(file: BinaryIO, size: int, url: str, params: Any) -> Iterator[pl.LazyFrame]:
    """The content of a file as one table, which is read when it is needed."""
    yield pl.scan_parquet(file)


def by_customer(orders: pl.LazyFrame, params: Any) -> Iterator[Columns]:
    """What the customers have paid, as far as it is in one file."""
    yield Columns(sums(orders, "customer").collect(engine="streaming"), "customer")


def add_up(records: Any, params: Any) -> Iterator[Columns]:
    """What they have paid."""
    yield Columns(sums(pl.LazyFrame(records.to_arrow()), "customer").collect())


def by_table(table: pl.LazyFrame, params: Any) -> Iterator[Columns]:
    """Both tables by the customer; the orders are added up first, so that less travels."""
    if "amount" in table.collect_schema():
        yield Columns(sums(table, "customer").collect(engine="streaming"), "customer", "orders")
    else:
        yield Columns(table.collect(), "customer", "customers")


def join(records: Any, params: Any) -> Iterator[Columns]:
    """What each country has paid, as far as its customers are in one partition."""
    orders, customers = (pl.LazyFrame(records.to_arrow(name)) for name in ("orders", "customers"))
    yield Columns(sums(orders.join(customers, on="customer"), "country").collect())
