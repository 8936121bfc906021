"""Downloads URLs, and calls Disco's REST API, which every node serves."""

import os
from collections.abc import Mapping
from http.client import HTTPException, HTTPResponse
from io import BufferedReader, FileIO
from typing import IO, Any

from peerdisco.client.cluster import Cluster
from peerdisco.disco.compat import str_to_bytes
from peerdisco.disco.error import CommError
from peerdisco.disco.opening import open_input
from peerdisco.disco.util import urlresolve
from peerdisco_common.urls import FILE, WEB

TIMEOUT_S = 300.0


def open_url(url: str, task: Any = None) -> IO[bytes]:
    """Open a URL as a binary file. Raises ValueError for a scheme that is not supported."""
    del task
    return open_input(url)


open_remote = open_url


def open_local(path: str) -> IO[bytes]:
    """Open a local file, which has a `len()` and a `url`."""
    return _LocalFile(FileIO(path))


class _LocalFile(BufferedReader):
    @property
    def url(self) -> str:
        return FILE + str(self.name)

    def __len__(self) -> int:
        return os.fstat(self.fileno()).st_size

    def __bool__(self) -> bool:
        return True


def request(
    method: str, url: str, data: str | bytes | None = None, headers: Mapping[str, str] = {}
) -> HTTPResponse:
    """Send one HTTP request, without the cluster's token. Raises CommError unless it succeeds."""
    from urllib.error import HTTPError  # slow to import, and rarely needed
    from urllib.request import Request

    from peerdisco_common.web import open_web

    url = urlresolve(url)
    if not url.startswith(WEB):
        raise CommError("not an HTTP URL", url)
    body = None if data is None else str_to_bytes(data)
    sent = Request(url, body, dict(headers), method=method)  # noqa: S310 - checked above
    try:
        return open_web(sent, TIMEOUT_S, proxies={})  # no proxy: the URL is usually a node's
    except HTTPError as error:
        with error:
            raise CommError(error.read().decode(errors="replace"), url, error.code) from None
    except (OSError, HTTPException) as error:
        raise CommError(str(error), url) from error


def download(url: str) -> bytes:
    """Return the content of a URL as bytes."""
    with open_url(url) as file:
        return file.read()


def get_control(cluster: Cluster, what: str, **query: object) -> Any:
    """GET a path below `/disco/ctrl/`, and return its JSON. Raises CommError."""
    return cluster.session.call("GET", f"/disco/ctrl/{what}", object, query=query)


def post_control(cluster: Cluster, what: str, value: object) -> Any:
    """POST JSON to a path below `/disco/ctrl/`. Raises CommError."""
    return cluster.session.call("POST", f"/disco/ctrl/{what}", object, value=value)


__all__ = ["download", "open_local", "open_remote", "open_url", "request"]
