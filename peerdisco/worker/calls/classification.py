"""Classification of HTTP client exceptions, such as throttling or a lost connection.

Clients are recognized by their attribute and class names, so none has to be imported. Testing for
`OSError` would not work: requests raises one for a 404, and httpx does not raise one for a lost
connection. `retries.py` decides what to do about each class of error.
"""

import enum
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from email.utils import mktime_tz, parsedate_tz
from http import HTTPStatus
from typing import Any, NamedTuple

from peerdisco.spec.reports.masking import Mask
from peerdisco.worker.calls.hosts import host_of
from peerdisco.worker.failure import BAD_CONTENT, CAUSES_MAX, is_transient, last_line
from peerdisco.worker.messages import escape_surrogates
from peerdisco.worker.stored_errors import attribute, mask_credentials

THROTTLING_STATUSES = (429, 503, 529)
BODY_CHARACTERS_MAX = 8000
MESSAGE_CHARACTERS_MAX = 300

_STATUS_PATHS = (
    ("status_code",),  # OpenAI, Anthropic, litellm
    ("response", "status_code"),  # httpx, requests, huggingface_hub, google-genai
    ("response", "status"),
    ("response", "ResponseMetadata", "HTTPStatusCode"),  # botocore
    ("status",),  # aiohttp, urllib
)
_HEADER_PATHS = (
    ("headers",),
    ("response", "headers"),
    ("response", "ResponseMetadata", "HTTPHeaders"),
    ("litellm_response_headers",),
)
_URL_PATHS = (("request", "url"), ("request_info", "url"), ("response", "url"), ("url",))
_NETWORK_ERROR = re.compile(
    r"(API|Client)?ConnectionError|Timeout(Error|Exception)?|NetworkError|RemoteProtocolError"
    r"|ProxyError|ClientPayloadError|ChunkedEncodingError|IncompleteRead(Error)?|gaierror"
    r"|ConnectionClosedError|ResponseStreamingError|SSLError"
)
_USED_UP_QUOTA = re.compile(
    r"insufficient_quota|billing_hard_limit|credit balance is too low|API usage limits"
    r"|exceeded your current quota",
    re.IGNORECASE,
)
_BAD_KEY = re.compile(
    r"API_KEY_INVALID|API key (expired|not valid)|ExpiredToken|UnrecognizedClient"
)
"""Google and AWS report a bad key with the status 400 or 403."""
_AWS_THROTTLING = re.compile(r"Throttl|TooManyRequests|ThroughputExceeded|RequestLimitExceeded")
_RETRY_DELAY = re.compile(r"retryDelay\W{1,8}(\d+(?:\.\d+)?)s")
_MESSAGE = re.compile(r'"message":\s*"((?:[^"\\]|\\.)+)"')


class Cause(enum.Enum):
    """Why a call has failed."""

    TRANSIENT = "a lost connection, a timeout, 408 or 5xx"
    THROTTLED = "429, 503 or 529"
    QUOTA = "the account's quota or credit is used up"
    BAD_KEY = "the server does not accept the credentials"
    FORBIDDEN = "403, which may be about the item or about the account"
    REJECTED = "any other 4xx, which is about the item"
    OTHER = "neither the network nor a server has caused the error"


class Diagnosis(NamedTuple):
    """The classification of the exception from a failed call.

    Attributes:
        hosts: The hosts of the request and its redirects, if the client reports them.
        retry_after_s: The delay that the server requested, or 0.
        forbids_retry: Whether the server sent `x-should-retry: false`.
        message: The HTTP status and the server's error message.
    """

    cause: Cause
    hosts: tuple[str, ...] = ()
    retry_after_s: float = 0.0
    forbids_retry: bool = False
    message: str = ""


def classify(error: BaseException, wall_time: float) -> Diagnosis:
    """Classify an exception by the first HTTP status or network error in its chain of causes."""
    diagnosis = _classify_causes(error, wall_time)
    # `raise ValueError(...) from error` is how a function declares its record bad.
    is_overruled = type(error) is ValueError and error.__cause__ is not None
    if is_overruled and diagnosis.cause is not Cause.THROTTLED:
        return Diagnosis(Cause.OTHER)
    return diagnosis


def _classify_causes(error: BaseException, wall_time: float) -> Diagnosis:
    # litellm changes statuses, such as 529 to 500, so the error that it has wrapped goes first.
    links = sorted(_causes(error), key=lambda link: type(link).__module__ == "litellm.exceptions")
    for link in links:
        for path in _STATUS_PATHS:
            status = attribute(link, *path)
            if isinstance(status, int) and status in range(300, 600):
                return _classify_response(link, status, wall_time)
        if any(_NETWORK_ERROR.fullmatch(kind.__name__) for kind in type(link).__mro__):
            return Diagnosis(Cause.TRANSIENT, _hosts(link))
    # In requests, a malformed URL or JSON body is both an OSError and a ValueError.
    if isinstance(error, OSError) and isinstance(error, ValueError):
        return Diagnosis(Cause.REJECTED)
    if is_transient(error, ()) and type(error).__name__ not in BAD_CONTENT:
        return Diagnosis(Cause.TRANSIENT)
    return Diagnosis(Cause.OTHER)


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    for _ in range(CAUSES_MAX):
        if error is None:
            return
        yield error
        if isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        else:
            error = error.__cause__ if error.__suppress_context__ else error.__context__


def _classify_response(error: BaseException, status: int, wall_time: float) -> Diagnosis:
    headers: dict[str, str] = {}
    for path in _HEADER_PATHS:
        with suppress(Exception):
            for name, value in attribute(error, *path).items():
                headers[str(name).lower()] = str(value)
    content = attribute(error, "response", "_content")
    body = content[:BODY_CHARACTERS_MAX].decode(errors="replace") if type(content) is bytes else ""
    text = body
    with suppress(Exception):
        text += str(error)[:BODY_CHARACTERS_MAX]
    retry_after_s = _retry_after(headers, text, wall_time)
    quoted = _MESSAGE.search(text)
    message = Mask.current.apply(mask_credentials(quoted[1] if quoted else last_line(error), error))
    return Diagnosis(
        cause=_cause_of(error, status, text, retry_after_s),
        hosts=_hosts(error),
        retry_after_s=retry_after_s,
        forbids_retry=headers.get("x-should-retry") == "false",
        message=escape_surrogates(f"HTTP {status}: {message}"[:MESSAGE_CHARACTERS_MAX]),
    )


def _cause_of(error: BaseException, status: int, text: str, retry_after_s: float) -> Cause:
    # Google describes its limits per minute in the same words as a quota that is used up.
    will_recover = retry_after_s or "RESOURCE_EXHAUSTED" in text
    if status == HTTPStatus.PAYMENT_REQUIRED or (_USED_UP_QUOTA.search(text) and not will_recover):
        return Cause.QUOTA
    aws_code = str(attribute(error, "response", "Error", "Code"))
    if status in THROTTLING_STATUSES or _AWS_THROTTLING.search(aws_code):
        return Cause.THROTTLED
    if status == HTTPStatus.REQUEST_TIMEOUT or status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return Cause.TRANSIENT
    if status in (401, 407) or _BAD_KEY.search(text):
        return Cause.BAD_KEY
    return Cause.FORBIDDEN if status == HTTPStatus.FORBIDDEN else Cause.REJECTED


def _hosts(error: BaseException) -> tuple[str, ...]:
    urls: list[Any] = [attribute(error, *path) for path in _URL_PATHS]
    hosts: list[str] = []
    with suppress(Exception):
        redirects = attribute(error, "response", "history") or attribute(error, "history") or ()
        urls += [attribute(response, "url") for response in redirects]
        hosts = [host_of(str(url)) for url in urls if url]
    return tuple(dict.fromkeys(filter(None, hosts)))


def _retry_after(headers: dict[str, str], text: str, wall_time: float) -> float:
    for name, unit_s in (("retry-after-ms", 0.001), ("retry-after", 1.0)):
        with suppress(KeyError, ValueError):
            seconds = float(headers[name]) * unit_s
            if 0 <= seconds < math.inf:
                return seconds
    with suppress(ValueError, OverflowError):
        until = parsedate_tz(headers.get("retry-after", ""))
        if until:
            sent = parsedate_tz(headers.get("date", ""))  # the server's clock may differ from ours
            return max(0.0, mktime_tz(until) - (mktime_tz(sent) if sent else wall_time))
    in_body = _RETRY_DELAY.search(text)  # Gemini
    return float(in_body[1]) if in_body else 0.0
