"""The table workloads as peerdisco jobs that process Parquet files with pyarrow."""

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
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with table_jobs(data, read_table) as run:
        yield {
            "groupby": lambda: compute_checksum(run("orders", map=sum_by_customer, reduce=add_up)),
            "join": lambda: collect_countries(
                run("orders", "customers", map=partition_table, reduce=join)
            ),
        }


def compute_checksum(sums: pa.Table) -> dict[str, int]:
    """Return the row count and a checksum of the totals by customer, for comparing results."""
    weighted = pc.sum(pc.multiply(sums["customer"], sums["amount"]))
    return {"customers": sums.num_rows, "checksum": weighted.as_py()}


def collect_countries(parts: pa.Table) -> dict[str, int]:
    """Add up the partial totals of all partitions, and return the total for each country."""
    country, amount = sums(parts, "country").to_pydict().values()
    return dict(zip(country, amount, strict=True))


def read_table(file: BinaryIO, size: int, url: str, params: Any) -> Iterator[pa.Table]:
    """Read a Parquet file, and yield it as one Arrow table."""
    yield parquet.ParquetFile(file).read(use_threads=False)


def sum_by_customer(orders: Any, params: Any) -> Iterator[Columns]:
    """Yield the total amount per customer in one file, partitioned by customer."""
    yield Columns(sums(orders, "customer"), "customer")


def add_up(records: Any, params: Any) -> Iterator[Columns]:
    """Add up the partial totals of each customer in one partition."""
    yield Columns(sums(records.to_arrow(), "customer"))


def partition_table(table: Any, params: Any) -> Iterator[Columns]:
    """Partition either table by customer. Orders are aggregated first, to shrink the shuffle."""
    if "amount" in table.schema.names:
        yield Columns(sums(table, "customer"), "customer", "orders")
    else:
        yield Columns(table, "customer", "customers")


def join(records: Any, params: Any) -> Iterator[Columns]:
    """Join one partition's orders with its customers, and yield the total for each country."""
    orders = records.to_arrow("orders")
    customers = records.to_arrow("customers")
    joined = orders.join(customers, "customer", join_type="inner", use_threads=False)
    yield Columns(sums(joined, "country"))


def sums(orders: pa.Table, key: str) -> pa.Table:
    """Return the total amount of the orders for each value of the column `key`."""
    groups = orders.group_by(key, use_threads=False)
    return groups.aggregate([("amount", "sum")]).rename_columns([key, "amount"])
