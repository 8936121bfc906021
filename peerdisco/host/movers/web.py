"""Downloads a byte range from a web server, by repeating a request that the daemon has made.

A mover follows no redirects and never retries. It leaves anything unexpected to the daemon
(`peerdisco/node/runner/http.py`).
"""

import http.client
import ssl
from collections.abc import Generator
from contextlib import closing
from functools import cache
from http import HTTPStatus
from urllib.parse import urlsplit

from peerdisco.spec.shuffle.moves import PIECE_BYTES, WebRange


def download_range(wanted: WebRange, timeout_s: float) -> Generator[memoryview]:
    """Download a byte range from a web server, and yield it in pieces. Raises OSError.

    The pieces share one buffer, so each overwrites the previous piece.
    """
    url = urlsplit(wanted.url)
    buffer = memoryview(bytearray(PIECE_BYTES))
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    try:
        with closing(_create_connection(url.scheme, url.netloc, timeout_s)) as connection:
            connection.request("GET", target, headers=wanted.headers)
            with connection.getresponse() as response:
                headers = {name: response.getheader(name, "").strip() for name in wanted.expected}
                if response.status != HTTPStatus.PARTIAL_CONTENT or headers != wanted.expected:
                    raise OSError(
                        f"{url.netloc} returned {response.status}, instead of the requested byte "
                        "range"
                    )
                remaining = wanted.size
                while remaining:
                    count = response.readinto(buffer[:remaining])
                    if not count:
                        raise ConnectionResetError(f"{url.netloc} closed the connection")
                    remaining -= count
                    yield buffer[:count]
    except (http.client.HTTPException, ValueError) as error:  # their messages may quote a secret
        raise OSError(f"cannot ask {url.netloc}: {type(error).__name__}") from None


def _create_connection(scheme: str, netloc: str, timeout_s: float) -> http.client.HTTPConnection:
    if scheme == "https":
        return http.client.HTTPSConnection(netloc, timeout=timeout_s, context=_context())
    return http.client.HTTPConnection(netloc, timeout=timeout_s)


@cache
def _context() -> ssl.SSLContext:
    return ssl.create_default_context()
