"""The route that stores a named file in a tag, either whole or split into chunks.

It serves browsers and `curl`, and creates the same tag entries as the commands `ddfs push` and
`ddfs chunk` do.
"""

import asyncio
import enum
import io
from codecs import BOM_UTF8
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial

from aiohttp import hdrs, web

from peerdisco.dataflow.texts import streams
from peerdisco.dataflow.texts.compression import is_compressed, is_text
from peerdisco.dataflow.texts.csv_parts import Layout
from peerdisco.dataflow.texts.decoding import utf8
from peerdisco.dataflow.texts.lines import FRAME_BYTES, START_BYTES_MAX, LinesWriter
from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.bodies import peek
from peerdisco.node.api.storage.chunks import CHUNK_BYTES
from peerdisco.node.api.storage.table_uploads import TableAwareTags
from peerdisco.spec.writing.table_folders import PARQUET
from peerdisco_common.background import yield_once
from peerdisco_common.rest.errors import (
    ApiError,
    BadRequest,
    Conflict,
    NotFound,
    TagTokenNeeded,
    TooSlow,
    Unconfirmed,
)
from peerdisco_common.rest.file_names import (
    Part,
    as_uploaded,
    chunk_url,
    file_name,
    file_url,
    printable_name,
)
from peerdisco_common.rest.messages import Append, BlobView, Replace, TagView
from peerdisco_dht import Storage
from peerdisco_dht.blobs.moving import Piece
from peerdisco_webui.http.parameters import TAG_CHANGE, Query, flag
from peerdisco_webui.http.routes import BYTES, Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import (
    Caller,
    caller_of,
    json_response,
    offload,
    query_flag,
    query_safety_flag,
    tag_name,
)

NAME_BYTES_MAX = 1024
ROW_BYTES_MAX = 4 << 20
AHEAD_BYTES = 5 * ROW_BYTES_MAX
"""How much is buffered before a thread cuts the next frame, so that the thread never waits."""
REPLACE_TRIES = 5

type Entries = tuple[tuple[str, ...], ...]


class Existing(enum.StrEnum):
    """What an upload does if the tag already contains a file with the same name."""

    REFUSE = "refuse"
    REPLACE = "replace"
    KEEP = "keep"


class FilesApi:
    """Adds files to tags."""

    def __init__(
        self,
        storage: Storage,
        tags: TableAwareTags,
        blobs: BlobsApi,
        wall_time: Callable[[], float],
    ) -> None:
        self._storage = storage
        self._tags = tags
        self._blobs = blobs
        self._wall_time = wall_time

    @Operation(
        "upload_file",
        "POST /api/v1/tags/{name}/files",
        Access.WRITE,
        parameters=(
            Query("name", "The file's name or relative path.", required=True),
            flag("chunk", "Split the file as with `ddfs chunk`."),
            Query("existing", "What to do if the name exists.", Existing, Existing.REFUSE),
            flag("dry_run", "Check the name and the tag quota without storing anything."),
            flag("force", "With `dry_run`, accept the name of a deleted tag."),
            *TAG_CHANGE,
        ),
        body=BYTES,
        returns={201: TagView, 204: None},
    )
    async def _handle_upload(self, request: web.Request) -> web.Response:
        """Stream the request body into a tag, as a named file.

        By default, the file is stored whole, as with `ddfs push`. Chunking requires uncompressed
        text with lines of at most 4 MiB, and never splits a row of a `.csv` or `.tsv` file. A file
        with a UTF-8 byte order mark is always stored whole. A tag that contains only Parquet files
        accepts no other format. If a job has written that table, the file must fit its columns.

        If the tag already contains that file name, the status is 409 unless `existing` is `replace`
        or `keep`. A file appears in the tag only after it has been stored completely.
        """
        async with self._blobs.body(request) as body:
            try:
                return await self._store(request, body)
            except ApiError as error:
                # Read the rest of the body first. A browser that is still sending would report a
                # broken connection instead of the error.
                if hdrs.ORIGIN in request.headers and not isinstance(error, TooSlow):
                    async for _ in body:
                        pass
                raise

    async def _store(self, request: web.Request, body: AsyncIterator[Piece]) -> web.Response:
        tag = tag_name(request)
        name = _parse_file_name(request)
        caller = caller_of(request)
        existing = request.query.get("existing", Existing.REFUSE)
        if existing not in list(Existing):
            raise BadRequest(f"invalid existing {existing[:40]!r}: use {', '.join(Existing)}")
        with translate_storage_errors(f"tag {tag!r}"):
            await self._storage.admit(tag, caller.user, is_trial=True)
        await self._check_fit(tag, name, caller, may_exist=existing != Existing.REFUSE)
        if query_safety_flag(request, "dry_run"):
            if not query_safety_flag(request, "force"):
                await self._check_not_deleted(tag, caller)
            return web.Response(status=204)
        entries: Entries = ()
        is_chunked = query_flag(request, "chunk")
        if is_chunked:
            # Chunks have no byte order mark, without which Excel would misread the download.
            head, body = await peek(body, len(BOM_UTF8))
            is_chunked = not head.startswith(BOM_UTF8)
        if is_chunked:
            text = (piece async for piece in body if isinstance(piece, bytes))
            entries = await self._store_chunks(text, name, tag, caller)
        # An empty text has no chunks. It is stored whole, so that the tag still lists it.
        if not entries:
            blob = await self._put(body, request.content_length or 0, tag, caller)
            entries = ((blob.url, file_url(blob.id, name, self._wall_time())),)
        if existing == Existing.REPLACE:
            return json_response(await self._replace_file(tag, name, entries, caller), status=201)
        changed = await self._tags.append(tag, Append(urls=entries, brief=True), caller=caller)
        return json_response(changed, status=201)

    async def _check_fit(self, tag: str, name: str, caller: Caller, *, may_exist: bool) -> None:
        """Raise ApiError if a file's name is taken, or if the file would break a Parquet table."""
        try:
            urls = (await self._read_tag_or_empty(tag, caller)).urls
        except TagTokenNeeded:
            if may_exist:  # A caller who may only write can still add files.
                return
            raise
        if (
            urls
            and not _is_parquet(name)
            and await offload(len(urls) << 10, partial(_is_table, urls))
        ):
            raise BadRequest(
                f"tag {tag!r} is a Parquet table, which could not be read with "
                f"{printable_name(name)} in it. Upload the file to another tag. To add its rows, "
                f"use read(FILE).write('tag://{tag}', mode='append')"
            )
        if not may_exist and len(await _exclude_file(urls, name)) < len(urls):
            raise Conflict(f"tag {tag!r} already has a file named {printable_name(name)}")

    async def _check_not_deleted(self, tag: str, caller: Caller) -> None:
        """Raise Unconfirmed if an upload would take the name of a tag that can be restored."""
        with suppress(NotFound, TagTokenNeeded):
            history = await self._tags.history(tag, caller=caller)
            if any(event.what == "delete" for event in history.events[:1]):
                raise Unconfirmed(
                    f"The tag {tag} was deleted, and can still be restored. An upload creates a "
                    "new tag, and removes the name from the list of deleted tags. The old files "
                    "then remain only as an earlier version in the tag's history."
                )

    async def _read_tag_or_empty(self, tag: str, caller: Caller) -> TagView:
        with suppress(NotFound):
            return await self._tags.tag(tag, stale_ok=False, caller=caller)
        return TagView(name=tag, version=0)

    async def _replace_file(self, tag: str, name: str, entries: Entries, caller: Caller) -> TagView:
        """Replace a file's entries in a tag, and try again if the tag changes concurrently."""
        if table := await self._tags.add_rows(tag, Append(urls=entries), caller, replaced=name):
            return table
        for _ in range(REPLACE_TRIES):
            old = await self._read_tag_or_empty(tag, caller)
            change = Replace(
                urls=entries + await _exclude_file(old.urls, name), if_version=old.version
            )
            with suppress(Conflict):
                return await self._tags.replace(tag, change, caller=caller)
        raise Conflict(f"tag {tag!r} keeps changing, so the file was not replaced: try again")

    async def _store_chunks(
        self, body: AsyncIterator[bytes], name: str, tag: str, caller: Caller
    ) -> Entries:
        """Store a text as chunks, and return their tag entries."""
        chunker = _TextChunker(body, name)
        blobs: list[BlobView] = []
        parts: list[Part] = []
        lines_before = 0
        while (chunk := await chunker.next_chunk()) is not None:
            data, lines = chunk
            blobs.append(await self._put(yield_once(data), len(data), tag, caller))
            parts.append(Part("lines", lines_before + 1, lines_before + lines))
            lines_before += lines
        return tuple(
            (blob.url, chunk_url(blob.id, name, part if len(parts) > 1 else Part()))
            for blob, part in zip(blobs, parts, strict=True)
        )

    async def _put(
        self, source: AsyncIterator[Piece], size: int, tag: str, caller: Caller
    ) -> BlobView:
        return await self._blobs.put(source, replicas=None, tag=tag, size=size, caller=caller)


class _TextChunker:
    """Splits a text stream into chunks of whole lines, or of whole rows for a CSV or TSV file.

    The event loop buffers the stream, and a thread parses and compresses the buffered bytes.
    """

    def __init__(self, body: AsyncIterator[bytes], name: str) -> None:
        self._body = body
        self._name = name
        self._buffer: deque[bytes] = deque()
        self._buffered_bytes = 0
        self._has_ended = False
        self._blocks = self._split_into_blocks()
        self._table_beginning = b""
        self._is_one_chunk = False

    async def next_chunk(self) -> tuple[bytes, int] | None:
        """Return the next encoded chunk and its number of lines, or None at the end of the text."""
        file = io.BytesIO()
        writer = LinesWriter(file, self._table_beginning)
        lines = 0
        while writer.size < CHUNK_BYTES or (self._is_one_chunk and file.tell() < CHUNK_BYTES):
            await self._fill_buffer()
            added = await asyncio.get_running_loop().run_in_executor(
                None, self._write_frame, writer
            )
            if not added:
                break
            lines += added
        else:
            if self._is_one_chunk:
                raise self._build_error("the file's header is too long")
        writer.close()
        return (file.getvalue(), lines) if lines else None

    async def _fill_buffer(self) -> None:
        while not self._has_ended and self._buffered_bytes < AHEAD_BYTES:
            piece = await anext(self._body, None)
            if piece is None:
                self._has_ended = True
            elif piece:
                self._buffer.append(piece)
                self._buffered_bytes += len(piece)

    def _write_frame(self, writer: LinesWriter) -> int:
        """Write the next block of lines to `writer`, and return the number of lines in it.

        The number is 0 at the end of the text.
        """
        try:
            block = next(self._blocks, b"")
        except streams.LongLine:
            raise self._build_error(
                f"a line or row has more than {ROW_BYTES_MAX >> 20} MiB"
            ) from None
        if block:
            block = block if block.endswith(b"\n") else block + b"\n"
            writer.write(block)
        return block.count(b"\n")

    def _split_into_blocks(self) -> Iterator[bytes]:
        head, file = streams.peek(streams.join_blocks(self._drain_buffer()))
        if is_compressed(head) or not is_text(head):
            raise self._build_error("the file is not plain text")
        text = utf8(file)
        if not self._name.lower().endswith((".csv", ".tsv")):
            yield from streams.blocks_of_lines(text, ROW_BYTES_MAX, FRAME_BYTES)
            return
        sample, text = streams.peek(text, START_BYTES_MAX)
        layout = Layout(sample)
        self._is_one_chunk = not layout.header_end
        for block in layout.blocks(text, ROW_BYTES_MAX, FRAME_BYTES):
            self._table_beginning = (
                self._table_beginning or layout.beginning(block)[:START_BYTES_MAX]
            )
            yield block

    def _drain_buffer(self) -> Iterator[bytes]:
        while self._buffer:
            self._buffered_bytes -= len(self._buffer[0])
            yield self._buffer.popleft()
        # The buffer holds several rows of the maximum size, so only a longer row can exhaust it.
        if not self._has_ended:
            raise streams.LongLine(0)

    def _build_error(self, reason: str) -> BadRequest:
        return BadRequest(f"cannot chunk {printable_name(self._name)}: {reason}; store it whole")


def _parse_file_name(request: web.Request) -> str:
    name = request.query.get("name", "")
    is_long = len(name.encode(errors="surrogatepass")) > NAME_BYTES_MAX
    if is_long or "\0" in name or any(part in ("", ".", "..") for part in name.split("/")):
        raise BadRequest(
            f"invalid file name {name[:80]!r}: use a name or a relative path without `..`, "
            f"of at most {NAME_BYTES_MAX} bytes"
        )
    return name


async def _exclude_file(entries: Sequence[tuple[str, ...]], name: str) -> Entries:
    """Return the tag entries that do not belong to the file with this name."""

    def is_other_file(entry: tuple[str, ...]) -> bool:
        file = file_name(as_uploaded(entry))
        return not file or file.name != name

    def select() -> Entries:
        return tuple(filter(is_other_file, entries))

    return await offload(len(entries) << 10, select)


def _is_table(entries: Sequence[tuple[str, ...]]) -> bool:
    return all(file is not None and _is_parquet(file.name) for file in map(file_name, entries))


def _is_parquet(name: str) -> bool:
    return name.lower().endswith(PARQUET)
