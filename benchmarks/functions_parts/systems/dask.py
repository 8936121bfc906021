"""The function workloads on Dask's distributed scheduler, with two worker processes.

Tiny calls use a bag, as Dask's guide recommends.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from common_parts.clusters import dask_cluster
from common_parts.session import Work
from dask import bag
from functions_parts.calls import Items, compute, nothing, sum_part, summary

PARTITIONS = 100


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    items = Items(data)
    with dask_cluster() as client:

        def tiny() -> list[int]:
            parts = bag.from_sequence(items.tiny, npartitions=PARTITIONS)
            return summary(parts.map(nothing).compute())

        def submit() -> list[int]:
            futures = [client.submit(nothing, item, pure=False) for item in items.submit]
            return summary(client.gather(futures))

        def shared() -> list[int]:
            array = client.scatter(items.array(), broadcast=True, hash=False)
            return summary(client.gather([client.submit(sum_part, array, n) for n in items.shared]))

        yield {
            "tiny": tiny,
            "submit": submit,
            "sweep": lambda: summary(client.gather(client.map(compute, items.sweep, pure=False))),
            "shared": shared,
        }
