"""A mover's request to a web server, which repeats one of its daemon's for another range.

It follows no redirect and does not retry: anything unexpected is left to the daemon
(`peerdisco/node/runner/http.py`).
"""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Generator
from contextlib import closing
from functools import cache
from http import HTTPStatus
from urllib.parse import urlsplit

from peerdisco.spec.moves import PIECE_BYTES, WebRange


def pieces_of(wanted: WebRange, timeout_s: float) -> Generator[memoryview, None, None]:
    """Yield the bytes of a range; each piece replaces the one before. Raises OSError."""
    url, buffer = urlsplit(wanted.url), memoryview(bytearray(PIECE_BYTES))
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    try:
        with closing(_connection(url.scheme, url.netloc, timeout_s)) as connection:
            connection.request("GET", target, headers=wanted.headers)
            with connection.getresponse() as response:
                found = {name: response.getheader(name, "").strip() for name in wanted.expected}
                if (response.status, found) != (HTTPStatus.PARTIAL_CONTENT, wanted.expected):
                    raise OSError(f"{url.netloc} returned {response.status}, but not the range")
                left = wanted.size
                while left:
                    if not (count := response.readinto(buffer[:left])):
                        raise ConnectionResetError(f"{url.netloc} closed the connection")
                    left -= count
                    yield buffer[:count]
    except (http.client.HTTPException, ValueError) as error:  # their texts may quote a secret
        raise OSError(f"cannot ask {url.netloc}: {type(error).__name__}") from None


def _connection(scheme: str, place: str, timeout_s: float) -> http.client.HTTPConnection:
    if scheme == "https":
        return http.client.HTTPSConnection(place, timeout=timeout_s, context=_context())
    return http.client.HTTPConnection(place, timeout=timeout_s)


@cache
def _context() -> ssl.SSLContext:
    return ssl.create_default_context()
