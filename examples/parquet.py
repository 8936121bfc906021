"""Group and join tables in Parquet: what do the customers of each city spend?

Functions yield whole tables, so the work is done by Arrow and not by Python.
"""

import random
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pyarrow as pa
from pyarrow import parquet

from peerdisco import Columns, Job
from peerdisco.functions import parquet_reader

CITIES = ["Oslo", "Zürich", "Kyoto"]


def make_tables(folder: Path, customers: int, orders: int) -> None:
    """Every tenth customer has no known city."""
    chance = random.Random(1)
    names = [f"customer {number}" for number in range(customers)]
    cities = [None if number % 10 == 0 else chance.choice(CITIES) for number in range(customers)]
    parquet.write_table(pa.table({"name": names, "city": cities}), folder / "customers.parquet")
    for part in range(4):
        bought = {
            "name": chance.choices(names, k=orders // 4),
            "price": chance.choices(range(1, 100), k=orders // 4),
        }
        parquet.write_table(pa.table(bought), folder / f"orders-{part}.parquet")


def by_name(table: Any, params: Any) -> Iterator[Columns]:
    yield Columns(table, keys="name")


def sums_by_name(table: Any, params: Any) -> Iterator[Columns]:
    """Orders are added up for each customer before they travel."""
    yield Columns(pa.table(table).group_by("name").aggregate([("price", "sum")]), keys="name")


def by_city(records: Any, params: Any) -> Iterator[Columns]:
    for part in records.parts():  # one, unless memory is short
        spent = part.to_arrow("orders").join(part.to_arrow("customers"), keys="name")
        yield Columns(spent.group_by("city").aggregate([("price_sum", "sum")]))


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        make_tables(Path(folder), 1000, 40_000)
        job = Job("cities").run(
            inputs={"customers": f"{folder}/customers.parquet", "orders": f"{folder}/orders-*"},
            map_reader=parquet_reader,
            map={"customers": by_name, "orders": sums_by_name},
            reduce=by_city,
            partitions=4,
        )
        spent = job.result().to_arrow(["city", "spent"])
    totals = spent.group_by("city").aggregate([("spent", "sum")]).sort_by("city")
    for city, total in zip(*totals.to_pydict().values(), strict=True):
        print(f"{city or 'elsewhere':12}{total:10}")
