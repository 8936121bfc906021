"""Bodies that a client compressed for the way (`Content-Encoding`), as text and JSON come.

The server itself unpacks nothing: that would be before anybody asked who sends it, and a blob is
stored as it was sent. A handler that wants what is inside calls this, and takes a piece at a time.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import AsyncGenerator, AsyncIterator

from peerdisco_webui.rest.errors import BadRequest, WrongMediaType

PLAIN = ("", "identity")
WINDOW_BITS = {
    "gzip": 16 + zlib.MAX_WBITS,
    "x-gzip": 16 + zlib.MAX_WBITS,
    "deflate": zlib.MAX_WBITS,
}
"""Supported codings, with the window size for zlib."""
PIECE_BYTES = 256 << 10


async def unpacked(pieces: AsyncIterator[bytes], coding: str) -> AsyncGenerator[bytes, None]:
    """What was compressed, in pieces of at most PIECE_BYTES however little they came as.

    Raises WrongMediaType for a coding that is not understood, and BadRequest for damage.
    """
    coding = coding.strip().lower()
    if coding in PLAIN:
        async for piece in pieces:
            yield piece
        return
    if coding not in WINDOW_BITS:
        raise WrongMediaType(
            f"unsupported Content-Encoding {coding[:40]!r}: use {', '.join(WINDOW_BITS)}, or "
            "send the body uncompressed without this header"
        )
    stream = zlib.decompressobj(WINDOW_BITS[coding])
    is_empty = True
    try:
        async for piece in pieces:
            is_empty, data = False, b""
            while piece or (len(data) == PIECE_BYTES and not stream.eof):
                if stream.eof:  # several may follow each other, as `cat` makes them
                    stream = zlib.decompressobj(WINDOW_BITS[coding])
                data = stream.decompress(piece, PIECE_BYTES)
                piece = stream.unused_data or stream.unconsumed_tail
                yield data
                await asyncio.sleep(0)  # a little may hold a lot, and others wait for the loop
    except zlib.error as error:
        raise BadRequest(f"cannot decompress the {coding} body: {error}") from None
    if not is_empty and not stream.eof:
        raise BadRequest(f"the {coding} body is truncated")
