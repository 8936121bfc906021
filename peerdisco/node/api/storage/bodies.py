"""Reads the body of an upload request.

Most of a large body is received by a mover, which is a separate process for data transfers.

The mover reads directly from the socket, so aiohttp's HTTP parser never sees those bytes. This
module therefore counts the remaining bytes itself, and the connection is closed after the response.
"""

import socket
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress

from aiohttp import hdrs, web

from peerdisco.machine import FileWriter, Movers
from peerdisco_dht.blobs.blob_store import INLINE_BYTES_MAX
from peerdisco_dht.blobs.identity import CHUNK_BYTES
from peerdisco_dht.blobs.moving import FileWanted, Moved, Piece
from peerdisco_webui.http.wire import IS_LAST, receive_body, send_continue, stream_body


def read_blob_pieces(
    request: web.Request, movers: Movers, offset: int = 0
) -> AsyncGenerator[Piece]:
    """Yield a request's body as the pieces of a blob. The caller must close the generator.

    `offset` is the position in the blob at which the body begins. This raises the same errors as
    `stream_body`.
    """
    size = request.content_length or 0
    bytes_to_boundary = -offset % CHUNK_BYTES
    is_large = size - bytes_to_boundary >= max(movers.bytes_min, INLINE_BYTES_MAX + 1)
    is_plain = hdrs.UPGRADE not in request.headers and hdrs.TRANSFER_ENCODING not in request.headers
    if is_large and is_plain and request.transport is not None and movers.takes(request.transport):
        return _read_with_mover(request, movers, offset, size)
    return stream_body(request)


def stop_mover(request: web.Request) -> bool:
    """Stop the data transfer process that is receiving a request's body.

    Returns False if no such process is receiving the body.
    """
    if not request.get(IS_LAST) or request.transport is None:
        return False
    with suppress(OSError):
        request.transport.get_extra_info("socket").shutdown(socket.SHUT_RDWR)
    return True


def count_body_bytes(piece: Piece) -> int:
    """Return how many bytes of the request body a piece from `read_blob_pieces` represents."""
    if isinstance(piece, Moved):
        return piece.size
    return len(piece) if isinstance(piece, bytes) else 0


async def peek[P](body: AsyncIterator[P], size: int) -> tuple[bytes, AsyncIterator[P | bytes]]:
    """Return at least the first `size` bytes of a body if it has them, and the whole body."""
    head = b""
    while len(head) < size and (piece := await anext(body, None)) is not None:
        head += piece if isinstance(piece, bytes) else b""

    async def rejoin() -> AsyncIterator[P | bytes]:
        if head:
            yield head
        async for rest in body:
            yield rest

    return head, rejoin()


async def _read_with_mover(
    request: web.Request, movers: Movers, offset: int, remaining: int
) -> AsyncGenerator[Piece]:
    await send_continue(request)
    head = b""
    bytes_to_boundary = -offset % CHUNK_BYTES
    async with aclosing(receive_body(request)) as pieces:
        while bytes_to_boundary:  # A mover can only start at a chunk boundary.
            received = await anext(pieces)
            data = received[:bytes_to_boundary]
            head = received[bytes_to_boundary:]
            bytes_to_boundary -= len(data)
            remaining -= len(data)
            yield data
        file_request = FileWanted()
        yield file_request  # The consumer fills in the file to which the mover may write.
        moved = _receive_by_mover(request, movers, head, remaining, file_request.file)
        async with aclosing(moved):
            async for piece in moved:
                remaining -= count_body_bytes(piece)
                _finish_if_complete(request, remaining)
                yield piece
        while remaining:
            data = (await anext(pieces))[:remaining]
            remaining -= len(data)
            _finish_if_complete(request, remaining)
            yield data


async def _receive_by_mover(
    request: web.Request, movers: Movers, head: bytes, size: int, file: FileWriter | None
) -> AsyncGenerator[Moved | bytes]:
    """Have a data transfer process write the next `size` bytes of a request body to `file`.

    This yields progress reports. `head` contains the first of those bytes, which were already read.
    If no such process is available, this yields only the bytes that the HTTP parser has buffered.
    """
    content = request.content
    client = request.transport
    head = b"".join((head, *iter(content.read_nowait, b"")))
    if file is None or client is None or client.is_closing() or content.is_eof():
        yield head
        return
    # There was no await since the last read, so the next byte is still in the socket.
    client.pause_reading()
    request[IS_LAST] = True
    try:
        async with aclosing(movers.receive(client, head, size, file)) as received:
            async for piece in received:
                yield piece if isinstance(piece, bytes) else Moved(*piece)
    finally:
        client.resume_reading()


def _finish_if_complete(request: web.Request, remaining: int) -> None:
    """Mark a request's body as complete if no bytes remain.

    Otherwise aiohttp would wait for the bytes that another process has read from the socket.
    """
    if not remaining and request.get(IS_LAST):
        request.protocol.close()
        request.content.feed_eof()
