"""Downloads `http(s)://` URLs in the client; nodes do the same in `runner/http.py`."""

from __future__ import annotations

import io
import urllib.error
from collections.abc import Mapping
from http.client import HTTPException, HTTPResponse
from typing import IO, TYPE_CHECKING
from urllib.request import Request, getproxies_environment

from peerdisco_common.connection_errors import reason_of
from peerdisco_common.proxies import proxy_for, to_encoded_url, via_proxy
from peerdisco_common.web import open_web

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

BUFFER_BYTES = 256 * 1024


def download(url: str, timeout_s: float) -> tuple[IO[bytes], int]:
    """Open the document at a URL as a binary file; also return its size, or 0 if unknown."""
    response = get(url, timeout_s)
    size = int(response.headers.get("Content-Length") or 0)
    return io.BufferedReader(_Download(response, url), BUFFER_BYTES), size


def get(url: str, timeout_s: float, headers: Mapping[str, str] = {}) -> HTTPResponse:
    """Send a GET to an `http(s)://` URL. Raises ValueError, and OSError naming the proxy."""
    target = to_encoded_url(url)
    proxy = proxy_for(target)
    request = Request(str(target), headers=dict(headers))  # noqa: S310 - http or https
    try:
        return open_web(request, timeout_s, getproxies_environment())
    except urllib.error.URLError as error:
        if is_response := isinstance(error, urllib.error.HTTPError):
            error.close()
        cause = error if is_response or isinstance(error.reason, str) else error.reason
        raise OSError(reason_of(cause) + via_proxy(proxy)) from error


class _Download(io.RawIOBase):
    """The body of an HTTP response. Unlike `http.client`, reading raises an error on truncation."""

    def __init__(self, response: HTTPResponse, url: str) -> None:
        self._response = response
        self._url = url

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        try:
            count = self._response.readinto(buffer)
        except HTTPException as error:
            raise ConnectionResetError(
                f"the transfer of {self._url} was interrupted: {error}"
            ) from error
        if not count and self._response.length:
            raise ConnectionResetError(
                f"the transfer of {self._url} ended {self._response.length} bytes early"
            )
        return count

    def close(self) -> None:
        self._response.close()
        super().close()
