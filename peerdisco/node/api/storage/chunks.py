"""Splits an uploaded text into chunks of whole lines."""

from collections.abc import AsyncGenerator, AsyncIterator

CHUNK_BYTES = 32 << 20
"""A chunk ends at the first line end after this many bytes."""
LINE_BYTES_MAX = 32 << 20


class LineTooLong(ValueError):
    """Raised when a line of an upload exceeds the length limit, so it is probably not text."""


async def split_into_chunks(
    source: AsyncIterator[bytes], size: int = CHUNK_BYTES, line_max: int = LINE_BYTES_MAX
) -> AsyncGenerator[bytes]:
    """Split a stream of text into chunks of whole lines.

    Every chunk except the last has at least `size` bytes.

    A missing final newline is added, because other texts may follow in the same tag. Only one chunk
    is held in memory, and an empty stream yields nothing. Raises LineTooLong if a line extends more
    than `line_max` bytes beyond `size`.
    """
    chunk = bytearray()
    async for piece in source:
        search_from = max(len(chunk), size - 1)
        chunk += piece
        while (end := chunk.find(b"\n", search_from) + 1) > 0:
            yield bytes(chunk[:end])
            del chunk[:end]
            search_from = size - 1
        if len(chunk) > size + line_max:
            raise LineTooLong(f"line too long: at most {line_max} bytes are allowed")
    if chunk:
        yield bytes(chunk if chunk.endswith(b"\n") else chunk + b"\n")
