"""Generates the three orders of the README's query."""

from pathlib import Path

import duckdb


def make_three_orders(folder: Path, _size: float) -> None:
    """Write the inputs of the README's query."""
    (folder / "orders").mkdir(parents=True)
    rows = "from (values (1, 20), (2, 30), (1, 5)) orders(customer, amount)"
    with duckdb.connect() as database:
        database.sql(rows).write_parquet(str(folder / "orders/2026.parquet"))
    (folder / "customers.csv").write_text("customer,city\n1,Oslo\n2,Lima\n")
