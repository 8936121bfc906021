"""Fetches `http(s)://` inputs to the spool, with a size limit and a timeout for silent servers.

A body that ends before its length, its last chunk or the end of its compressed stream is an error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import aclosing, suppress
from email.utils import parsedate_to_datetime

import aiohttp
from yarl import URL

from peerdisco.addresses import format_address
from peerdisco.connection_errors import reason_of
from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.spool import PIECE_BYTES, SpoolFile
from peerdisco.proxies import parsed, proxy_for, via_proxy
from peerdisco_webui.http.wire import WINDOW_BITS, decompressed
from peerdisco_webui.rest.errors import BadRequest

TRANSIENT = (407, 408, 425, 429)
"""HTTP statuses that may be transient, or caused by this node's proxy."""

REDIRECTS = (301, 302, 303, 307, 308)
REDIRECTS_MAX = 10

WAITS_MAX = 3
WAIT_S_MAX = 120.0
"""How often and how long an attempt waits for a server that sends `Retry-After`."""


class BadResponse(OSError):
    """The server did not return the document; `wait_s` is when it asks to be tried again."""

    def __init__(self, reason: str, wait_s: float | None = None) -> None:
        super().__init__(reason)
        self.wait_s = wait_s


class NoDocument(BadResponse):
    """The URL has no document, so a retry is useless."""


async def fetch_http(url: str, file: SpoolFile, config: ExecutionConfig) -> None:
    """Copy the document at a URL. Raises OSError with a reason for the user."""
    for _ in range(WAITS_MAX):
        try:
            return await _follow(url, file, config.fetch_timeout_s)
        except BadResponse as error:
            if error.wait_s is None or error.wait_s > WAIT_S_MAX:
                raise
            await asyncio.sleep(error.wait_s)
    return await _follow(url, file, config.fetch_timeout_s)


async def _follow(url: str, file: SpoolFile, silence_s: float) -> None:
    """Copy the document at a URL, or at the end of its redirects."""
    limits = aiohttp.ClientTimeout(total=None, sock_connect=silence_s, sock_read=silence_s)
    place = _parsed(url)
    # aiohttp's own decompression does not notice a truncated gzip stream.
    async with aiohttp.ClientSession(
        timeout=limits, auto_decompress=False, headers={"Accept-Encoding": "gzip"}
    ) as session:
        for _ in range(1 + REDIRECTS_MAX):
            proxy = proxy_for(place)  # aiohttp would use the first URL's proxy for all redirects
            try:
                elsewhere = await _fetch(session, place, proxy, file)
            except (aiohttp.InvalidURL, UnicodeError) as error:  # the latter for a host like a..b
                raise NoDocument(f"{place} is not a valid URL") from error
            except BadResponse as error:
                raise type(error)(str(error) + via_proxy(proxy), error.wait_s) from error
            except (TimeoutError, aiohttp.ClientError, ValueError, BadRequest) as error:
                raise OSError(_reason(error, silence_s) + via_proxy(proxy)) from error
            if elsewhere is None:
                return
            place = place.join(_parsed(elsewhere))
    raise BadResponse(f"more than {REDIRECTS_MAX} redirects")


async def _fetch(
    session: aiohttp.ClientSession, url: URL, proxy: URL | None, file: SpoolFile
) -> str | None:
    """Copy the document at the URL, or return the URL of a redirect."""
    async with session.get(url, proxy=proxy, allow_redirects=False) as response:
        if response.status in REDIRECTS and "Location" in response.headers:
            return response.headers["Location"]
        if response.status != 200:
            raise _refusal(response)
        await _copy(response, file)
    return None


async def _copy(response: aiohttp.ClientResponse, file: SpoolFile) -> None:
    """Copy a body, decompressed. Some servers name a charset as its coding, which is ignored."""
    coding = response.headers.get("Content-Encoding", "").strip().lower()
    if coding == "br":
        raise NoDocument("the server sent Brotli, which was not requested and is not supported")
    coding = coding if coding in WINDOW_BITS else ""
    async with aclosing(decompressed(response.content.iter_chunked(PIECE_BYTES), coding)) as pieces:
        await file.write_all(pieces)
    if coding and not response.content.total_bytes and response.content_length is None:
        raise BadResponse(f"the {coding} body is truncated")


def _refusal(response: aiohttp.ClientResponse) -> BadResponse:
    reason = f"the server returned {response.status} {response.reason}"
    if 400 <= response.status < 500 and response.status not in TRANSIENT:
        return NoDocument(reason)
    if (wait_s := _retry_after(response.headers)) is not None:
        reason += f" and asks to wait {wait_s:.0f} s"
    return BadResponse(reason, wait_s)


def _retry_after(headers: Mapping[str, str]) -> float | None:
    """In seconds. A date is compared with the server's own, whose clock may differ from ours."""
    value = headers.get("Retry-After", "").strip()
    if value.isdecimal():
        return float(value)
    with suppress(ValueError, TypeError, OverflowError):
        wait = parsedate_to_datetime(value) - parsedate_to_datetime(headers.get("Date", ""))
        return max(0.0, wait.total_seconds())
    return None


def _parsed(url: str) -> URL:
    try:
        return parsed(url)
    except ValueError as error:
        raise NoDocument(f"{url} is not a valid URL") from error


def _reason(error: Exception, silence_s: float) -> str:
    if isinstance(error, TimeoutError):
        return f"the server sent nothing for {silence_s:.0f} s"
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return f"the proxy refused the connection: {error.status} {error.message}"
    if isinstance(error, aiohttp.ClientConnectorError):
        return f"{format_address((error.host, error.port or 0))}: {reason_of(error)}"
    return str(error) or type(error).__name__
