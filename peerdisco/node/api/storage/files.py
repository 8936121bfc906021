"""REST of storing one file under its name, for browsers and `curl`: whole, or in chunks.

The tag's entries are the same as those that `ddfs push` and `ddfs chunk` make in the client.
"""

from __future__ import annotations

import asyncio
import enum
import io
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate

from aiohttp import hdrs, web

from peerdisco.dataflow.texts import streams
from peerdisco.dataflow.texts.compression import is_compressed, is_text
from peerdisco.dataflow.texts.csv_parts import Layout
from peerdisco.dataflow.texts.decoding import utf8
from peerdisco.dataflow.texts.lines import FRAME_BYTES, START_BYTES_MAX, LinesWriter
from peerdisco.node.api.failures import translated
from peerdisco.node.api.storage.blobs import BlobsApi
from peerdisco.node.api.storage.tags import CHUNK_BYTES, TagsApi
from peerdisco_common.rest.errors import ApiError, BadRequest, Conflict, NotFound, TooSlow
from peerdisco_common.rest.file_names import Part, chunk_url, file_name, file_url, printable_name
from peerdisco_common.rest.messages import Append, BlobView, Replace, TagView
from peerdisco_dht import Storage
from peerdisco_dht.blobs.moving import Piece
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import (
    Caller,
    caller_of,
    json_response,
    offload,
    query_flag,
    tag_name,
)

NAME_BYTES_MAX = 1024
ROW_BYTES_MAX = 4 << 20
AHEAD_BYTES = 5 * ROW_BYTES_MAX
"""Bytes to receive before a thread cuts the next frame, so that it never waits for the network."""
REPLACE_TRIES = 5

Entries = tuple[tuple[str, ...], ...]


class Existing(enum.StrEnum):
    """What happens if the tag has a file of that name."""

    REFUSE = "refuse"
    REPLACE = "replace"
    KEEP = "keep"


class FilesApi:
    """Adds files to tags."""

    def __init__(
        self, storage: Storage, tags: TagsApi, blobs: BlobsApi, wall_time: Callable[[], float]
    ) -> None:
        self._storage = storage
        self._tags = tags
        self._blobs = blobs
        self._wall_time = wall_time

    def routes(self) -> tuple[Route, ...]:
        return (Route("POST", "/api/v1/tags/{name}/files", self._add, Access.WRITE),)

    async def _add(self, request: web.Request) -> web.Response:
        """Store the body as the file `name`; see the README for the options."""
        async with self._blobs.body(request) as body:
            try:
                return await self._store(request, body)
            except ApiError as error:
                # A browser that is still sending would report only a broken connection.
                if hdrs.ORIGIN in request.headers and not isinstance(error, TooSlow):
                    async for _ in body:
                        pass
                raise

    async def _store(self, request: web.Request, body: AsyncIterator[Piece]) -> web.Response:
        tag, name, caller = tag_name(request), _name(request), caller_of(request)
        existing = request.query.get("existing", Existing.REFUSE)
        if existing not in list(Existing):
            raise BadRequest(f"invalid existing {existing[:40]!r}: use {', '.join(Existing)}")
        with translated(f"tag {tag!r}"):
            await self._storage.admit(tag, caller.user)
        if existing == Existing.REFUSE:
            urls = (await self._tag(tag, caller)).urls
            if len(await _others(urls, name)) < len(urls):
                raise Conflict(f"tag {tag!r} already has a file named {printable_name(name)}")
        if query_flag(request, "dry_run"):
            return web.Response(status=204)
        entries: Entries = ()
        if query_flag(request, "chunk"):
            text = (piece async for piece in body if isinstance(piece, bytes))
            entries = await self._chunks(text, name, tag, caller)
        if not entries:  # an empty text has no chunks, and would not be listed
            blob = await self._put(body, request.content_length or 0, tag, caller)
            entries = ((blob.url, file_url(blob.id, name, self._wall_time())),)
        if existing == Existing.REPLACE:
            return json_response(await self._replace(tag, name, entries, caller), status=201)
        changed = await self._tags.append(tag, Append(urls=entries, brief=True), caller=caller)
        return json_response(changed, status=201)

    async def _tag(self, tag: str, caller: Caller) -> TagView:
        with suppress(NotFound):
            return await self._tags.tag(tag, stale_ok=False, caller=caller)
        return TagView(name=tag, version=0)

    async def _replace(self, tag: str, name: str, entries: Entries, caller: Caller) -> TagView:
        for _ in range(REPLACE_TRIES):
            old = await self._tag(tag, caller)
            change = Replace(urls=entries + await _others(old.urls, name), if_version=old.version)
            with suppress(Conflict):
                return await self._tags.replace(tag, change, caller=caller)
        raise Conflict(f"tag {tag!r} keeps changing, so the file was not replaced: try again")

    async def _chunks(
        self, body: AsyncIterator[bytes], name: str, tag: str, caller: Caller
    ) -> Entries:
        text = _Text(body, name)
        stored: list[tuple[BlobView, int]] = []
        while (chunk := await text.next_chunk()) is not None:
            data, lines = chunk
            stored.append((await self._put(_once(data), len(data), tag, caller), lines))
        ends = accumulate(lines for _, lines in stored)
        parts = [
            Part("lines", end - one[1] + 1, end) for one, end in zip(stored, ends, strict=True)
        ]
        return tuple(
            (blob.url, chunk_url(blob.id, name, part if len(parts) > 1 else Part()))
            for (blob, _), part in zip(stored, parts, strict=True)
        )

    async def _put(
        self, source: AsyncIterator[Piece], size: int, tag: str, caller: Caller
    ) -> BlobView:
        return await self._blobs.put(source, replicas=None, tag=tag, size=size, caller=caller)


class _Text:
    """Cuts a stream into chunks of whole lines, or of whole rows if its name is that of a table."""

    def __init__(self, body: AsyncIterator[bytes], name: str) -> None:
        self._body = body
        self._name = name
        self._ahead: deque[bytes] = deque()
        self._ahead_bytes = 0
        self._has_ended = False
        self._blocks = self._cut()
        self._beginning = b""
        self._is_one_chunk = False

    async def next_chunk(self) -> tuple[bytes, int] | None:
        """A chunk as it is stored, and the number of its lines; None after the last."""
        file = io.BytesIO()
        writer, lines = LinesWriter(file, self._beginning), 0
        while writer.size < CHUNK_BYTES or (self._is_one_chunk and file.tell() < CHUNK_BYTES):
            await self._receive()
            added = await asyncio.get_running_loop().run_in_executor(None, self._write, writer)
            if not added:
                break
            lines += added
        else:
            if self._is_one_chunk:
                raise self._refusal("its header is too long")
        writer.close()
        return (file.getvalue(), lines) if lines else None

    async def _receive(self) -> None:
        while not self._has_ended and self._ahead_bytes < AHEAD_BYTES:
            if (piece := await anext(self._body, None)) is None:
                self._has_ended = True
            elif piece:
                self._ahead.append(piece)
                self._ahead_bytes += len(piece)

    def _write(self, writer: LinesWriter) -> int:
        """Write the next frame; returns the number of its lines."""
        try:
            block = next(self._blocks, b"")
        except streams.LongLine:
            raise self._refusal(f"a line or row has more than {ROW_BYTES_MAX >> 20} MiB") from None
        if block:
            block = block if block.endswith(b"\n") else block + b"\n"
            writer.write(block)
        return block.count(b"\n")

    def _cut(self) -> Iterator[bytes]:
        head, file = streams.peek(streams.joined(self._received()))
        if is_compressed(head) or not is_text(head):
            raise self._refusal("it is not plain text")
        text = utf8(file)
        if not self._name.lower().endswith((".csv", ".tsv")):
            yield from streams.blocks_of_lines(text, ROW_BYTES_MAX, FRAME_BYTES)
            return
        sample, text = streams.peek(text, START_BYTES_MAX)
        layout = Layout(sample)
        self._is_one_chunk = not layout.header_end
        for block in layout.blocks(text, ROW_BYTES_MAX, FRAME_BYTES):
            self._beginning = self._beginning or layout.beginning(block)[:START_BYTES_MAX]
            yield block

    def _received(self) -> Iterator[bytes]:
        while self._ahead:
            self._ahead_bytes -= len(self._ahead[0])
            yield self._ahead.popleft()
        if not self._has_ended:
            raise streams.LongLine(0)

    def _refusal(self, why: str) -> BadRequest:
        return BadRequest(f"cannot chunk {printable_name(self._name)}: {why}; store it whole")


def _name(request: web.Request) -> str:
    name = request.query.get("name", "")
    is_long = len(name.encode(errors="surrogatepass")) > NAME_BYTES_MAX
    if is_long or "\0" in name or any(part in ("", ".", "..") for part in name.split("/")):
        raise BadRequest(
            f"invalid file name {name[:80]!r}: use a name or a relative path without `..`, "
            f"of at most {NAME_BYTES_MAX} bytes"
        )
    return name


async def _others(entries: Sequence[tuple[str, ...]], name: str) -> Entries:
    """The entries that do not belong to a file of this name."""

    def select() -> Entries:
        return tuple(one for one in entries if not (file := file_name(one)) or file.name != name)

    return await offload(len(entries) << 10, select)


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data
