"""The SQL of TPC-H and TPC-DS on one peerdisco daemon, with a slot for each processor."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from common_parts.clusters import PROCESSORS, peerdisco_cluster
from common_parts.session import Work
from datasets_parts.sql_works import build_sql_works


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with peerdisco_cluster("--slots", str(PROCESSORS), count=1) as (node,):
        yield build_sql_works(data, node.http)
