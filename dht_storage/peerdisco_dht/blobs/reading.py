"""`BlobReader`: reads a blob from the nearest copy, and fails over in the middle of the stream.

A *download* is a background task that reads chunks from one node into a short queue. If the first
download is slow to begin, the reader starts another, and keeps whichever delivers a verified chunk
first. If a download fails, the reader continues from the same chunk on the next node. Only whole,
verified chunks reach the caller, so no byte is ever wrong or repeated.

If the caller wants a large blob in a file, a download only locates a copy, and a mover fetches it.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing

from peerdisco_common.codec import LENGTH, BadMessage, decode, encode
from peerdisco_dht.blobs.blob_store import BlobStore, CorruptCopy
from peerdisco_dht.blobs.identity import CHUNK_BYTES, ChunkList
from peerdisco_dht.blobs.messages import Get, Header
from peerdisco_dht.blobs.moving import BlobFile
from peerdisco_dht.blobs.service import GET
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import NoSuchBlob, Unavailable
from peerdisco_dht.ports import NodeId, Target

AHEAD_CHUNKS = 2
"""How many chunks a download reads ahead."""
HEADER_BYTES_MAX = 64 << 20
PASSES_MAX = 3
"""Maximum number of tries of one source in one read."""

type LookUpHolders = Callable[[], Awaitable[Sequence[NodeId]]]
"""Runs a Kademlia lookup, and returns the nodes that have announced the blob."""
type FindHolders = Callable[[], Awaitable[tuple[list[NodeId], bool]]]
"""Asks all live nodes which of them have the blob; also returns whether all responded."""


class NotHeld(Exception):
    """The node that was asked for a blob has no copy of it."""


class _Download:
    """The state of a background task that reads a blob's chunks from one node into a queue."""

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.chunks: ChunkList | None = None
        self.queue: asyncio.Queue[bytes | Exception | None] = asyncio.Queue(AHEAD_CHUNKS)
        self.error: Exception | None = None
        self.announced = False
        self.is_bulk = False
        self.task: asyncio.Task[None] | None = None

    def stop(self) -> None:
        if self.task is not None:
            self.task.cancel()


class BlobReader:
    """Reads one blob, verifies every chunk, and switches to another copy if a node fails.

    Args:
        sources: The nodes to read from, in order of preference.
        look_up_holders: Finds more sources with a few messages, if all of `sources` fail.
        find_holders: Searches the whole cluster for copies, if the lookup finds no usable copy.

    Attributes:
        size: The blob's size in bytes, once `open` has returned.
        file: The file that `move` copies, or None if the blob must be read with `pieces`.
    """

    def __init__(
        self,
        context: StorageContext,
        blob: str,
        blob_store: BlobStore,
        sources: list[NodeId],
        look_up_holders: LookUpHolders,
        find_holders: FindHolders,
    ) -> None:
        self._context = context
        self._blob = blob
        self._blob_store = blob_store
        self._sources = deque(sources)
        self._tried: dict[NodeId, int] = {}
        self._retry_later: list[NodeId] = []
        self._look_up_holders = look_up_holders
        self._has_looked_up = False
        self._find_holders = find_holders
        self._all_asked = False
        self._all_responded = False
        self._found = False
        self._download: _Download | None = None
        self._running: list[_Download] = []
        self._next_index = 0
        self._end: int | None = None
        self._uses_mover = False
        self.size = 0
        self.file: BlobFile | None = None

    async def open(self, offset: int, size: int | None, *, moves: bool = False) -> int:
        """Find a copy of the blob, start reading at `offset`, and return the blob's total size.

        Pass `moves=True` if the data will be copied with the `move` method. A large blob is then
        only located, and not read yet.

        Raises NoSuchBlob if no node has the blob. Raises Unavailable if no copy is readable, or if
        some nodes did not respond.
        """
        self._next_index = offset // CHUNK_BYTES
        self._uses_mover = moves
        if size is not None:
            self._end = max(self._next_index, -(-(offset + size) // CHUNK_BYTES))
        self._download = await self._connect()
        assert self._download.chunks is not None
        self.size = self._download.chunks.size
        if self._download.is_bulk:
            self.file = self._blob_store.make_remote_file(
                self._download.node, self._download.chunks
            )
        return self.size

    async def move(self, offset: int, size: int, target: Target) -> AsyncGenerator[int]:
        """Copy as much of a byte range as possible to `target`, using a transfer process.

        Yields the number of newly copied bytes as it progresses. The caller must read the rest with
        `pieces`. This method still works after `close`.
        """
        stop = offset + size
        stop = self.size if stop >= self.size else stop - stop % CHUNK_BYTES
        if self.file is None or offset % CHUNK_BYTES:
            return
        async with aclosing(self.file.copy(offset, stop, target)) as sizes:
            async for moved in sizes:
                offset += moved
                yield moved
        if offset < stop:
            self.file = None  # its node may be silent, and must not delay each range

    async def pieces(self, offset: int, size: int | None) -> AsyncGenerator[bytes]:
        """Yield up to `size` verified bytes from `offset`, in pieces. Call `open` first."""
        assert self._download is not None
        stop = self.size if size is None else min(self.size, offset + size)
        if self._download.is_bulk:
            if offset >= stop:
                return
            self._sources.appendleft(self._download.node)
            await self.open(offset, size)
        while self._next_index * CHUNK_BYTES < stop:
            chunk = await self._next_chunk()
            start = self._next_index * CHUNK_BYTES
            self._next_index += 1
            low = max(0, offset - start)
            high = min(len(chunk), stop - start)
            if low < high:
                yield chunk if high - low == len(chunk) else chunk[low:high]

    def close(self) -> None:
        for download in self._running:
            download.stop()

    async def _next_chunk(self) -> bytes:
        while True:
            assert self._download is not None
            item = await self._download.queue.get()
            if isinstance(item, bytes):
                return item
            self._note_failure(self._download, item)
            self._download = await self._connect()

    async def _connect(self) -> _Download:
        """Try nodes until one starts to deliver the blob, and return that download."""
        ready: asyncio.Queue[_Download] = asyncio.Queue()
        pending: list[_Download] = []
        while True:
            if not pending and not self._sources:
                await self._find_more_sources()
            if not pending:
                pending.append(self._start(self._sources.popleft(), ready))
            try:
                async with asyncio.timeout(self._context.config.hedge_s if self._sources else None):
                    download = await ready.get()
            except TimeoutError:
                # Hedge: ask the next node too, and keep whichever responds first.
                pending.append(self._start(self._sources.popleft(), ready))
                continue
            pending.remove(download)
            if download.error is None:
                for other in pending:
                    other.stop()
                    self._sources.append(other.node)
                self._running = [download]
                return download
            self._note_failure(download, download.error)

    def _note_failure(self, download: _Download, error: Exception | None) -> None:
        """Queue a node for a later retry if its download error may be temporary.

        The node is retried after all other nodes have been tried.
        """
        if error is None or isinstance(error, OSError):
            self._retry_later.append(download.node)

    async def _find_more_sources(self) -> None:
        """Add nodes to `_sources`, or raise NoSuchBlob or Unavailable if none is left to try."""
        if not self._has_looked_up:
            self._has_looked_up = True
            announced = await self._look_up_holders()
            self._sources.extend(node for node in announced if node not in self._tried)
        # Announcements can be lost, so only the responses of all nodes prove that a blob is absent.
        if not self._sources and not self._all_asked:
            self._all_asked = True
            holders, self._all_responded = await self._find_holders()
            self._found = bool(holders)
            self._sources.extend(node for node in holders if node not in self._tried)
        if not self._sources:
            again = dict.fromkeys(
                node for node in self._retry_later if self._tried[node] < PASSES_MAX
            )
            self._sources.extend(again)
            self._retry_later.clear()
        if self._sources:
            return
        if self._all_responded and not self._found:
            raise NoSuchBlob(self._blob)
        raise Unavailable(f"no replica of {self._blob} is readable at the moment")

    def _start(self, node: NodeId, ready: asyncio.Queue[_Download]) -> _Download:
        download = _Download(node)
        self._tried[node] = self._tried.get(node, 0) + 1
        download.task = self._context.background.start(self._run_download(download, ready))
        # A task that is cancelled before its first step runs no `finally`.
        download.task.add_done_callback(lambda _: _on_download_done(download, ready))
        self._running.append(download)
        return download

    async def _run_download(self, download: _Download, ready: asyncio.Queue[_Download]) -> None:
        read = self._read_local if download.node == self._context.me else self._read_remote
        try:
            async with aclosing(read(download)) as chunks:
                async for chunk in chunks:
                    await download.queue.put(chunk)
                    if not download.announced:
                        download.announced = True
                        ready.put_nowait(download)
        except (OSError, BadMessage, CorruptCopy, NotHeld) as error:
            download.error = error
        if not download.announced:
            ready.put_nowait(download)
        else:
            await download.queue.put(download.error)  # None marks the end of a complete download.

    async def _read_local(self, download: _Download) -> AsyncGenerator[bytes]:
        chunks = self._blob_store.chunk_list(self._blob)
        download.chunks = chunks
        if chunks is None:
            raise NotHeld
        if (
            self._uses_mover
            and self._blob_store.is_bulk(chunks.size)
            and chunks.matches(self._blob)
        ):
            download.is_bulk = True
            return
        for index in range(self._next_index, self._get_end_chunk(chunks)):
            yield await self._blob_store.read_chunk(self._blob, chunks, index)

    async def _read_remote(self, download: _Download) -> AsyncGenerator[bytes]:
        first = self._next_index
        bulk_bytes = self._context.rpc.movers.bytes_min if self._uses_mover else 0
        body = encode(Get(id=self._blob, first=first, end=self._end, bulk_bytes=bulk_bytes))
        timeout_s = self._context.config.transfer_timeout_s
        async with self._context.rpc.fetch(download.node, GET, body, timeout=timeout_s) as pieces:
            stream = _Stream(pieces)
            size = LENGTH.unpack(await stream.take(LENGTH.size))[0]
            if size > HEADER_BYTES_MAX:
                raise BadMessage("header too long")
            header = decode(await stream.take(size), Header)
            if not header.found:
                raise NotHeld
            chunks = ChunkList(header.size, header.hashes)
            if not chunks.matches(self._blob):
                raise BadMessage("the list of chunk hashes does not match the blob's hash")
            download.chunks = chunks
            download.is_bulk = header.is_bulk
            if header.is_bulk:
                await anext(pieces, None)  # a connection is kept only if its response was read
                return
            for index in range(first, self._get_end_chunk(chunks)):
                length = min(CHUNK_BYTES, chunks.size - index * CHUNK_BYTES)
                chunk = await stream.take(length)
                if not chunks.verifies(index, chunk):
                    raise BadMessage(f"chunk {index} is corrupt")
                if index + 1 == self._get_end_chunk(chunks):  # The reader then stops this task.
                    await anext(pieces, None)
                yield chunk

    def _get_end_chunk(self, chunks: ChunkList) -> int:
        return chunks.count if self._end is None else min(self._end, chunks.count)


def _on_download_done(download: _Download, ready: asyncio.Queue[_Download]) -> None:
    """If a download was cancelled, for example at shutdown, wake its reader with an error."""
    if download.task is None or not download.task.cancelled():
        return
    download.error = ConnectionError("the storage is stopping")
    while not download.queue.empty():
        download.queue.get_nowait()
    download.queue.put_nowait(download.error)
    if not download.announced:
        ready.put_nowait(download)


class _Stream:
    """Reads exact numbers of bytes from a stream of pieces of any size."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = b""

    async def take(self, size: int) -> bytes:
        """Return exactly `size` bytes. Raises ConnectionError if the stream ends early."""
        parts = [self._rest]
        have = len(self._rest)
        while have < size:
            try:
                piece = await anext(self._pieces)
            except StopAsyncIteration:
                raise ConnectionResetError(
                    "the stream ended before the whole blob was received"
                ) from None
            parts.append(piece)
            have += len(piece)
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        self._rest = data[size:]
        return data[:size]
