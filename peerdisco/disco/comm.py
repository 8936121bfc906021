"""Reads what URLs name, and asks nodes by Disco's REST, which each of them answers."""

from __future__ import annotations

from typing import IO, Any

from peerdisco.client.cluster import Cluster
from peerdisco.disco.opening import open_input


def open_url(url: str, task: Any = None) -> IO[bytes]:
    """Open a URL as a binary file. Raises ValueError for a scheme that is not supported."""
    del task
    return open_input(url)


open_remote = open_url


def download(url: str) -> bytes:
    """The content of what a URL names."""
    with open_url(url) as file:
        return file.read()


def ask(cluster: Cluster, what: str, **query: object) -> Any:
    """What Disco's master answered about jobs and nodes. Raises CommError."""
    return cluster.session.call("GET", f"/disco/ctrl/{what}", object, query=query)


def tell(cluster: Cluster, what: str, value: object) -> Any:
    """Change something, as Disco's master did. Raises CommError."""
    return cluster.session.call("POST", f"/disco/ctrl/{what}", object, value=value)


__all__ = ["ask", "download", "open_remote", "open_url", "tell"]
