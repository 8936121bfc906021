"""Parses request bodies, headers and query parameters, and builds JSON responses.

A body is never buffered beyond its route's limit. If the declared length exceeds the limit, the
body is refused unread. If no length is declared, reading stops at the limit. Streams are passed on
in pieces and never buffered. A client that sends `Expect: 100-continue` is asked for the body only
when a handler reads it, which is after authorization.

aiohttp's own decompression is turned off, because it would run before authorization, and because a
blob must be stored as it was sent. Text and JSON bodies are decompressed here, piece by piece.
"""

import asyncio
import re
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing
from dataclasses import dataclass
from urllib.parse import unquote

import msgspec
from aiohttp import HttpVersion11, StreamReader, hdrs, web

from peerdisco_common.content_codings import list_codings
from peerdisco_common.rest.errors import (
    ApiError,
    BadRequest,
    RangeNotSatisfiable,
    TagTokenNeeded,
    TooLarge,
    TooSlow,
    Unauthorized,
    WrongMediaType,
)
from peerdisco_common.rest.messages import (
    OPERATION_HEADER,
    PROOF_HEADER,
    RUN_HEADER,
    USER_HEADER,
    Durability,
)
from peerdisco_common.urls import lists_code
from peerdisco_webui.http.security import TOKEN_NAME, refuse_read_only

JSON_BYTES_MAX = 32 << 20
ITEMS_MAX = 2_000_000
"""The maximum number of lists and commas in a JSON body. The longest list of blobs needs half."""
OFFLOAD_BYTES = 256 << 10
"""Inputs larger than this are processed in a thread, so that they do not block the event loop."""
BODY_TIMEOUT_S = 60.0
"""A body is abandoned if no data arrives for this time."""
BODY_BYTES_PER_S_MIN = 500
"""The lowest accepted upload speed, measured over BODY_TIMEOUT_S of waiting for the client."""
PIECE_BYTES_MAX = 1 << 20
WRITE_BYTES = 256 << 10

USER_CHARACTERS_MAX = 255
_TAG_NAME = re.compile(r"[A-Za-z0-9_\-@:]{1,511}")
_OPERATION = re.compile(r"([!-.0-~]{1,64})/([0-9]{1,15})")

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
_HAS_CONTINUED: web.RequestKey[bool] = web.RequestKey("has_continued", bool)
IS_LAST: web.RequestKey[bool] = web.RequestKey("is_last", bool)
"""A request key that a handler sets to have the connection closed after the response."""
JSON_VALUE: web.ResponseKey[object] = web.ResponseKey("json_value", object)
"""A response key that holds the value which `json_response` has encoded."""

BROWSER_CHALLENGE = 'Bearer realm="peerdisco"'
CHALLENGES = f'{BROWSER_CHALLENGE}, Basic realm="peerdisco", charset="UTF-8"'
"""The `WWW-Authenticate` header for programs, which offers Bearer and Basic authentication.

For Basic, programs send any user name, and the token as the password. Browsers are not offered
Basic, because they would show a login dialog each time a page refreshes.
"""

WINDOW_BITS = {
    "gzip": 16 + zlib.MAX_WBITS,
    "x-gzip": 16 + zlib.MAX_WBITS,
    "deflate": zlib.MAX_WBITS,
}
"""Maps each supported `Content-Encoding` to the `wbits` argument that zlib needs for it."""
PIECE_BYTES = 256 << 10


@dataclass(frozen=True, slots=True)
class Caller:
    """Identifies the sender of a request that reads or changes a tag.

    Attributes:
        token: The tag token that the request included, or None.
        user: The user name that the client claims, or else the name of its cluster token, or else
            `anonymous@ADDRESS`.
        operation: The client's session and the operation's number in it, which make a retry
            idempotent.
        run: The name of the run or the job that sent the request, or "".
    """

    token: str | None = None
    user: str = ""
    operation: tuple[str, int] | None = None
    run: str = ""


ANONYMOUS = Caller()


def json_response(value: object, *, status: int = 200) -> web.Response:
    """Encode a value as a JSON response that clients must not cache."""
    response = web.Response(
        body=msgspec.json.encode(value),
        status=status,
        content_type="application/json",
        headers={"Cache-Control": "no-store"},
    )
    response[JSON_VALUE] = value
    return response


def problem_response(error: ApiError, *, in_browser: bool = False) -> web.Response:
    """Make the `application/problem+json` response for an error."""
    headers = {"Cache-Control": "no-store"}
    if isinstance(error, Unauthorized):
        headers["WWW-Authenticate"] = BROWSER_CHALLENGE if in_browser else CHALLENGES
    if isinstance(error, TagTokenNeeded):
        headers["WWW-Authenticate"] = PROOF_HEADER  # a scheme for which browsers show no dialog
    if isinstance(error, RangeNotSatisfiable):
        headers[hdrs.CONTENT_RANGE] = f"bytes */{error.size}"
    return web.Response(
        body=msgspec.json.encode(error.problem()),
        status=error.status,
        content_type="application/problem+json",
        headers=headers,
    )


async def read_body(request: web.Request, limit: int) -> bytes:
    """Read and decompress the whole request body. Raises TooLarge once it exceeds `limit` bytes."""
    too_large = TooLarge(f"request body too large: at most {limit} bytes are allowed here")
    if request.content_length is not None and request.content_length > limit:
        raise too_large
    body = bytearray()
    async with aclosing(stream_text(request)) as pieces:
        async for piece in pieces:
            body += piece
            if len(body) > limit:
                raise too_large
    return bytes(body)


async def read_items(request: web.Request, limit: int | None = None) -> bytes:
    """Read a JSON body without decoding it. Raises TooLarge if it is too long or too complex."""
    return check_json_size(await read_body(request, limit or JSON_BYTES_MAX))


def check_json_size(body: bytes) -> bytes:
    """Return the body unchanged. Raises TooLarge if it is too long or has too many values.

    A value may take three bytes as JSON, but far more memory and time once it is decoded.
    """
    if len(body) > JSON_BYTES_MAX:
        raise TooLarge(f"JSON is too large: at most {JSON_BYTES_MAX} bytes are allowed")
    if len(body) > ITEMS_MAX and body.count(b",") + body.count(b"[") > ITEMS_MAX:
        raise TooLarge(
            f"request body too complex: it has more than {ITEMS_MAX} lists and commas; split it "
            "into several requests"
        )
    return body


async def offload[T](size: int, function: Callable[..., T], *arguments: object) -> T:
    """Call a function directly, or in a thread if its input is large enough to block the loop."""
    if size <= OFFLOAD_BYTES:
        return function(*arguments)
    return await asyncio.get_running_loop().run_in_executor(None, function, *arguments)


async def read_json[T](request: web.Request, kind: type[T], limit: int | None = None) -> T:
    """Read a JSON body and decode it as `kind`. `limit` replaces JSON_BYTES_MAX.

    Raises BadRequest, which names the invalid field.
    """
    body = await read_items(request, limit)
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BadRequest(f"invalid request body: {error}") from None


async def stream_body(request: web.Request) -> AsyncGenerator[bytes]:
    """Yield the request body in pieces, without decompressing it.

    Raises if the client disconnects, so a truncated body never looks complete.
    """
    async for piece in receive_body(request):
        for start in range(0, len(piece), PIECE_BYTES_MAX):
            yield piece[start : start + PIECE_BYTES_MAX]


def stream_text(request: web.Request) -> AsyncGenerator[bytes]:
    """Yield the request body in pieces, decompressed according to its `Content-Encoding`."""
    return decompress_stream(stream_body(request), request.headers.get(hdrs.CONTENT_ENCODING, ""))


async def receive_body(request: web.Request) -> AsyncGenerator[bytes]:
    """Yield the request body as it arrives. Raises TooSlow if the upload stalls or is too slow."""
    content = request.content
    clock = asyncio.get_running_loop().time
    waited_s = 0.0
    size = 0
    await send_continue(request)
    while not content.at_eof():
        # Buffered data, which is all of most small bodies, needs no timer.
        piece = content.read_nowait()
        if not piece:
            began = clock()
            piece = await _wait_for_piece(content)
            waited_s += clock() - began
        size += len(piece)
        # Only the time spent waiting for the client counts, since this node may be the slow side.
        if waited_s >= BODY_TIMEOUT_S and not content.at_eof():
            if size < BODY_BYTES_PER_S_MIN * waited_s:
                raise TooSlow(
                    f"upload too slow: {size} bytes in {waited_s:.0f} seconds; at least "
                    f"{BODY_BYTES_PER_S_MIN} bytes per second are required"
                )
            waited_s = 0.0
            size = 0
        if piece:
            yield piece


async def send_continue(request: web.Request) -> None:
    """Send `100 Continue` if the client expects it and has not received it yet."""
    expects = request.headers.get(hdrs.EXPECT, "").lower() == "100-continue"
    if expects and request.version == HttpVersion11 and not request.get(_HAS_CONTINUED):
        request[_HAS_CONTINUED] = True
        await request.writer.write(CONTINUE)
        request.writer.output_size = 0  # the response itself has not begun


async def _wait_for_piece(content: StreamReader) -> bytes:
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            return await content.readany()
    except TimeoutError:
        raise TooSlow(f"no data received for {BODY_TIMEOUT_S:.0f} seconds") from None


def slices(piece: bytes) -> Iterator[bytes | memoryview]:
    """Split a piece into parts of the size that asyncio's TLS sends most efficiently."""
    if len(piece) <= WRITE_BYTES:
        yield piece
        return
    view = memoryview(piece)
    for start in range(0, len(piece), WRITE_BYTES):
        yield view[start : start + WRITE_BYTES]


def caller_of(request: web.Request, token: str | None = None) -> Caller:
    """Identify the sender of a request about a tag, from the request's headers.

    `X-Peerdisco-Tag-Token` is a token of the tag, percent-encoded and possibly empty; it defaults
    to `token`. `X-Peerdisco-User` names the user; without it, as from a browser, the name of the
    client's token or else its address is used, so that every tag has an owner for quotas.
    `X-Peerdisco-Operation` is `<session>/<number>` and identifies retries. None of them is ever
    part of a URL, which logs would keep.
    """
    tag_token = _unquote_header(request, PROOF_HEADER)
    user = _unquote_header(request, USER_HEADER) or request.get(TOKEN_NAME)
    user = user or f"anonymous@{request.remote or 'unknown'}"
    if len(user) > USER_CHARACTERS_MAX or not user.isprintable():
        raise BadRequest(
            f"invalid {USER_HEADER}: use at most {USER_CHARACTERS_MAX} printable characters"
        )
    run = request.headers.get(RUN_HEADER, "").rpartition("/")[2][:USER_CHARACTERS_MAX]
    run = run if run.isprintable() else ""
    return Caller(
        token=token if tag_token is None else tag_token,
        user=user,
        operation=_parse_operation(request),
        run=run,
    )


def _unquote_header(request: web.Request, header: str) -> str | None:
    text = request.headers.get(header)
    try:
        return None if text is None else unquote(text, errors="surrogatepass")
    except UnicodeDecodeError:
        raise BadRequest(f"invalid {header}: expected percent-encoded UTF-8") from None


def _parse_operation(request: web.Request) -> tuple[str, int] | None:
    text = request.headers.get(OPERATION_HEADER)
    if text is None:
        return None
    match = _OPERATION.fullmatch(text)
    if match is None:
        raise BadRequest(f"invalid {OPERATION_HEADER} {text[:40]!r}: expected <session>/<number>")
    return match[1], int(match[2])


def query_int(request: web.Request, name: str, default: int, *, least: int = 0, most: int) -> int:
    """Return an integer query parameter, capped at `most`.

    Raises BadRequest if the value is not a whole number, or is less than `least`.
    """
    text = request.query.get(name, str(default))
    if not text.isdecimal() or len(text) > 18 or int(text) < least:
        raise BadRequest(
            f"invalid {name} {text[:40]!r}: expected a whole number of at least {least}"
        )
    return min(int(text), most)


def query_seconds(request: web.Request, name: str, default: float, *, most: float) -> float:
    """Return a query parameter in seconds, capped at `most`. Raises BadRequest if it is invalid."""
    text = request.query.get(name, str(default))
    try:
        value = float(text)
    except ValueError:
        value = -1.0
    # This form of the comparison also rejects NaN.
    if not value >= 0:
        raise BadRequest(f"invalid {name} {text[:40]!r}: expected a number of seconds")
    return min(value, most)


def query_durability(request: web.Request) -> Durability | None:
    """Return the `durability` query parameter of an upload, or None if it is missing."""
    text = request.query.get("durability")
    if text is not None and text not in list(Durability):
        raise BadRequest(f"invalid durability {text[:40]!r}: use {', '.join(Durability)}")
    return None if text is None else Durability(text)


def query_safety_flag(request: web.Request, name: str) -> bool:
    """Return a flag that must never be misread, such as `dry_run`. Raises BadRequest if unclear."""
    text = request.query.get(name, "0")
    if text.lower() in ("1", "true", "yes", "on"):
        return True
    if text.lower() in ("0", "false", "no", "off"):
        return False
    raise BadRequest(f"invalid {name} {text[:40]!r}: use 1 or 0")


def query_flag(request: web.Request, name: str) -> bool:
    """Return True if the query parameter `name` is `1` or `true`."""
    return request.query.get(name, "") in ("1", "true")


def tag_name(request: web.Request) -> str:
    """Return the tag name from the request's path.

    Raises BadRequest if the name is invalid, and Forbidden if the caller may not see the tag.
    """
    name = request.match_info["name"]
    if _TAG_NAME.fullmatch(name) is None:
        raise BadRequest("invalid tag name: use 1-511 characters from A-Z a-z 0-9 _ - @ :")
    if lists_code(name):
        refuse_read_only(request)
    return name


async def decompress_stream(pieces: AsyncIterator[bytes], coding: str) -> AsyncGenerator[bytes]:
    """Decompress a stream into pieces of at most PIECE_BYTES, whatever the compression ratio.

    A value that is no registered coding is ignored. Raises WrongMediaType for an unsupported
    coding, and BadRequest for corrupt data.
    """
    coding = ", ".join(list_codings(coding))
    if not coding:
        async for piece in pieces:
            yield piece
        return
    if coding not in WINDOW_BITS:
        raise WrongMediaType(
            f"unsupported Content-Encoding {coding[:40]!r}: use {', '.join(WINDOW_BITS)}, or "
            "send the body uncompressed without this header"
        )
    bits = WINDOW_BITS[coding]
    stream = zlib.decompressobj(bits)
    is_empty = True
    try:
        async for piece in pieces:
            if is_empty and coding == "deflate" and piece and piece[0] & 0xF != zlib.DEFLATED:
                bits = -zlib.MAX_WBITS  # some programs omit zlib's header (RFC 9110, 8.4.1.2)
                stream = zlib.decompressobj(bits)
            is_empty = False
            data = b""
            # After a full piece of output, zlib may hold more output even if no input is left.
            while piece or (len(data) == PIECE_BYTES and not stream.eof):
                if stream.eof:  # streams may be concatenated, as by `cat`
                    stream = zlib.decompressobj(bits)
                data = stream.decompress(piece, PIECE_BYTES)
                piece = stream.unused_data or stream.unconsumed_tail
                yield data
                await asyncio.sleep(0)  # a small input can expand a lot: do not block the loop
    except zlib.error as error:
        raise BadRequest(f"cannot decompress the {coding} body: {error}") from None
    if not is_empty and not stream.eof:
        raise BadRequest(f"the {coding} body is truncated")
