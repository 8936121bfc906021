"""Downloads `http(s)://` URLs in the client; nodes do the same in `runner/http.py`."""

import gzip
import io
import re
import urllib.error
from collections.abc import Mapping
from http.client import PARTIAL_CONTENT, HTTPException, HTTPResponse
from typing import IO, TYPE_CHECKING
from urllib.request import Request, getproxies_environment

from peerdisco.spec.writing.written_output import shown
from peerdisco_common.connection_errors import reason_of
from peerdisco_common.content_codings import list_codings
from peerdisco_common.proxies import proxy_for, to_encoded_url, via_proxy
from peerdisco_common.web import open_web

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

BUFFER_BYTES = 256 * 1024

_CONTENT_RANGE = re.compile(r"bytes (\d{1,18})-\d+/(\d{1,18})")


def download(url: str, timeout_s: float) -> tuple[IO[bytes], int]:
    """Open the document at a URL as a binary file; also return its size, or 0 if unknown."""
    response = get(url, timeout_s)
    size = int(response.headers.get("Content-Length") or 0)
    return io.BufferedReader(_Download(response, url), BUFFER_BYTES), size


def read_range(url: str, timeout_s: float, offset: int, size: int) -> bytes:
    """Return a range that lies within a document. Raises OSError.

    A server may answer any request for a range with less, with more or with the whole document.
    """
    data = bytearray()
    while len(data) < size:
        wanted = offset + len(data)
        with get(url, timeout_s, {"Range": f"bytes={wanted}-{offset + size - 1}"}) as response:
            body, start = _open_body(response, url)
            while start < wanted and (skipped := body.read(min(wanted - start, BUFFER_BYTES))):
                start += len(skipped)
            if start != wanted or not (piece := body.read(size - len(data))):
                raise OSError(f"the server did not send the requested part of {shown(url)}")
            data += piece
    return bytes(data)


def find_ranged_size(response: HTTPResponse) -> int:
    """Return the document's size if a response contains an uncompressed range, and otherwise 0."""
    found = _CONTENT_RANGE.match(response.headers.get("Content-Range", "").strip())
    is_range = response.status == PARTIAL_CONTENT and not _is_compressed(response)
    return int(found[2]) if found and is_range else 0


def _open_body(response: HTTPResponse, url: str) -> tuple[io.BufferedIOBase, int]:
    """Return the decompressed body of a response, and its offset in the document."""
    body = io.BufferedReader(_Download(response, url))
    if response.status != PARTIAL_CONTENT:
        return gzip.GzipFile(fileobj=body) if _is_compressed(response) else body, 0
    found = _CONTENT_RANGE.match(response.headers.get("Content-Range", "").strip())
    if not found or _is_compressed(response):
        raise OSError(f"the server sent an unusable range of {shown(url)}")
    return body, int(found[1])


def _is_compressed(response: HTTPResponse) -> bool:
    return bool(list_codings(",".join(response.headers.get_all("Content-Encoding", ()))))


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
        self._url = shown(url)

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
