"""Ray, with two processors on this machine."""

from __future__ import annotations

import logging
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import ray
from jobs_parts.session import Work
from jobs_parts.task_graphs import PARTS, works

PROCESSORS = 2
STORE_BYTES = 2 << 30


class _Ray:
    """A `task_graphs.Graph` on Ray."""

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
    """The workloads of this system, for `jobs_parts.session`."""
    with tempfile.TemporaryDirectory(prefix="", ignore_cleanup_errors=True) as directory:
        ray.init(
            num_cpus=PROCESSORS,
            include_dashboard=False,
            object_store_memory=STORE_BYTES,
            logging_level=logging.ERROR,
            log_to_driver=False,
            _node_ip_address="127.0.0.1",
            _temp_dir=directory,
        )
        try:
            system = _Ray()
            # Its worker processes exist only once they have run a task.
            system.results([system.call(_wait) for _ in range(2 * PROCESSORS)])
            yield works(system, data, Path(directory))
        finally:
            ray.shutdown()


def _wait() -> None:
    time.sleep(0.5)
