"""The job workloads on Dask's distributed scheduler, with two processes on this machine.

Partitions and results are pickled explicitly, because Dask's own serialization of large lists and
dicts takes ten times as long.
"""

import pickle
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from operator import getitem
from pathlib import Path
from typing import Any

from common_parts.clusters import dask_cluster
from common_parts.session import Work
from distributed import Client
from jobs_parts.task_graphs import PARTS, works


class _Dask:
    """Implements `task_graphs.Graph` with Dask futures."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return self._client.submit(_unpickle_and_call, function, *arguments, pure=False)

    def split(self, function: Callable[..., Any], *arguments: Any) -> Sequence[Any]:
        pickled = self._client.submit(_call_and_pickle, function, *arguments, pure=False)
        return [self._client.submit(getitem, pickled, part, pure=False) for part in range(PARTS)]

    def results(self, references: Sequence[Any]) -> list[Any]:
        pickled = [self._client.submit(pickle.dumps, future, 5) for future in references]
        return list(map(pickle.loads, self._client.gather(pickled)))


def _call_and_pickle(function: Callable[..., Any], *arguments: Any) -> list[bytes]:
    return [pickle.dumps(part, 5) for part in function(*arguments)]


def _unpickle_and_call(function: Callable[..., Any], *arguments: Any) -> Any:
    return function(
        *[pickle.loads(value) if isinstance(value, bytes) else value for value in arguments]
    )


@contextmanager
def session(data: Path) -> Iterator[Mapping[str, Work]]:
    """Start this system, and yield its workloads by name for `common_parts.session`."""
    with tempfile.TemporaryDirectory() as directory, dask_cluster() as client:
        yield works(_Dask(client), data, Path(directory))
