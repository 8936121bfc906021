"""DuckDB alone, in one process. Its answers count as right."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import duckdb
from common_parts.clusters import PROCESSORS
from common_parts.session import Work
from datasets_parts.data import TABLES, cells
from datasets_parts.statements import STATEMENTS


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """The workloads of this system, for `common_parts.session`."""
    with duckdb.connect(config={"threads": PROCESSORS}) as database:
        database.execute("set enable_progress_bar = false")
        for table in TABLES:
            database.read_parquet(str(data / f"{table}.parquet")).create_view(table)
        yield {
            name: lambda text=text: cells(database.execute(text).fetchall())
            for name, text in STATEMENTS.items()
        }
