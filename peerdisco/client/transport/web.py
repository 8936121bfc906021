"""Downloads `http(s)://` URLs in the client; nodes do the same in `execution/http.py`."""

from __future__ import annotations

import io
import urllib.error
import urllib.request
from collections.abc import Mapping
from http.client import HTTPException, HTTPResponse
from typing import IO, TYPE_CHECKING, Any, cast

from yarl import URL

from peerdisco_common.connection_errors import reason_of
from peerdisco_common.proxies import parsed, proxy_for, via_proxy

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

BUFFER_BYTES = 256 * 1024


def download(url: str, timeout_s: float) -> tuple[IO[bytes], int]:
    """The document at a URL as a binary file, and its size (0 if unknown)."""
    response = open_web(url, timeout_s)
    size = int(response.headers.get("Content-Length") or 0)
    return io.BufferedReader(_Download(response, url), BUFFER_BYTES), size


def open_web(url: str, timeout_s: float, headers: Mapping[str, str] = {}) -> HTTPResponse:
    """The response from an `http(s)://` URL. Raises OSError and ValueError."""
    target = parsed(url)
    opener = urllib.request.build_opener(_Proxies)
    opener.addheaders += headers.items()
    try:
        return cast("HTTPResponse", opener.open(str(target), timeout=timeout_s))
    except urllib.error.URLError as error:
        if is_response := isinstance(error, urllib.error.HTTPError):
            error.close()
        cause = error if is_response or isinstance(error.reason, str) else error.reason
        raise OSError(reason_of(cause) + via_proxy(proxy_for(target))) from error


class _Download(io.RawIOBase):
    """The body of a response. Unlike `http.client`, it raises if the body is truncated."""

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


class _Proxies(urllib.request.ProxyHandler):
    """Chooses the proxy for each URL, including the targets of redirects."""

    def __init__(self) -> None:
        super().__init__(dict.fromkeys(("http", "https"), ""))

    def proxy_open(self, req: urllib.request.Request, proxy: str, type: str) -> Any:  # noqa: A002 - urllib's name
        """The response through a proxy, or None."""
        del proxy  # the same for all URLs
        found = proxy_for(URL(req.full_url, encoded=True))
        return super().proxy_open(req, str(found), type) if found else None
