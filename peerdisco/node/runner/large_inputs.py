"""Blobs of other nodes and documents of the web: small ones are copied, and large ones stream.

A blob's bytes are verified chunk by chunk before they are written, and each range of a document
must have the validator of the first. Next: `downloads.py`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial

from peerdisco.machine import Movers
from peerdisco.messages import Input
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import Downloads
from peerdisco.node.runner.http import Note, current_version, fetch_http, open_http
from peerdisco.node.runner.spool import SpoolFile
from peerdisco.worker.messages import Stream
from peerdisco_dht import Blobs
from peerdisco_dht.blobs.identity import CHUNK_BYTES
from peerdisco_dht.blobs.reading import BlobReader

BLOB_BYTES_MIN = 16 << 20
"""A smaller blob, such as a chunk of a text, is copied."""


async def open_blob(blobs: Blobs, blob: str, downloads: Downloads, name: str) -> Stream | SpoolFile:
    """Open a blob as a stream, or copy it to `name`. Raises what the blobs raise, and OSError."""

    async def source(offset: int, size: int) -> AsyncGenerator[bytes, None]:
        async with blobs.get(blob, offset=offset, size=size) as pieces:
            async for piece in pieces:
                yield piece

    async with blobs.open(blob) as reader:
        if reader.size < BLOB_BYTES_MIN:
            async with downloads.spool.creating(name) as file:
                await _copy(reader, file)
            return file
    copy = partial(copy_blob, blobs, blob)
    return downloads.add_file(reader.size, source, copy, CHUNK_BYTES, reader.move)


async def copy_blob(blobs: Blobs, blob: str, file: SpoolFile) -> None:
    """Write a whole blob to an empty file. Raises what the blobs raise, and OSError."""
    async with blobs.open(blob) as reader:
        await _copy(reader, file)


async def _copy(reader: BlobReader, file: SpoolFile) -> None:
    await file.move(reader.move, 0, reader.size)
    async with aclosing(reader.pieces(file.size, None)) as pieces:
        await file.write_all(pieces)


async def open_document(
    url: str,
    one: Input,
    downloads: Downloads,
    name: str,
    config: ExecutionConfig,
    note: Note,
    movers: Movers,
) -> Stream | SpoolFile:
    """Open a web document as a stream, or copy it to `name`. Raises OSError."""
    validator = one.split.validator if one.split else ""
    copy = partial(fetch_http, url, config=config, validator=validator, note=note, movers=movers)
    async with downloads.spool.creating(name) as file:
        if not _may_stream(url, one):
            await copy(file)
        elif document := await open_http(url, file, config, validator, note, movers):
            source = partial(document.pieces, config)
            return downloads.add_file(document.size, source, copy, move=document.move)
    return file


async def document_version(url: str, one: Input, config: ExecutionConfig) -> str:
    """The version that `open_document` would note now. Raises OSError."""
    validator = one.split.validator if one.split else ""
    return await current_version(url, config, validator, in_ranges=_may_stream(url, one))


def _may_stream(url: str, one: Input) -> bool:
    """A stream could not continue at a mirror, nor once a signature in the query has expired."""
    return len(one.urls) == 1 and ("?" not in url or one.split is not None)
