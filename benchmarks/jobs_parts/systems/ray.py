"""The job workloads on Ray, with two processors on this machine."""

import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import ray
from common_parts.clusters import ray_cluster
from common_parts.session import Work
from jobs_parts.task_graphs import PARTS, works

STORE_BYTES = 2 << 30


class _Ray:
    """Implements `task_graphs.Graph` with Ray tasks."""

    def __init__(self) -> None:
        self._remote = cache(lambda function, count: ray.remote(num_returns=count)(function))

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return self._remote(function, 1).remote(*arguments)

    def split(self, function: Callable[..., Any], *arguments: Any) -> Sequence[Any]:
        parts: Sequence[Any] = self._remote(function, PARTS).remote(*arguments)
        return parts

    def results(self, references: Sequence[Any]) -> list[Any]:
        return list(ray.get(list(references)))


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with tempfile.TemporaryDirectory() as directory, ray_cluster(STORE_BYTES):
        yield works(_Ray(), data, Path(directory))
