"""Reads what a job's tasks have `put`, at a cost that does not grow with the number of keys."""

from __future__ import annotations

from peerdisco.client.cluster import Cluster
from peerdisco.client.results import Replicas, result_iterator
from peerdisco_common.rest.jobs import JobView


class SideResultReader:
    """The side results in one status of a job. Those of the task that was read last are cached.

    Attributes:
        job: The name of the job.
        is_final: Whether they cannot change any more.
        urls: The blob of each key.
    """

    def __init__(self, status: JobView) -> None:
        self.job = status.name
        self.is_final = status.state.is_final
        self.urls = dict(status.side_results)
        self._cached: tuple[str, dict[str, bytes]] = ("", {})

    def read(self, key: str, cluster: Cluster) -> bytes:
        """The value of one of the keys in `urls`."""
        url, values = self._cached
        if url != self.urls[key]:
            url = self.urls[key]
            values = dict(result_iterator(Replicas([url], cluster)))
            self._cached = url, values
        return values[key]
