"""Generates the TPC-H and TPC-DS tables as Parquet files, and flattens results for comparison."""

import subprocess
import sys
from collections.abc import Iterable
from datetime import date
from decimal import Decimal
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts import peers

GENERATOR = Path(sys.executable).with_name("tpchgen-cli")
TABLES = ("region", "nation", "supplier", "customer", "part", "partsupp", "orders", "lineitem")
TIMED = ("q1", "q3", "q5", "q6", "q10", "q18")
"""The TPC-H queries that are implemented for every system, and so can be timed on all of them."""


def generate(folder: Path, scale: float) -> None:
    """Write all TPC-H tables. Scale 1 has six million line items."""
    subprocess.run([GENERATOR, "parquet", "-q", "-s", str(scale), "-o", folder], check=True)


def generate_with_floats(folder: Path, scale: float) -> None:
    """Write the TPC-H tables with floats in place of their decimals."""
    import duckdb  # The environments of other systems import this module too.

    folder.mkdir()
    with TemporaryDirectory(dir=folder) as decimals:
        generate(Path(decimals), scale)
        for name in TABLES:
            table = duckdb.read_parquet(f"{decimals}/{name}.parquet")
            terms = (
                f"{column}::DOUBLE AS {column}" if kind.id == "decimal" else column
                for column, kind in zip(table.columns, table.types, strict=True)
            )
            table.select(", ".join(terms)).write_parquet(str(folder / f"{name}.parquet"))


def generate_tpcds(folder: Path, scale: float) -> None:
    """Write all tables of TPC-DS; scale 1 has three million store sales."""
    generator = peers.python("sail").with_name("tpcgen-cli")
    if not generator.exists():
        raise SystemExit(f"TPC-DS needs tpcgen-cli, which pip could not install as {generator}.")
    subprocess.run(
        [generator, "tpcds", "parquet", "-q", "-s", str(scale), "-o", folder], check=True
    )


def count_and_flatten(rows: Iterable[Iterable[Any]]) -> list[Any]:
    """Flatten a query result into a list: its number of rows, followed by all its values.

    The row count ensures that empty results are compared too.
    """
    rows = list(rows)
    return [len(rows), *cells(rows)]


def cells(rows: Iterable[Iterable[Any]]) -> list[Any]:
    """Flatten the rows of a result into one list of values that JSON can represent."""
    return [_to_json_value(value) for row in rows for value in row]


def _to_json_value(value: Any) -> Any:
    if isinstance(value, date):
        return f"{value:%Y-%m-%d}"
    return float(value) if isinstance(value, Decimal) else value
