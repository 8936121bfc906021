"""Sends one message to the webhook, and describes failures without any part of its URL.

The messages of aiohttp and OpenSSL quote URLs and hosts, and a response may echo the path. A
failure is therefore described only by fixed words and by numbers.
"""

import asyncio
import errno
import os
import re
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus

import aiohttp
import msgspec
from yarl import URL

from peerdisco_common.proxies import SCHEMES, to_encoded_url
from peerdisco_common.retry_after import parse_retry_after

INVALID_URL = "the webhook's URL is invalid: it must look like https://host/path, without spaces"
_TRANSIENT = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
BODY_BYTES_MAX = 64
BODY_TIMEOUT_S = 2.0
"""Only the start of a response is read, and a slow body does not undo a delivery."""
_IGNORED_PINGS = {
    re.compile(rb"\s*OK \(not found\)"): (
        "Healthchecks has no check with this URL, and ignored the message: copy the check's ping "
        "URL, and set the webhook again"
    ),
    re.compile(rb"\s*OK \(rate[ -]limited\)"): (
        "Healthchecks ignored the message, because the check exceeded its rate limit: wait a "
        "minute, and use the check for this cluster only"
    ),
}
"""The responses with which Healthchecks.io discards a ping, although their status is 200."""


class NotDelivered(Exception):
    """The webhook has not accepted a message.

    Attributes:
        is_rejected: Whether the webhook has refused this message, but might accept others.
        retry_after_s: How long the webhook has asked to wait, or 0.
    """

    def __init__(
        self, reason: str, *, is_rejected: bool = False, retry_after_s: float = 0.0
    ) -> None:
        super().__init__(reason)
        self.is_rejected = is_rejected
        self.retry_after_s = retry_after_s


def parse_url(text: str) -> URL:
    """Parse the URL of a webhook. Raises NotDelivered if it is invalid."""
    text = text.strip()
    with suppress(ValueError):
        url = to_encoded_url(text)
        is_one_word = text.isprintable() and " " not in text
        if is_one_word and url.scheme in SCHEMES and url.host and url.port:
            return url
    raise NotDelivered(INVALID_URL)


async def post(
    url: URL, message: object, proxy_for: Callable[[URL], URL | None], timeout_s: float
) -> None:
    """Send a message as JSON, without following redirects. Raises NotDelivered."""
    body = msgspec.json.encode(message)
    headers = {"Content-Type": "application/json"}
    try:
        async with (
            asyncio.timeout(timeout_s),
            aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as session,
            session.post(
                url, data=body, headers=headers, proxy=proxy_for(url), allow_redirects=False
            ) as response,
        ):
            status = response.status
            answer = await _read_start(response)
    except TimeoutError:
        raise NotDelivered(f"the webhook did not respond within {timeout_s:g} seconds") from None
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise NotDelivered(f"cannot reach the webhook: {_describe(error)}") from None
    if status >= HTTPStatus.BAD_REQUEST:
        is_rejected = status < HTTPStatus.INTERNAL_SERVER_ERROR and status not in _TRANSIENT
        raise NotDelivered(
            f"the webhook responded with HTTP {status}",
            is_rejected=is_rejected,
            retry_after_s=parse_retry_after(response.headers) or 0.0,
        )
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        raise NotDelivered(
            f"the webhook responded with a redirect (HTTP {status}), which is never followed: "
            "set the final URL"
        )
    for pattern, reason in _IGNORED_PINGS.items():
        if pattern.match(answer):
            raise NotDelivered(reason)


async def _read_start(response: aiohttp.ClientResponse) -> bytes:
    """Return as much of the start of a response's body as arrives in time."""
    start = b""
    with suppress(TimeoutError, aiohttp.ClientError):
        async with asyncio.timeout(BODY_TIMEOUT_S):
            while piece := await response.content.read(BODY_BYTES_MAX - len(start)):
                start += piece
    return start


def _describe(error: Exception) -> str:
    if isinstance(error, aiohttp.ClientProxyConnectionError | aiohttp.ClientHttpProxyError):
        return "the node's proxy is unreachable, or has refused the request"
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return "its TLS certificate is expired, untrusted or for another host"
    cause = getattr(error, "os_error", error)
    if isinstance(cause, ssl.SSLError):
        return "the TLS handshake failed"
    if isinstance(cause, socket.gaierror) or isinstance(error, aiohttp.ClientConnectorDNSError):
        return "its host name cannot be resolved"
    if isinstance(cause, OSError) and cause.errno in errno.errorcode:
        return os.strerror(cause.errno or 0)
    return f"the request failed with {type(error).__name__}"
