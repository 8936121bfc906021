"""Opens remote blobs and web documents. Small ones are copied, and large ones are streamed.

Each chunk of a blob is verified before it is written. Each range of a document must have the same
validator as the first range. `downloads.py` implements the streams.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial

from peerdisco.machine import Movers
from peerdisco.messages import Input
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import Downloads
from peerdisco.node.runner.http import OnVersion, Warn, current_version, fetch_http, open_http
from peerdisco.node.runner.spool import SpoolFile
from peerdisco.worker.messages import Stream
from peerdisco_dht import Blobs
from peerdisco_dht.blobs.identity import CHUNK_BYTES
from peerdisco_dht.blobs.reading import BlobReader

BLOB_BYTES_MIN = 16 << 20
"""A smaller blob, such as a chunk of a text, is copied."""


async def open_blob(blobs: Blobs, blob: str, downloads: Downloads, name: str) -> Stream | SpoolFile:
    """Open a blob as a stream, or copy it to the temporary input file `name` if it is small.

    Raises blob storage errors and OSError.
    """
    async with blobs.open(blob) as reader:
        if reader.size < BLOB_BYTES_MIN:
            async with downloads.spool.creating(name) as file:
                await _copy(reader, file)
            return file
    source = partial(stream_blob, blobs, blob)
    copy = partial(copy_blob, blobs, blob)
    return downloads.add_file(reader.size, source, copy, CHUNK_BYTES, reader.move)


async def stream_blob(
    blobs: Blobs, blob: str, offset: int = 0, size: int | None = None
) -> AsyncGenerator[bytes]:
    """Like `Blobs.get`, but open the blob only when its first piece is requested."""
    async with blobs.get(blob, offset=offset, size=size) as pieces:
        async for piece in pieces:
            yield piece


async def copy_blob(blobs: Blobs, blob: str, file: SpoolFile) -> None:
    """Write a whole blob to an empty file. Raises blob storage errors and OSError."""
    async with blobs.open(blob) as reader:
        await _copy(reader, file)


async def _copy(reader: BlobReader, file: SpoolFile) -> None:
    await file.move(reader.move, 0, reader.size)
    # Fetch whatever the mover did not deliver, which may be the whole blob.
    async with aclosing(reader.pieces(file.size, None)) as pieces:
        await file.write_all(pieces)


async def open_document(
    url: str,
    given: Input,
    downloads: Downloads,
    name: str,
    config: ExecutionConfig,
    on_version: OnVersion,
    movers: Movers,
    warn: Warn,
) -> Stream | SpoolFile:
    """Open a web document as a stream, or else download it to the temporary input file `name`.

    Raises OSError.
    """
    validator = given.split.validator if given.split else ""
    copy = partial(
        fetch_http,
        url,
        config=config,
        validator=validator,
        on_version=on_version,
        movers=movers,
        warn=warn,
    )
    async with downloads.spool.creating(name) as file:
        if not _may_stream(url, given):
            await copy(file)
        elif document := await open_http(url, file, config, validator, on_version, movers, warn):
            source = partial(document.pieces, config)
            return downloads.add_file(document.size, source, copy, move=document.move)
    return file


async def document_version(url: str, given: Input, config: ExecutionConfig) -> str:
    """Return a string that identifies a web document's current version. Raises OSError.

    The string can be compared with the version that `open_document` reported earlier.
    """
    validator = given.split.validator if given.split else ""
    return await current_version(url, config, validator, in_ranges=_may_stream(url, given))


def _may_stream(url: str, given: Input) -> bool:
    """Return True if a task's web input may be downloaded range by range while the task runs.

    An input with mirrors must be downloaded in advance, because a stream cannot switch to a mirror.
    So must a URL with a query string, which may contain a signature that expires, unless the task
    reads only a byte range of the file.
    """
    return len(given.urls) == 1 and ("?" not in url or given.split is not None)
