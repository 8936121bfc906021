"""The group-by on Dask DataFrame, with `split_out` as Dask's guide advises for many groups."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import dask.dataframe as dd
from common_parts.clusters import dask_cluster
from common_parts.session import Work
from volume_parts.systems import TABLE_PARTITIONS


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def table() -> None:
        groups = dd.read_parquet(data / "input").groupby("user")
        result = groups.agg({"amount": "sum", "score": "max"}, split_out=TABLE_PARTITIONS)
        named = result.rename(columns={"amount": "amount_sum", "score": "score_max"})
        named.to_parquet(data / "output")

    with dask_cluster():
        yield {"table": table}
