"""The small-files benchmark, which queries the same rows stored in many parts and in a few."""

from collections.abc import Mapping
from typing import Any

import duckdb
from common_parts.session import Work
from datasets_parts.data import cells

from peerdisco import from_items, read

MANY_PARTS = 1000
FEW_PARTS = 8
ROWS_PER_SMALL_PART = 1000

_ROWS = """
select n as id, (hash(n, 1) % 100)::int as shop, (hash(n, 2) % 100000)::int as cents
from range({rows}) as numbers(n)
"""


def compute_expected_totals(rows: int) -> list[Any]:
    """Return what DuckDB computes for the query over this number of rows."""
    query = f"from ({_ROWS.format(rows=rows)}) select shop, sum(cents) group by 1 order by 1"
    with duckdb.connect() as database:
        return cells(database.execute(query).fetchall())


def build_small_file_works(peers: str) -> Mapping[str, Work]:
    """Return the workloads that write a table as a given number of files, and query it."""

    def load(parts: str, rows: str) -> None:
        with duckdb.connect() as database:
            table = database.sql(_ROWS.format(rows=rows)).to_arrow_table()
        from_items(table, tasks=int(parts), peer=peers).write(f"tag://bench:parts:{parts}")

    def totals(parts: str) -> list[Any]:
        shops = read(f"tag://bench:parts:{parts}", peer=peers).group_by("shop")
        return cells(sorted(shops.agg(total="sum(cents)").collect().rows()))

    return {"parts_load": load, "parts_query": totals}
