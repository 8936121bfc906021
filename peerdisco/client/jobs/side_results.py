"""Reads what a job's tasks have `put`, at a cost that does not grow with the number of keys."""

from __future__ import annotations

from peerdisco.client.cluster import Cluster
from peerdisco.client.results import Replicas, result_iterator
from peerdisco_common.rest.jobs import JobView


class SideResultReader:
    """Reads the side results in one status of a job, and caches the last blob read.

    Attributes:
        is_final: Whether the job has ended, so that its side results cannot change any more.
        urls: The URL of the blob that holds each key.
    """

    def __init__(self, status: JobView) -> None:
        self.job = status.name
        self.is_final = status.state.is_final
        self.urls = dict(status.side_results)
        self._cached: tuple[str, dict[str, bytes]] = ("", {})

    def read(self, key: str, cluster: Cluster) -> bytes:
        url, values = self._cached
        if url != self.urls[key]:
            url = self.urls[key]
            values = dict(result_iterator(Replicas([url], cluster)))
            self._cached = url, values
        return values[key]
