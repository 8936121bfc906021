"""Reading a blob: nearest copy first, verified chunk by chunk, failing over in mid-stream.

A *pump* is a background task that reads chunks from one source into a short queue. The reader
starts a second pump when the first is slow to begin, takes the first that delivers a verified
chunk, and when one fails continues from the same chunk with the next source. Only whole verified
chunks reach the caller, so no byte is ever wrong or repeated.

For a caller that wants a large blob in a file, a pump only finds a copy, and a mover brings it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.blobs.blob_store import BlobStore, CorruptCopy
from peerdisco_dht.blobs.identity import CHUNK_BYTES, ChunkList
from peerdisco_dht.blobs.messages import Get, Header
from peerdisco_dht.blobs.moving import BlobFile
from peerdisco_dht.blobs.service import GET, LENGTH
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import NoSuchBlob, Unavailable
from peerdisco_dht.ports import NodeId, Target

AHEAD_CHUNKS = 2
"""Chunks that a pump reads ahead."""
HEADER_BYTES_MAX = 64 << 20
PASSES_MAX = 3
"""Maximum number of tries of one source in one read."""

FindHolders = Callable[[], Awaitable[tuple[list[NodeId], bool]]]
"""Asks all live nodes which of them have the blob; also returns whether all responded."""


class NotHeld(Exception):
    """The source does not hold the blob."""


class _Pump:
    """Chunks from one source, from chunk `first` on."""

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
    """One read of one blob.

    Args:
        sources: The nodes to ask, best first.
        find_holders: Asked when all of them fail.

    Attributes:
        size: The blob's size, once it is open.
        file: The copy that `move` reads; None if the blob is not for movers.
    """

    def __init__(
        self,
        context: StorageContext,
        blob: str,
        blob_store: BlobStore,
        sources: list[NodeId],
        find_holders: FindHolders,
    ) -> None:
        self._context = context
        self._blob = blob
        self._blob_store = blob_store
        self._sources = deque(sources)
        self._tried: dict[NodeId, int] = {}
        self._again: list[NodeId] = []
        self._find_holders = find_holders
        self._all_asked = False
        self._all_responded = False
        self._found = False
        self._pump: _Pump | None = None
        self._running: list[_Pump] = []
        self._first = 0
        self._end: int | None = None
        self._moves = False
        self.size = 0
        self.file: BlobFile | None = None

    async def open(self, offset: int, size: int | None, *, moves: bool = False) -> int:
        """Find a copy; returns the size of the blob. With `moves`, a large one is not read yet.

        Raises NoSuchBlob when all responded that they do not hold it, Unavailable when some could
        not be reached.
        """
        self._first, self._moves = offset // CHUNK_BYTES, moves
        if size is not None:
            self._end = max(self._first, -(-(offset + size) // CHUNK_BYTES))
        self._pump = await self._connect()
        assert self._pump.chunks is not None
        self.size = self._pump.chunks.size
        if self._pump.is_bulk:
            self.file = self._blob_store.file_on(self._pump.node, self._pump.chunks)
        return self.size

    async def move(self, offset: int, size: int, target: Target) -> AsyncGenerator[int, None]:
        """Let a mover append as much of a range as it can; yield each gain. Works after `close`."""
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

    async def pieces(self, offset: int, size: int | None) -> AsyncGenerator[bytes, None]:
        """Yield the bytes of the range; call `open` first."""
        assert self._pump is not None
        stop = self.size if size is None else min(self.size, offset + size)
        if self._pump.is_bulk:
            if offset >= stop:
                return
            self._sources.appendleft(self._pump.node)
            await self.open(offset, size)
        while self._first * CHUNK_BYTES < stop:
            chunk = await self._next_chunk()
            start = self._first * CHUNK_BYTES
            self._first += 1
            low, high = max(0, offset - start), min(len(chunk), stop - start)
            if low < high:
                yield chunk if high - low == len(chunk) else chunk[low:high]

    def close(self) -> None:
        for pump in self._running:
            pump.stop()

    async def _next_chunk(self) -> bytes:
        while True:
            assert self._pump is not None
            item = await self._pump.queue.get()
            if isinstance(item, bytes):
                return item
            self._note_failure(self._pump, item)
            self._pump = await self._connect()

    async def _connect(self) -> _Pump:
        """Try sources until one delivers its header and any first chunk; return its pump."""
        ready: asyncio.Queue[_Pump] = asyncio.Queue()
        pending: list[_Pump] = []
        while True:
            if not pending and not self._sources:
                await self._more_sources()
            if not pending:
                pending.append(self._start(self._sources.popleft(), ready))
            try:
                async with asyncio.timeout(self._context.config.hedge_s if self._sources else None):
                    pump = await ready.get()
            except TimeoutError:
                pending.append(self._start(self._sources.popleft(), ready))
                continue
            pending.remove(pump)
            if pump.error is None:
                for other in pending:
                    other.stop()
                    self._sources.append(other.node)
                self._running = [pump]
                return pump
            self._note_failure(pump, pump.error)

    def _note_failure(self, pump: _Pump, error: Exception | None) -> None:
        """Remember a source whose failure may be transient, to retry it after all others."""
        if error is None or isinstance(error, OSError):
            self._again.append(pump.node)

    async def _more_sources(self) -> None:
        if not self._all_asked:
            self._all_asked = True
            holders, self._all_responded = await self._find_holders()
            self._found = bool(holders)
            self._sources.extend(node for node in holders if node not in self._tried)
        if not self._sources:
            again = dict.fromkeys(n for n in self._again if self._tried[n] < PASSES_MAX)
            self._sources.extend(again)
            self._again.clear()
        if self._sources:
            return
        if self._all_responded and not self._found:
            raise NoSuchBlob(self._blob)
        raise Unavailable(f"no replica of {self._blob} is readable at the moment")

    def _start(self, node: NodeId, ready: asyncio.Queue[_Pump]) -> _Pump:
        pump = _Pump(node)
        self._tried[node] = self._tried.get(node, 0) + 1
        pump.task = self._context.background.start(self._run_pump(pump, ready))
        # A task that is cancelled before its first step runs no `finally`.
        pump.task.add_done_callback(lambda _: _ended(pump, ready))
        self._running.append(pump)
        return pump

    async def _run_pump(self, pump: _Pump, ready: asyncio.Queue[_Pump]) -> None:
        try:
            async with aclosing(self._read(pump)) as chunks:
                async for chunk in chunks:
                    await pump.queue.put(chunk)
                    if not pump.announced:
                        pump.announced = True
                        ready.put_nowait(pump)
        except (OSError, BadMessage, CorruptCopy, NotHeld) as error:
            pump.error = error
        if not pump.announced:
            ready.put_nowait(pump)
        elif pump.error is not None:
            await pump.queue.put(pump.error)
        else:
            await pump.queue.put(None)

    async def _read(self, pump: _Pump) -> AsyncGenerator[bytes, None]:
        reading = self._local(pump) if pump.node == self._context.me else self._remote(pump)
        async with aclosing(reading) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _local(self, pump: _Pump) -> AsyncGenerator[bytes, None]:
        pump.chunks = chunks = self._blob_store.chunk_list(self._blob)
        if chunks is None:
            raise NotHeld
        if self._moves and self._blob_store.is_bulk(chunks.size) and chunks.matches(self._blob):
            pump.is_bulk = True
            return
        for index in range(self._first, self._last(chunks)):
            yield await self._blob_store.read_chunk(self._blob, chunks, index)

    async def _remote(self, pump: _Pump) -> AsyncGenerator[bytes, None]:
        first = self._first
        bulk_bytes = self._context.rpc.movers.bytes_min if self._moves else 0
        body = encode(Get(self._blob, first, self._end, bulk_bytes))
        timeout_s = self._context.config.transfer_timeout_s
        async with self._context.rpc.fetch(pump.node, GET, body, timeout=timeout_s) as pieces:
            stream = _Stream(pieces)
            size = LENGTH.unpack(await stream.take(LENGTH.size))[0]
            if size > HEADER_BYTES_MAX:
                raise BadMessage("header too long")
            header = decode(await stream.take(size), Header)
            if not header.found:
                raise NotHeld
            chunks = ChunkList(header.size, header.hashes)
            if not chunks.matches(self._blob):
                raise BadMessage("the chunk list does not match the blob")
            pump.chunks, pump.is_bulk = chunks, header.is_bulk
            if header.is_bulk:
                await anext(pieces, None)  # a connection is kept only if its response was read
                return
            for index in range(first, self._last(chunks)):
                length = min(CHUNK_BYTES, chunks.size - index * CHUNK_BYTES)
                chunk = await stream.take(length)
                if not chunks.verifies(index, chunk):
                    raise BadMessage(f"chunk {index} is corrupt")
                yield chunk

    def _last(self, chunks: ChunkList) -> int:
        return chunks.count if self._end is None else min(self._end, chunks.count)


def _ended(pump: _Pump, ready: asyncio.Queue[_Pump]) -> None:
    """Notify the reader that a pump was stopped, perhaps with the whole storage."""
    if pump.task is None or not pump.task.cancelled():
        return
    pump.error = ConnectionError("the storage is stopping")
    while not pump.queue.empty():
        pump.queue.get_nowait()
    pump.queue.put_nowait(pump.error)
    if not pump.announced:
        ready.put_nowait(pump)


class _Stream:
    """Reads exact numbers of bytes from a stream of pieces of any size."""

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = b""

    async def take(self, size: int) -> bytes:
        """The next `size` bytes; raises ConnectionError when the stream ends before."""
        parts = [self._rest]
        have = len(self._rest)
        while have < size:
            try:
                piece = await anext(self._pieces)
            except StopAsyncIteration:
                raise ConnectionResetError("the stream ended early") from None
            parts.append(piece)
            have += len(piece)
        data = parts[0] if len(parts) == 1 else b"".join(parts)
        self._rest = data[size:]
        return data[:size]
