"""The function workloads on Ray, with two processors on this machine.

Tiny calls are batched by hand, as Ray's guide recommends.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import Any

import ray
from common_parts.clusters import ray_cluster
from common_parts.session import Work
from functions_parts.calls import Items, compute, nothing, sum_part, summary

STORE_BYTES = 1 << 30
BATCH = 1000


@contextmanager
def session(
    data: Path, cluster: Callable[[int], Any] = ray_cluster
) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    items = Items(data)
    remote_nothing, remote_sweep, remote_part = map(ray.remote, (nothing, compute, sum_part))
    remote_batch = ray.remote(lambda batch: [nothing(item) for item in batch])

    def tiny() -> list[int]:
        batches = [items.tiny[start : start + BATCH] for start in items.tiny[::BATCH]]
        return summary(
            chain.from_iterable(ray.get([remote_batch.remote(batch) for batch in batches]))
        )

    def shared() -> list[int]:
        array = ray.put(items.array())
        return summary(ray.get([remote_part.remote(array, number) for number in items.shared]))

    with cluster(STORE_BYTES):
        yield {
            "tiny": tiny,
            "submit": lambda: summary(
                ray.get([remote_nothing.remote(item) for item in items.submit])
            ),
            "sweep": lambda: summary(ray.get([remote_sweep.remote(item) for item in items.sweep])),
            "shared": shared,
        }
