"""The body of a request as the source of a put: a mover receives most of a large one.

The mover reads the connection behind the back of the HTTP parser. So from then on the bytes are
counted here, and the connection ends with the response.
"""

from __future__ import annotations

import socket
from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

from aiohttp import hdrs, web

from peerdisco.machine import FileWriter, Movers
from peerdisco_dht.blobs.blob_store import INLINE_BYTES_MAX
from peerdisco_dht.blobs.identity import CHUNK_BYTES
from peerdisco_dht.blobs.moving import FileWanted, Moved, Piece
from peerdisco_webui.http.wire import IS_LAST, arriving, send_continue, stream_body


def body_of(request: web.Request, movers: Movers, offset: int = 0) -> AsyncGenerator[Piece, None]:
    """The pieces of a blob from `offset` on; raises as `stream_body` does. Must be closed."""
    size = request.content_length or 0
    is_large = size - -offset % CHUNK_BYTES >= max(movers.bytes_min, INLINE_BYTES_MAX + 1)
    is_plain = hdrs.UPGRADE not in request.headers and hdrs.TRANSFER_ENCODING not in request.headers
    if is_large and is_plain and request.transport is not None and movers.takes(request.transport):
        return _with_mover(request, movers, offset, size)
    return stream_body(request)


def stop_mover(request: web.Request) -> bool:
    """End a body with what has arrived, if a mover has been reading it; return whether one has."""
    if not request.get(IS_LAST) or request.transport is None:
        return False
    with suppress(OSError):
        request.transport.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
    return True


def size_of(piece: Piece) -> int:
    """How many bytes of the body a piece stands for."""
    return piece.size if isinstance(piece, Moved) else len(piece) if isinstance(piece, bytes) else 0


async def _with_mover(
    request: web.Request, movers: Movers, offset: int, left: int
) -> AsyncGenerator[Piece, None]:
    await send_continue(request)
    head, gap = b"", -offset % CHUNK_BYTES
    async with aclosing(arriving(request)) as pieces:
        while gap:  # a mover begins at the border of a chunk
            data = await anext(pieces)
            data, head = data[:gap], data[gap:]
            gap, left = gap - len(data), left - len(data)
            yield data
        yield (wanted := FileWanted())
        async with aclosing(_moved(request, movers, head, left, wanted.file)) as moved:
            async for piece in moved:
                left -= size_of(piece)
                _end_unless(request, left)
                yield piece
        while left:
            data = (await anext(pieces))[:left]
            left -= len(data)
            _end_unless(request, left)
            yield data


async def _moved(
    request: web.Request, movers: Movers, head: bytes, size: int, file: FileWriter | None
) -> AsyncGenerator[Moved | bytes, None]:
    """Yield what the parser has taken of the next `size` bytes, and what a mover then receives."""
    content, client = request.content, request.transport
    head = b"".join((head, *iter(content.read_nowait, b"")))
    if file is None or client is None or client.is_closing() or content.is_eof():
        yield head
        return
    client.pause_reading()  # no await since the last read: the next byte is still in the socket
    request[IS_LAST] = True
    try:
        async with aclosing(movers.receive(client, head, size, file)) as received:
            async for one in received:
                yield one if isinstance(one, bytes) else Moved(*one)
    finally:
        client.resume_reading()


def _end_unless(request: web.Request, left: int) -> None:
    """Tell the server that the body has ended: it would wait for the bytes that it has not seen."""
    if not left and request.get(IS_LAST):
        request.protocol.close()
        request.content.feed_eof()
