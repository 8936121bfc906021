"""Blobs of other nodes and documents of the web: small ones are copied, and large ones stream.

A blob's bytes are verified chunk by chunk before they are written, and each range of a document
must have the validator of the first. Next: `downloads.py`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from functools import partial

from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.downloads import Downloads
from peerdisco.execution.http import Note, current_version, fetch_http, open_http
from peerdisco.execution.spool import PIECE_BYTES, SpoolFile
from peerdisco.messages import Input
from peerdisco.worker.messages import Stream
from peerdisco_dht import Blobs

BLOB_BYTES_MIN = 16 << 20
"""A smaller blob, such as a chunk of a text, is copied."""


async def open_blob(blobs: Blobs, blob: str, downloads: Downloads, name: str) -> Stream | SpoolFile:
    """Open a blob as a stream, or copy it to `name`. Raises what the blobs raise, and OSError."""

    async def source(offset: int, size: int) -> AsyncGenerator[bytes, None]:
        async with blobs.get(blob, offset=offset, size=size) as pieces:
            async for piece in pieces:
                yield piece

    async def copy(file: SpoolFile) -> None:
        async with blobs.get(blob) as pieces:
            await file.write_all(pieces)

    async with blobs.get(blob) as pieces:
        first = await anext(pieces, b"")
        # The first piece of most blobs is their last, which saves asking for the size.
        if len(first) < PIECE_BYTES or (size := await blobs.size(blob)) < BLOB_BYTES_MIN:
            async with downloads.spool.creating(name) as file:
                await file.write(first)
                await file.write_all(pieces)
            return file
    return downloads.add_file(size, source, copy, block_bytes=len(first))  # a block is a chunk


async def open_document(
    url: str, one: Input, downloads: Downloads, name: str, config: ExecutionConfig, note: Note
) -> Stream | SpoolFile:
    """Open a web document as a stream, or copy it to `name`. Raises OSError."""
    validator = one.split.validator if one.split else ""
    copy = partial(fetch_http, url, config=config, validator=validator, note=note)
    async with downloads.spool.creating(name) as file:
        if not _may_stream(url, one):
            await copy(file)
        elif document := await open_http(url, file, config, validator, note):
            return downloads.add_file(document.size, partial(document.pieces, config), copy)
    return file


async def document_version(url: str, one: Input, config: ExecutionConfig) -> str:
    """The version that `open_document` would note now. Raises OSError."""
    validator = one.split.validator if one.split else ""
    return await current_version(url, config, validator, in_ranges=_may_stream(url, one))


def _may_stream(url: str, one: Input) -> bool:
    """A stream could not continue at a mirror, nor once a signature in the query has expired."""
    return len(one.urls) == 1 and ("?" not in url or one.split is not None)
