"""Downloads URLs, and calls Disco's REST API, which every node serves."""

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
    """The content of a URL."""
    with open_url(url) as file:
        return file.read()


def get_control(cluster: Cluster, what: str, **query: object) -> Any:
    """GET a path below `/disco/ctrl/`, and return its JSON. Raises CommError."""
    return cluster.session.call("GET", f"/disco/ctrl/{what}", object, query=query)


def post_control(cluster: Cluster, what: str, value: object) -> Any:
    """POST JSON to a path below `/disco/ctrl/`. Raises CommError."""
    return cluster.session.call("POST", f"/disco/ctrl/{what}", object, value=value)


__all__ = ["download", "open_remote", "open_url"]
