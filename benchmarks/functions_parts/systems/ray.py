"""Ray, with two processors on this machine. Its guide says to batch tiny calls by hand."""

from __future__ import annotations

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
    """The workloads of this system, for `common_parts.session`."""
    items = Items(data)
    one, slow, part = map(ray.remote, (nothing, compute, sum_part))
    many = ray.remote(lambda batch: [nothing(item) for item in batch])

    def tiny() -> list[int]:
        batches = [items.tiny[start : start + BATCH] for start in items.tiny[::BATCH]]
        return summary(chain.from_iterable(ray.get([many.remote(batch) for batch in batches])))

    def shared() -> list[int]:
        array = ray.put(items.array())
        return summary(ray.get([part.remote(array, number) for number in items.shared]))

    with cluster(STORE_BYTES):
        yield {
            "tiny": tiny,
            "submit": lambda: summary(ray.get([one.remote(item) for item in items.submit])),
            "sweep": lambda: summary(ray.get([slow.remote(item) for item in items.sweep])),
            "shared": shared,
        }
