"""polars alone, whose streaming engine writes one file."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import polars as pl
from common_parts.session import Work


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """The workloads of this system, for `common_parts.session`."""

    def table() -> None:
        groups = pl.scan_parquet(data / "input").group_by("user")
        result = groups.agg(amount_sum=pl.sum("amount"), score_max=pl.max("score"))
        result.sink_parquet(data / "output" / "users.parquet")

    yield {"table": table}
