"""Fetches `http(s)://` inputs to the spool, with a size limit and a timeout for silent servers."""

from __future__ import annotations

import aiohttp
from yarl import URL

from peerdisco.addresses import format_address
from peerdisco.connection_errors import reason_of
from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.spool import PIECE_BYTES, SpoolFile
from peerdisco.proxies import parsed, proxy_for, via_proxy

TRANSIENT = (407, 408, 425, 429)
"""HTTP statuses that may be transient, or caused by this node's proxy."""

REDIRECTS = (301, 302, 303, 307, 308)
REDIRECTS_MAX = 10


class BadResponse(OSError):
    """The server did not return the document."""


class NoDocument(BadResponse):
    """The URL has no document, so a retry is useless."""


async def fetch_http(url: str, file: SpoolFile, config: ExecutionConfig) -> None:
    """Copy the document at a URL. Raises OSError with a reason for the user."""
    silence_s = config.fetch_timeout_s
    limits = aiohttp.ClientTimeout(total=None, sock_connect=silence_s, sock_read=silence_s)
    place = _parsed(url)
    async with aiohttp.ClientSession(timeout=limits) as session:
        for _ in range(1 + REDIRECTS_MAX):
            proxy = proxy_for(place)  # aiohttp would use the first URL's proxy for all redirects
            try:
                elsewhere = await _fetch(session, place, proxy, file)
            except (aiohttp.InvalidURL, UnicodeError) as error:  # the latter for a host like a..b
                raise NoDocument(f"{place} is not a valid URL") from error
            except (BadResponse, TimeoutError, aiohttp.ClientError, ValueError) as error:
                kind = type(error) if isinstance(error, BadResponse) else OSError
                raise kind(_reason(error, silence_s) + via_proxy(proxy)) from error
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
            is_refusal = 400 <= response.status < 500 and response.status not in TRANSIENT
            kind = NoDocument if is_refusal else BadResponse
            raise kind(f"the server returned {response.status} {response.reason}")
        async for piece in response.content.iter_chunked(PIECE_BYTES):
            await file.write(piece)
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
