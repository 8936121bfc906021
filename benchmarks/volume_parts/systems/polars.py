"""The group-by on polars alone, whose streaming engine writes a single file."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import polars as pl
from common_parts.session import Work


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def table() -> None:
        groups = pl.scan_parquet(data / "input").group_by("user")
        result = groups.agg(amount_sum=pl.sum("amount"), score_max=pl.max("score"))
        result.sink_parquet(data / "output" / "users.parquet")

    yield {"table": table}
