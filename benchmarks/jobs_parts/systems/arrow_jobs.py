"""Jobs on whole tables in Parquet, whose functions use pyarrow."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import pyarrow as pa
import pyarrow.compute as pc
from common_parts.session import Work
from jobs_parts.systems.peerdisco import table_jobs
from pyarrow import parquet

from peerdisco import Columns


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """The workloads of this system, for `common_parts.session`."""
    with table_jobs(data, table_in) as run:
        yield {
            "groupby": lambda: checks(run("orders", map=by_customer, reduce=add_up)),
            "join": lambda: countries(run("orders", "customers", map=by_table, reduce=join)),
        }


def checks(sums: pa.Table) -> dict[str, int]:
    """A few numbers that distinguish sums by customer."""
    weighted = pc.sum(pc.multiply(sums["customer"], sums["amount"]))
    return {"customers": sums.num_rows, "checksum": weighted.as_py()}


def countries(parts: pa.Table) -> dict[str, int]:
    """The sums of all partitions by country, of which there are few."""
    country, amount = sums(parts, "country").to_pydict().values()
    return dict(zip(country, amount, strict=True))


def table_in(file: BinaryIO, size: int, url: str, params: Any) -> Iterator[pa.Table]:
    """The content of a file as one table."""
    yield parquet.ParquetFile(file).read(use_threads=False)


def by_customer(orders: Any, params: Any) -> Iterator[Columns]:
    """What the customers have paid, as far as it is in one file."""
    yield Columns(sums(orders, "customer"), "customer")


def add_up(records: Any, params: Any) -> Iterator[Columns]:
    """What they have paid."""
    yield Columns(sums(records.to_arrow(), "customer"))


def by_table(table: Any, params: Any) -> Iterator[Columns]:
    """Both tables by the customer; the orders are added up first, so that less travels."""
    if "amount" in table.schema.names:
        yield Columns(sums(table, "customer"), "customer", "orders")
    else:
        yield Columns(table, "customer", "customers")


def join(records: Any, params: Any) -> Iterator[Columns]:
    """What each country has paid, as far as its customers are in one partition."""
    orders, customers = records.to_arrow("orders"), records.to_arrow("customers")
    joined = orders.join(customers, "customer", join_type="inner", use_threads=False)
    yield Columns(sums(joined, "country"))


def sums(orders: pa.Table, key: str) -> pa.Table:
    """The revenue of each key's orders."""
    groups = orders.group_by(key, use_threads=False)
    return groups.aggregate([("amount", "sum")]).rename_columns([key, "amount"])
