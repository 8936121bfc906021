"""The workloads of the scaling benchmark on one core: plain Python loops, and DuckDB."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from tempfile import gettempdir
from typing import Any

import duckdb
from common_parts.session import Work
from datasets_parts.data import count_and_flatten
from datasets_parts.suites import find_tables
from jobs_parts.systems import loop
from scaling_parts.long_results import summarize_integers


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def open_query(file: str) -> Any:
        path = data / file
        for table in find_tables(path.parent):
            database.read_parquet(str(table)).create_view(table.stem)
        return database.sql(path.read_text())

    def group_text(file: str) -> list[Any]:
        orders = database.sql(f"from '{data / file}'")
        shops = orders.aggregate("shop, count(*), sum(quantity * price)").order("shop")
        return count_and_flatten(shops.fetchall())

    settings = {"threads": 1, "temp_directory": f"{gettempdir()}/duckdb"}
    with duckdb.connect(config=settings) as database, loop.session(data) as loops:
        database.execute("set enable_progress_bar = false")
        yield {
            **loops,
            "group_text": group_text,
            "query": lambda file, _: count_and_flatten(open_query(file).fetchall()),
            "long_query": lambda file, _: summarize_integers(open_query(file).to_arrow_table()),
        }
