"""Decompression of request bodies (`Content-Encoding`), for text and JSON.

aiohttp's own decompression is off: it would run before authorization, and a blob must be stored as
it was sent. A handler that needs the content calls this, and reads it piece by piece.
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


async def decompressed(pieces: AsyncIterator[bytes], coding: str) -> AsyncGenerator[bytes, None]:
    """The decompressed body, in pieces of at most PIECE_BYTES whatever the compression ratio.

    Raises WrongMediaType for an unsupported coding, and BadRequest for corrupt data.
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
                if stream.eof:  # streams may be concatenated, as by `cat`
                    stream = zlib.decompressobj(WINDOW_BITS[coding])
                data = stream.decompress(piece, PIECE_BYTES)
                piece = stream.unused_data or stream.unconsumed_tail
                yield data
                await asyncio.sleep(0)  # a small input can expand a lot: do not block the loop
    except zlib.error as error:
        raise BadRequest(f"cannot decompress the {coding} body: {error}") from None
    if not is_empty and not stream.eof:
        raise BadRequest(f"the {coding} body is truncated")
