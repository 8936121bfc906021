"""Serves this node's segments (intermediate outputs), and reads single segments from peers.

Clients read segments this way. So do the tasks of jobs below wire version 3, whose outputs have no
index. All other tasks use `shuffle/`.

The response to a `SegmentRead` is a stream. It starts with the size of the whole segment (8 bytes,
big endian) or with `MISSING`. The segment's bytes follow, starting at the requested offset.

With `CHECK_METHOD`, the node verifies the segment instead of sending it. It sends `CHECKING` after
each piece, so that a large segment causes no timeout, and finally `INTACT` if the checksum matches.
A request with a nonzero offset reuses an earlier successful check, unless the node has restarted or
the file's size has changed since.
"""

import errno
from collections import OrderedDict
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress

from peerdisco.machine import Disk
from peerdisco.node.peers import Peers
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.downloads import with_retries
from peerdisco.node.runner.paths import is_segment_path
from peerdisco.node.runner.spool import PIECE_BYTES, Spool, read_file
from peerdisco.spec.shuffle.moves import FileRange
from peerdisco.spec.shuffle.output_index import (
    DATA,
    INDEX,
    PAGE_BYTES,
    Checksum,
    IndexEntry,
    IndexPart,
    Pages,
    count_of,
    digest_of,
    entry_at,
)
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, Message, decode, encode

GONE = "its node no longer has it"
DAMAGED = "it is damaged"
INDEXES_BYTES_MAX = 32 << 20
"""The size limit of the index cache. Every task that reads an output needs that output's index."""
INDEXES_MAX = 50_000
PAGED_MAX = 2000
"""How many large indexes stay readable page by page after they are evicted from the cache. Each
takes about 0.5% of its size in memory."""
CHECKED_MAX = 10_000
"""How many verified segments are remembered. Clients read only verified segments, sometimes with
many range requests."""
PLACE_TIMEOUT_S = 2.0
UNREADABLE = (errno.EIO, errno.EBADMSG, errno.EACCES, errno.ENOTDIR, errno.EISDIR)
"""File errors that a retry will not fix, unlike a lack of memory or of file descriptors."""

METHOD = "segments/read"
CHECK_METHOD = "segments/check"
PLACE_METHOD = "segments/place"
"""Returns the `FileRange` of a segment, for a mover."""
CHECKING = b"."
INTACT = b"+"

SIZE_BYTES = 8
MISSING = (1 << 64) - 1


class SegmentRead(Message, frozen=True, array_like=True):
    """A request to read or verify one intermediate output of a task.

    Attributes:
        offset: The first byte to send, to resume after a broken connection.
        digest: The expected hash of the index file that lists the task's outputs and their
            checksums. It is empty if there is no index.
    """

    path: str
    offset: int = 0
    digest: str = ""


class SegmentMissing(OSError):
    """Raised when a task's intermediate output is missing from its node, or is damaged."""


class LocalSegments:
    """Reads, verifies and serves the intermediate outputs on this node."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._indexes: OrderedDict[str, bytes] = OrderedDict()
        """The cached indexes by their digests, the least recently used first."""
        self._index_bytes = 0
        self._pages: BoundedDict[str, Pages] = BoundedDict(PAGED_MAX)
        self._checked: BoundedDict[str, tuple[int, IndexEntry]] = BoundedDict(CHECKED_MAX)
        """Maps the path of each verified segment to its file's size and its index entry."""

    def serve(self, rpc: Peers) -> None:
        """Register the handlers through which peers read and verify intermediate outputs."""
        rpc.serve_fetch(METHOD, self._serve_read)
        rpc.serve_fetch(CHECK_METHOD, self._serve_check)
        rpc.serve(PLACE_METHOD, self._serve_place)

    async def check(self, path: str, digest: str) -> AsyncGenerator[None]:
        """Verify a task's intermediate output by its checksum, yielding regularly to show progress.

        Raises SegmentMissing if the output must be recomputed, and OSError for other failures.
        """
        if not digest:
            await self.size(path)
            return
        file, entry = await self._locate(path, digest)
        checksum = Checksum()
        for start in range(0, entry.size, PIECE_BYTES):
            size = min(PIECE_BYTES, entry.size - start)
            checksum.add(await self._read(file, entry.offset + start, size))
            yield
        if checksum.value != entry.checksum:
            raise SegmentMissing(DAMAGED)

    async def index(self, directory: str, digest: str) -> bytes:
        """Read and verify the index file that lists the task outputs in `directory`.

        Raises SegmentMissing if the index is missing or damaged, and OSError for other failures.
        """
        if (index := self._indexes.get(digest)) is not None:
            self._indexes.move_to_end(digest)
            return index
        index = await self._read(f"{directory}/{INDEX}", 0, None)
        if digest_of(index) != digest:
            raise SegmentMissing("the index of the task's output is damaged")
        self._remember(digest, index)
        return index

    async def part(self, directory: str, digest: str, first: int, last: int) -> IndexPart:
        """Read the part of a task's output index that covers the partitions `first` to `last`.

        Raises SegmentMissing if the index is missing or damaged, and OSError for other failures.
        """
        pages = None if digest in self._indexes else self._pages.use(digest)
        if pages is None:
            index = await self.index(directory, digest)
            if len(index) > PAGE_BYTES and digest not in self._pages:
                self._pages[digest] = Pages(index)
            return IndexPart(0, index).between(first, last)
        wanted = pages.covering(first, last)
        start = wanted.start * PAGE_BYTES
        data = await self._read(f"{directory}/{INDEX}", start, len(wanted) * PAGE_BYTES)
        part = pages.checked(wanted, data)
        if part is None:
            raise SegmentMissing("the index of the task's output is damaged")
        return part.between(first, last)

    async def _locate(self, path: str, digest: str) -> tuple[str, IndexEntry]:
        """Return the file that contains a task's intermediate output, and its position there.

        `digest` is the hash of the index that lists the position. Without it, this uses the
        position that the last `check` of this output found. If there is none, the output is assumed
        to be the whole file at `path`.
        """
        directory, _, name = path.rpartition("/")
        if digest:
            index = await self.index(directory, digest)
            if not 0 <= int(name) < count_of(index):
                raise SegmentMissing("the requested part is not in the index of the task's output")
            return f"{directory}/{DATA}", entry_at(index, int(name))
        checked = self._checked.use(path)
        if checked is not None and checked[1].checksum:
            return f"{directory}/{DATA}", checked[1]
        return path, IndexEntry(0, 0, await self.size(path), 0, b"")

    def _remember(self, digest: str, index: bytes) -> None:
        self._index_bytes += 0 if digest in self._indexes else len(index)
        self._indexes[digest] = index
        while self._index_bytes > INDEXES_BYTES_MAX or len(self._indexes) > INDEXES_MAX:
            self._index_bytes -= len(self._indexes.popitem(last=False)[1])

    async def _read(self, path: str, start: int, size: int | None) -> bytes:
        try:
            return await self._disk.read(path, start, size)
        except FileNotFoundError:
            raise SegmentMissing(GONE) from None
        except OSError as error:
            if error.errno not in UNREADABLE:
                raise
            raise SegmentMissing(f"{DAMAGED}: {error.strerror}") from error

    async def size(self, path: str) -> int:
        """Return the size of a file. Raises SegmentMissing if the file does not exist."""
        if (size := await self._disk.size(path)) is None:
            raise SegmentMissing(GONE)
        return size

    async def _serve_read(self, _peer: str, body: bytes) -> AsyncIterator[bytes]:
        try:
            request = _decode_request(body)
            file, entry = await self._locate(request.path, request.digest)
        except SegmentMissing:
            yield MISSING.to_bytes(SIZE_BYTES, "big")
            return
        yield entry.size.to_bytes(SIZE_BYTES, "big")
        start = entry.offset + request.offset
        end = entry.offset + entry.size
        async with aclosing(read_file(self._disk, file, start, end)) as pieces:
            async for piece in pieces:
                yield piece

    async def _serve_place(self, _peer: str, body: bytes) -> bytes:
        with suppress(SegmentMissing):
            request = _decode_request(body)
            file, entry = await self._locate(request.path, request.digest)
            if entry.checksum:  # movers serve only the files of outputs with an index
                return encode((file, entry.offset, entry.size))
        return encode(None)

    async def _serve_check(self, _peer: str, body: bytes) -> AsyncIterator[bytes]:
        yield CHECKING
        path = ""
        with suppress(SegmentMissing):
            request = _decode_request(body)
            path = request.path
            file, entry = await self._locate(path, request.digest)
            found = await self.size(file), entry
            if self._checked.get(path) != found or not request.offset:
                async with aclosing(self.check(path, request.digest)) as pieces:
                    async for _ in pieces:
                        yield CHECKING
            self._checked.put(path, found)
            yield INTACT
            return
        self._checked.pop(path, None)


def _decode_request(body: bytes) -> SegmentRead:
    with suppress(BadMessage):
        request = decode(body, SegmentRead)
        if is_segment_path(request.path) and request.offset >= 0:
            return request
    raise SegmentMissing(GONE)


async def place_of(rpc: Peers, node: str, path: str) -> FileRange | None:
    """Ask a node for the file and byte range in which it stores an intermediate output.

    A data transfer process can then fetch that range. Returns None on any failure. The caller
    should then request the output as an ordinary stream, which raises a proper error.
    """
    with suppress(OSError, BadMessage):
        body = encode(SegmentRead(path))
        place = await rpc.call(node, PLACE_METHOD, body, timeout=PLACE_TIMEOUT_S)
        return decode(place, FileRange | None)  # type: ignore[arg-type]  # a union
    return None


class SegmentFetcher:
    """Reads or verifies one intermediate output at a time, on any node."""

    def __init__(self, rpc: Peers, config: ExecutionConfig) -> None:
        self._rpc = rpc
        self._config = config

    async def check(self, node: str, request: SegmentRead) -> None:
        """Ask a node to verify an intermediate output.

        Without a digest, the node only checks that the output exists. Raises SegmentMissing if the
        output is missing or damaged, and OSError for other failures.
        """
        await with_retries(lambda: self._check_once(node, request), self._config)

    async def _check_once(self, node: str, request: SegmentRead) -> None:
        if not request.digest:
            async with aclosing(self.stream(node, request)) as pieces:
                await anext(pieces)
            return
        last = b""
        async with self._rpc.fetch(
            node, CHECK_METHOD, encode(request), timeout=self._config.fetch_timeout_s
        ) as response:
            async for piece in response:
                last = piece or last
        if not last.endswith(INTACT):
            raise SegmentMissing(DAMAGED)

    async def fetch(self, node: str, path: str, spool: Spool, name: str) -> str:
        """Copy an intermediate output to an attempt's input directory, and return the new path.

        Raises SegmentMissing if the output is lost, and OSError for other failures.
        """

        async def fetch_rest() -> None:
            async with aclosing(self.stream(node, SegmentRead(path, file.size))) as pieces:
                await anext(pieces)
                await file.write_all(pieces)

        async with spool.creating(name) as file:
            await with_retries(fetch_rest, self._config)
        return file.path

    async def stream(self, node: str, request: SegmentRead) -> AsyncGenerator[bytes]:
        """Yield a task's intermediate output, unverified, after an 8-byte header with its size.

        Raises OSError on any failure, including a truncated response.
        """
        head = b""
        position = request.offset
        timeout = self._config.fetch_timeout_s
        async with self._rpc.fetch(node, METHOD, encode(request), timeout=timeout) as pieces:
            async for piece in pieces:
                data = piece
                if len(head) < SIZE_BYTES:
                    missing = SIZE_BYTES - len(head)
                    head += piece[:missing]
                    data = piece[missing:]
                    if int.from_bytes(head, "big") == MISSING:
                        raise SegmentMissing(GONE)
                    if len(head) < SIZE_BYTES:
                        continue
                    yield head
                if data:
                    position += len(data)
                    yield data
        size = int.from_bytes(head, "big")
        if len(head) < SIZE_BYTES or position != size:
            raise ConnectionError(f"received {position} of {size} bytes")
