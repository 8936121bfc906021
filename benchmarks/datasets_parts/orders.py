"""Generates a shop's orders as a CSV file and as a JSON Lines file, and defines a query on them."""

from __future__ import annotations

from pathlib import Path

import duckdb

FILE_BYTES = 10**9
ROW_BYTES = {"csv": 126, "jsonl": 267}
"""The mean size of a row in each format."""
CONDITION = "status <> 'cancelled' and ordered_at >= '2024-07-01'"
KEYS = ("country", "status")
AGGREGATES = {"orders": "count(*)", "revenue": "sum(quantity * price)", "mean": "avg(discount)"}

_ROWS = """
select
    1000000 + n as id,
    timestamp '2024-01-01' + to_seconds(n * 31000000 // $rows) as ordered_at,
    hash(n, 1) % 2000000 as customer,
    'user' || hash(n, 1) % 2000000 || '@example.com' as email,
    ['US', 'DE', 'FR', 'GB', 'JP', 'BR', 'IN', 'CA'][1 + (hash(n, 2) % 8)::int] as country,
    ['Lamp', 'Chair, black', 'Monitor 27"', 'Café table', 'USB cable'][1 + (hash(n, 3) % 5)::int]
        || ' no. ' || hash(n, 4) % 5000 as product,
    1 + hash(n, 5) % 12 as quantity,
    (99 + hash(n, 6) % 50000) / 100 as price,
    case when hash(n, 7) % 4 = 0 then (hash(n, 8) % 30) / 100 end as discount,
    ['delivered', 'delivered', 'shipped', 'open', 'cancelled'][1 + (hash(n, 9) % 5)::int] as status,
    hash(n, 10) % 10 = 0 as is_gift,
    date '2024-01-03' + (n * 360 // $rows + hash(n, 11) % 9)::int as due_on,
    case when hash(n, 12) % 5 = 0 then 'Leave it at the door, please' end as note
from range($rows) as numbers(n)
"""


def path_of(folder: Path, form: str) -> str:
    """Return the path of the orders file in the format `form`, which is `csv` or `jsonl`."""
    return str(folder / f"orders.{form}")


def make_three_orders(folder: Path, _size: float) -> None:
    """Write the inputs of the README's query."""
    (folder / "orders").mkdir(parents=True)
    rows = "from (values (1, 20), (2, 30), (1, 5)) orders(customer, amount)"
    with duckdb.connect() as database:
        database.sql(rows).write_parquet(str(folder / "orders/2026.parquet"))
    (folder / "customers.csv").write_text("customer,city\n1,Oslo\n2,Lima\n")


def make_orders(folder: Path, size: float) -> None:
    """Write the CSV file and the JSON Lines file, each about `size` times FILE_BYTES long."""
    folder.mkdir(parents=True)
    with duckdb.connect() as database:
        database.execute("set enable_progress_bar = false")
        for form, row_bytes in ROW_BYTES.items():
            rows = _ROWS.replace("$rows", str(round(size * FILE_BYTES / row_bytes)))
            database.execute(f"copy ({rows}) to '{path_of(folder, form)}'")
