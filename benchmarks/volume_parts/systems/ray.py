"""The group-by on Ray Data, with its built-in aggregations and its default shuffle."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import ray.data
from common_parts.clusters import ray_cluster
from common_parts.session import Work
from ray.data.aggregate import Max, Sum
from volume_parts.systems import TABLE_PARTITIONS


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""

    def table() -> None:
        groups = ray.data.read_parquet(str(data / "input")).groupby("user", TABLE_PARTITIONS)
        result = groups.aggregate(
            Sum("amount", alias_name="amount_sum"), Max("score", alias_name="score_max")
        )
        result.write_parquet(str(data / "output"))

    ray.data.DataContext.get_current().enable_progress_bars = False
    with ray_cluster():
        yield {"table": table}
