"""The dataset workloads on DuckDB alone, in one process. Its results are taken as correct."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import duckdb
from common_parts.clusters import PROCESSORS
from common_parts.session import Work
from datasets_parts.data import cells, count_and_flatten
from datasets_parts.events import CHECKS, WINDOWS
from datasets_parts.suites import break_ties, read_saved_queries
from datasets_parts.tpch_sql import STATEMENTS


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def answer(statement: str) -> list[Any]:
        return cells(database.execute(statement).fetchall())

    def whole_query(text: str, untied: str = "") -> list[Any]:
        if untied:
            text = break_ties(text, len(database.sql(text).columns))
        return count_and_flatten(database.execute(text).fetchall())

    def window(text: str, condition: str) -> list[Any]:
        subquery = f"from '{data}/events-*.parquet' select *, {text} as result qualify {condition}"
        return answer(f"from ({subquery}) select {', '.join(CHECKS.values())}")

    with duckdb.connect(config={"threads": PROCESSORS}) as database:
        database.execute("set enable_progress_bar = false")
        for path in data.glob("*.parquet"):
            database.read_parquet(str(path)).create_view(path.stem)
        yield {
            **{name: partial(whole_query, text) for name, text in read_saved_queries(data).items()},
            **{name: partial(answer, text) for name, text in STATEMENTS.items()},
            **{name: partial(window, *texts) for name, texts in WINDOWS.items()},
        }
