"""Fetches `http(s)://` inputs, with a timeout for servers that stop responding.

A large document is read in ranges if its server supports range requests and sends a validator, such
as an ETag. Any other document is copied whole. A truncated body is an error, whether it ends before
its declared length, its last chunk or the end of its compressed stream.

A mover (a data transfer process) requests large ranges directly from the URL at which the redirects
ended. Proxies, compression and errors are handled only in this module.
"""

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, contextmanager, suppress

import aiohttp
import msgspec
from yarl import URL

from peerdisco.machine import FileWriter, Movers
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import OtherVersion
from peerdisco.node.runner.spool import PIECE_BYTES, Move, SpoolFile
from peerdisco.spec.input_versions import CHANGED, validator_of_headers, version_of_document
from peerdisco.spec.shuffle.moves import WebRange
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.addresses import format_address
from peerdisco_common.connection_errors import reason_of
from peerdisco_common.content_codings import IGNORED_CODING, has_ignored_value, list_codings
from peerdisco_common.proxies import proxy_for, to_encoded_url, via_proxy
from peerdisco_common.rest.errors import BadRequest
from peerdisco_common.retry_after import parse_retry_after
from peerdisco_common.web import encode_login
from peerdisco_webui.http.wire import WINDOW_BITS, decompress_stream

WHOLE, PARTIAL = 200, 206
RANGE_STATUSES = (PARTIAL, 400, 416, 501)
"""The statuses with which a server sends or refuses a range. After a refusal, the whole document
may still be available."""
SMALL_BYTES = 256 << 10
"""The size of the first range requested: a small document arrives whole with it."""
MOVED_COPY_BYTES_MIN = 16 << 20
"""For a document of this size or larger, a mover is worth the cost of a second request."""
SAME_HEADERS = ("ETag", "Last-Modified", "Content-Encoding")
"""A mover accepts a range only if these headers match the response that the daemon received."""
GZIP = {"Accept-Encoding": "gzip"}
_RECOGNIZED_LATER = frozenset({"gzip", "x-gzip", "zstd"})
"""The codings that may stay in a copy, because the readers of files detect and undo them."""
_CONTENT_RANGE = re.compile(r"bytes ([0-9]{1,18})-([0-9]{1,18})/([0-9]{1,18})")

TRANSIENT = (407, 408, 425, 429)
"""HTTP statuses that may be transient, or caused by this node's proxy."""

REDIRECTS = (301, 302, 303, 307, 308)
REDIRECTS_MAX = 10

WAITS_MAX = 3
WAIT_S_MAX = 120.0
"""How often and how long an attempt waits for a server that sends `Retry-After`."""


type OnVersion = Callable[[str], object]
"""A callback that receives the version of the document being read; see `input_versions.py`."""
type Warn = Callable[[str], object]
"""A callback that receives the text of a warning for the task."""


class BadResponse(OSError):
    """Raised when a web server responds with something other than the requested document.

    `wait_s` is the delay from the response's `Retry-After` header, if there is one.
    """

    def __init__(self, reason: str, wait_s: float | None = None) -> None:
        super().__init__(reason)
        self.wait_s = wait_s


class NoDocument(BadResponse):
    """Raised when there is no web document at a URL, so that retrying is useless."""


class _MoverAccess:
    """Downloads byte ranges of one web document in separate data transfer processes.

    Those processes repeat an HTTP request that has already succeeded in the daemon. They are not
    used if a proxy is needed, or after one of them has failed to deliver a whole range.
    """

    def __init__(self, movers: Movers, response: aiohttp.ClientResponse, size: int) -> None:
        request = response.request_info
        self._movers = movers
        self._size = size
        self._url = str(request.url.with_user(None))
        self._headers = {str(name): value for name, value in request.headers.items()}
        self._expected_headers = {
            name: response.headers.get(name, "").strip() for name in SAME_HEADERS
        }
        self._is_usable = proxy_for(request.url) is None

    async def move(self, offset: int, size: int, file: FileWriter) -> AsyncGenerator[int]:
        """Download a byte range of the web document, and append it to `file`.

        The number of new bytes is yielded after each step.

        This may stop early, or deliver nothing. The caller must then download the rest itself.
        """
        if not self._is_usable or size < self._movers.bytes_min:
            return
        span = f"{offset}-{offset + size - 1}"
        headers = self._headers | {"Range": f"bytes={span}"}
        expected = self._expected_headers | {"Content-Range": f"bytes {span}/{self._size}"}
        wanted = WebRange(self._url, headers, expected, size)
        async with aclosing(self._movers.fetch(wanted, file)) as sizes:
            async for moved in sizes:
                size -= moved
                yield moved
        self._is_usable &= not size


class Document(msgspec.Struct, frozen=True):
    """One version of a web document that can be downloaded with HTTP range requests."""

    url: str
    size: int
    validator: str
    move: Move

    async def pieces(
        self, config: ExecutionConfig, offset: int, size: int
    ) -> AsyncGenerator[bytes]:
        """Download `size` bytes of the web document from `offset`, and yield them in pieces.

        Raises OtherVersion if the document has changed, and OSError with a reason for the user.
        """
        last = offset + size - 1
        async with _request(self.url, {"Range": f"bytes={offset}-{last}"}, config) as response:
            found = _parse_content_range(response)
            is_same = validator_of_headers(response.headers.get) == self.validator
            # Each range is a separate request. Without this check, a task could read a mixture of
            # two versions of the document.
            if not (found and is_same and (found[0], found[2]) == (offset, self.size)):
                raise OtherVersion("the file was changed while it was being read")
            async for piece in response.content.iter_chunked(PIECE_BYTES):
                yield piece[:size]
                size -= len(piece)
                if size <= 0:
                    break


async def open_http(
    url: str,
    file: SpoolFile,
    config: ExecutionConfig,
    validator: str,
    on_version: OnVersion,
    movers: Movers,
    warn: Warn = lambda _: None,
) -> Document | None:
    """Open a large web document for range requests, if its server supports them.

    Returns a `Document` in that case.

    Otherwise, copy the whole document to `file` and return None.
    """
    async with _request(url, _first_headers(validator, in_ranges=True), config) as response:
        _warn_of_ignored_coding(response, warn)
        found = validator_of_headers(response.headers.get)
        if response.status == WHOLE:
            await _copy(response, file, validator)
            on_version(_version(response, file.size))
            return None
        match _parse_content_range(response):
            case (0, end, size) if end == size:
                await _copy(response, file, validator)
                if file.size != size:
                    raise BadResponse(f"the server sent {file.size} of {size} bytes")
                on_version(_version(response, size))
                return None
            case (0, _, size) if found:
                _require_validator(found, validator)
                on_version(_version(response, size))
                return Document(url, size, found, _MoverAccess(movers, response, size).move)
    await fetch_http(
        url, file, config, validator=validator, on_version=on_version, movers=movers, warn=warn
    )
    return None


async def fetch_http(
    url: str,
    file: SpoolFile,
    config: ExecutionConfig,
    validator: str = "",
    on_version: OnVersion | None = None,
    movers: Movers | None = None,
    warn: Warn = lambda _: None,
) -> None:
    """Download a whole web document to `file`. Raises OSError with a reason for the user.

    If `validator` is given, the document must still have that version, such as an ETag.
    """
    async with _request(url, _first_headers(validator, in_ranges=False), config) as response:
        _warn_of_ignored_coding(response, warn)
        size = 0 if movers is None else _size_in_ranges(response)
        if movers is not None and size >= MOVED_COPY_BYTES_MIN:
            _require_validator(validator_of_headers(response.headers.get), validator)
            await _copy_with_mover(url, response, size, file, config=config, movers=movers)
        else:
            await _copy(response, file, validator)
        if on_version is not None:
            on_version(_version(response, file.size))


async def current_version(
    url: str, config: ExecutionConfig, validator: str, *, in_ranges: bool
) -> str:
    """Return a string that identifies a web document's current version, or "" if it has none.

    An ETag depends on the content encoding, so this sends the same request headers as the download
    does. Those are the headers of `open_http` if `in_ranges` is set, and of `fetch_http` otherwise.
    If the response reveals no version, for example because compression hides the size, a plain
    request follows. Raises OSError.
    """
    for headers in (_first_headers(validator, in_ranges=in_ranges), {}):
        async with _request(url, headers, config) as response:
            size = None
            if found := _parse_content_range(response):
                size = found[2]
            elif response.status == WHOLE and not _codings(response):
                size = response.content_length
            version = _version(response, size) if response.status in (WHOLE, PARTIAL) else ""
            if version:
                return version
    return ""


def _first_headers(validator: str, *, in_ranges: bool) -> dict[str, str]:
    """Return the HTTP headers for the request that starts the download of a web document.

    `validator` is the expected version. If it is given, the headers refuse gzip, because an ETag
    depends on the encoding.
    """
    wanted = {"Range": f"bytes=0-{0 if validator else SMALL_BYTES - 1}"} if in_ranges else {}
    return wanted if validator else wanted | GZIP


def _version(response: aiohttp.ClientResponse, size: int | None) -> str:
    return version_of_document(str(response.url), response.headers.get, size)


@asynccontextmanager
async def _request(
    url: str, headers: Mapping[str, str], config: ExecutionConfig
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Send an HTTP request, and provide its response for the `with` block.

    If the server asks for a short wait with `Retry-After`, the request is repeated a few times.
    """
    async with AsyncExitStack() as stack:
        for waits in range(WAITS_MAX + 1):
            try:
                following = _follow(url, headers, config.fetch_timeout_s)
                response = await stack.enter_async_context(following)
                break
            except BadResponse as error:
                if error.wait_s is None or error.wait_s > WAIT_S_MAX or waits == WAITS_MAX:
                    raise
                await asyncio.sleep(error.wait_s)
        yield response


@asynccontextmanager
async def _follow(
    url: str, headers: Mapping[str, str], silence_s: float
) -> AsyncIterator[aiohttp.ClientResponse]:
    """Request a URL, follow its redirects, and yield the final response.

    Errors of the HTTP client are re-raised with messages that users can understand.
    """
    limits = aiohttp.ClientTimeout(total=None, sock_connect=silence_s, sock_read=silence_s)
    target = _parse_url(url)
    logins: dict[tuple[str, str], str] = {}  # A redirect keeps a login only for its origin.
    accepted = (WHOLE, *RANGE_STATUSES) if "Range" in headers else (WHOLE,)
    # aiohttp's own decompression does not notice a truncated gzip stream.
    async with aiohttp.ClientSession(
        timeout=limits, auto_decompress=False, headers={"Accept-Encoding": "identity", **headers}
    ) as session:
        for _ in range(1 + REDIRECTS_MAX):
            login, _, site = target.raw_authority.rpartition("@")
            origin = target.scheme, site.lower()
            if login:
                logins[origin] = encode_login(login)
                target = URL(str(target).replace(f"{login}@", "", 1), encoded=True)
            sent = {"Authorization": logins[origin]} if origin in logins else {}
            proxy = proxy_for(target)  # aiohttp would use the first URL's proxy for all redirects
            with _translate_errors(target, proxy, silence_s):
                async with session.get(
                    target, headers=sent, proxy=proxy, allow_redirects=False
                ) as response:
                    if response.status in accepted:
                        yield response
                        return
                    if response.status not in REDIRECTS or "Location" not in response.headers:
                        raise _make_status_error(response)
            target = target.join(_parse_url(response.headers["Location"]))
    raise BadResponse(f"more than {REDIRECTS_MAX} redirects")


@contextmanager
def _translate_errors(target: URL, proxy: URL | None, silence_s: float) -> Iterator[None]:
    """Re-raise HTTP client errors from the `with` block with messages that users understand."""
    try:
        yield
    except (aiohttp.InvalidURL, UnicodeError) as error:  # a host like a..b raises UnicodeError
        raise NoDocument(f"{shown(str(target))} is not a valid URL") from error
    except BadResponse as error:
        raise type(error)(str(error) + via_proxy(proxy), error.wait_s) from error
    except (TimeoutError, aiohttp.ClientError, ValueError, BadRequest) as error:
        raise ConnectionError(_describe_error(error, silence_s) + via_proxy(proxy)) from error


def _parse_content_range(response: aiohttp.ClientResponse) -> tuple[int, int, int] | None:
    """Parse a response's `Content-Range` header into (start, end, document size).

    Returns None unless the response is partial and uncompressed.
    """
    found = _CONTENT_RANGE.fullmatch(response.headers.get("Content-Range", "").strip())
    if response.status != PARTIAL or found is None or _codings(response):
        return None
    return int(found[1]), int(found[2]) + 1, int(found[3])


def _require_validator(found: str, validator: str) -> None:
    if validator and found != validator:
        raise NoDocument(CHANGED)


def _content_encoding(response: aiohttp.ClientResponse) -> str:
    return ",".join(response.headers.getall("Content-Encoding", ()))


def _codings(response: aiohttp.ClientResponse) -> list[str]:
    return list_codings(_content_encoding(response))


def _warn_of_ignored_coding(response: aiohttp.ClientResponse, warn: Warn) -> None:
    if has_ignored_value(_content_encoding(response)):
        warn(IGNORED_CODING)


async def _copy(response: aiohttp.ClientResponse, file: SpoolFile, validator: str) -> None:
    """Decompress a response body into `file`."""
    _require_validator(validator_of_headers(response.headers.get), validator)
    codings = _codings(response)
    coding = codings.pop() if codings and codings[-1] in WINDOW_BITS else ""
    if unsupported := [name for name in codings if name not in _RECOGNIZED_LATER]:
        what = "Brotli compression" if unsupported[-1] == "br" else f"the coding {unsupported[-1]}"
        raise NoDocument(f"the server sent {what}, which was not requested and is not supported")
    async with aclosing(
        decompress_stream(response.content.iter_chunked(PIECE_BYTES), coding)
    ) as pieces:
        await file.write_all(pieces)
    if coding and not response.content.total_bytes and response.content_length is None:
        raise BadResponse(f"the {coding} body is truncated")


def _size_in_ranges(response: aiohttp.ClientResponse) -> int:
    """Return a web document's size if it can be downloaded with range requests, or else 0."""
    size = response.content_length or 0
    has_ranges = response.headers.get("Accept-Ranges", "").strip().lower() == "bytes"
    return size if has_ranges and not _codings(response) and _version(response, size) else 0


async def _copy_with_mover(
    url: str,
    response: aiohttp.ClientResponse,
    size: int,
    file: SpoolFile,
    *,
    config: ExecutionConfig,
    movers: Movers,
) -> None:
    """Download a web document to `file`, using a data transfer process as far as possible.

    This process downloads whatever is still missing. The already open `response` is kept as a last
    resort, because the URL may work only once.
    """
    validator = validator_of_headers(response.headers.get)
    document = Document(url, size, validator, _MoverAccess(movers, response, size).move)
    await file.move(document.move, 0, size)
    if 0 < file.size < size:  # by now the server may have dropped the response that nobody reads
        with suppress(BadResponse, OtherVersion, ConnectionError):
            async with aclosing(document.pieces(config, file.size, size - file.size)) as rest:
                await file.write_all(rest)
    if file.size < size:
        unwanted = file.size  # The response starts with the bytes that the file has already.
        async for piece in response.content.iter_chunked(PIECE_BYTES):
            if len(piece) > unwanted:
                await file.write(piece[unwanted:])
            unwanted = max(0, unwanted - len(piece))


def _make_status_error(response: aiohttp.ClientResponse) -> BadResponse:
    reason = f"the server returned {response.status} {response.reason}"
    if 400 <= response.status < 500 and response.status not in TRANSIENT:
        return NoDocument(reason)
    if (wait_s := parse_retry_after(response.headers)) is not None:
        reason += f" and asks to wait {wait_s:.0f} s"
    return BadResponse(reason, wait_s)


def _parse_url(url: str) -> URL:
    try:
        return to_encoded_url(url)
    except ValueError as error:
        raise NoDocument(f"{shown(url)} is not a valid URL") from error


def _describe_error(error: Exception, silence_s: float) -> str:
    if isinstance(error, TimeoutError):
        return f"the server sent nothing for {silence_s:.0f} s"
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return f"the proxy refused the connection: {error.status} {error.message}"
    if isinstance(error, aiohttp.ClientConnectorError):
        return f"{format_address((error.host, error.port or 0))}: {reason_of(error)}"
    return str(error) or type(error).__name__
