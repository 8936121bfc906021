"""Serves this node's segments to peers, and fetches theirs.

Whoever reads a segment knows the digest of its index (`peerdisco/output_index.py`). The segment's
node checks the index against the digest, and the reader the bytes against the index, before a
function sees any of them. Segments of jobs below wire version 3 have no index. Next: `staging.py`.

The response to a `SegmentRead` is a stream: the size of the whole segment (8 bytes, big endian), or
`MISSING`; if the request has a digest, the checksum that the index has for it; and then its bytes
from the offset on. Small segments are read together in one call.

With `CHECK_METHOD` the segment's node checks it instead of sending it. The response is `CHECKING`
for each piece, so that a large segment causes no timeout, and then `INTACT` if it is. With an
offset, an earlier check counts, unless the node has restarted since or the size has changed.
"""

from __future__ import annotations

import asyncio
import errno
import math
from collections import OrderedDict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from itertools import chain, repeat

from msgspec.structs import replace

from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.paths import is_segment_path
from peerdisco.execution.spool import PIECE_BYTES, Spool, read_file
from peerdisco.machine import Disk
from peerdisco.output_index import CHECKSUM_BYTES, INDEX, Checksum, Contents, digest_of, find_in
from peerdisco.peers import Peers
from peerdisco_common.backoff import Backoff
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, Message, decode, encode

GONE = "its node no longer has it"
DAMAGED = "it is damaged"
INDEXES_BYTES_MAX = 32 << 20
"""Maximum size of the cached indexes: each is needed once for every task that reads from it."""
INDEXES_MAX = 50_000
CHECKED_MAX = 1000
"""Segments whose check is remembered, for clients that read them range by range."""
UNREADABLE = (errno.EIO, errno.EBADMSG, errno.EACCES, errno.ENOTDIR, errno.EISDIR)
"""Errors of a file that a retry does not fix, unlike a lack of memory or descriptors."""

METHOD = "segments/read"
SMALL_METHOD = "segments/small"
CHECK_METHOD = "segments/check"
CHECKING, INTACT = b".", b"+"

SIZE_BYTES = 8
MISSING = (1 << 64) - 1
SMALL_BYTES_MAX = 256 << 10
"""Size limit of all small segments together, in one response and in the memory of one attempt."""


class SegmentRead(Message, frozen=True, array_like=True):
    """Requests a segment.

    Attributes:
        offset: The first byte to send, to resume after a broken connection.
        digest: Of the index beside it; empty if there is none.
    """

    path: str
    offset: int = 0
    digest: str = ""


class SmallRead(Message, frozen=True, array_like=True):
    """Requests several small segments; paths and digests as in `SegmentRead`."""

    paths: tuple[str, ...]
    digests: tuple[str, ...] = ()


class SmallSegments(Message, frozen=True, array_like=True):
    """The response to a SmallRead, in its order.

    Attributes:
        segments: Their bytes; None for those that are missing or too large.
        checksums: What their indexes say; empty for those that have none.
    """

    segments: tuple[bytes | None, ...]
    checksums: tuple[bytes, ...] = ()


class SegmentMissing(OSError):
    """The node does not have the segment, or not as it was written."""


class LocalSegments:
    """This node's segments, and their indexes."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._indexes: OrderedDict[str, bytes] = OrderedDict()
        """By their digests, the least recently used first."""
        self._index_bytes = 0
        self._checked: BoundedDict[str, int] = BoundedDict(CHECKED_MAX)
        """The sizes of segments that were intact, by their paths."""

    def serve(self, rpc: Peers) -> None:
        """Let peers read segments, and nothing else."""
        rpc.serve_fetch(METHOD, self._serve_read)
        rpc.serve_fetch(CHECK_METHOD, self._serve_check)
        rpc.serve(SMALL_METHOD, self._serve_small)

    async def check(self, path: str, digest: str) -> AsyncGenerator[None, None]:
        """Compare a segment with its index, pausing after each piece of a large one.

        Raises OSError: SegmentMissing when it has to be recomputed.
        """
        if not digest:
            await self._size(path)
            return
        expected, checksum, start = await self._expected(path, digest), Checksum(), 0
        while True:
            # One byte more, in case it has grown.
            piece = await self._read(path, start, min(PIECE_BYTES, expected.size + 1 - start))
            checksum.add(piece)
            start += len(piece)
            if len(piece) < PIECE_BYTES:
                break
            yield
        if checksum.contents != expected:
            raise SegmentMissing(DAMAGED)

    async def _expected(self, path: str, digest: str) -> Contents:
        directory, _, name = path.rpartition("/")
        index = self._indexes.get(digest)
        if index is None:
            index = await self._read(f"{directory}/{INDEX}", 0, None)
            if digest_of(index) != digest:
                raise SegmentMissing("its index is damaged")
            self._remember(digest, index)
        else:
            self._indexes.move_to_end(digest)
        if (contents := find_in(index, name)) is None:
            raise SegmentMissing("it is not in its index")
        return contents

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

    async def _size(self, path: str) -> int:
        if (size := await self._disk.size(path)) is None:
            raise SegmentMissing(GONE)
        return size

    async def _serve_small(self, _peer: str, body: bytes) -> bytes:
        """The SmallSegments for a SmallRead, up to the size limit."""
        request, bytes_left = decode(body, SmallRead), SMALL_BYTES_MAX
        found: list[bytes | None] = []
        checksums: list[bytes] = []
        for path, digest in zip(request.paths, chain(request.digests, repeat("")), strict=False):
            data, checksum = await self._read_small(path, digest, bytes_left)
            bytes_left -= len(data or b"")
            found.append(data)
            checksums.append(checksum)
        return encode(SmallSegments(tuple(found), tuple(checksums)))

    async def _read_small(
        self, path: str, digest: str, bytes_left: int
    ) -> tuple[bytes | None, bytes]:
        if is_segment_path(path):
            with suppress(OSError):
                checksum = (await self._expected(path, digest)).checksum if digest else b""
                data = await self._disk.read(path, 0, bytes_left + 1)
                if len(data) <= bytes_left:
                    return data, checksum
        return None, b""

    async def _serve_read(self, _peer: str, body: bytes) -> AsyncIterator[bytes]:
        """The stream for a SegmentRead."""
        try:
            request = _request(body)
            size, checksum = await self._size(request.path), b""
            if request.digest:
                written, checksum = await self._expected(request.path, request.digest)
                if size != written:
                    raise SegmentMissing(DAMAGED)  # noqa: TRY301 - one response for all reasons
        except SegmentMissing:
            yield MISSING.to_bytes(SIZE_BYTES, "big")
            return
        yield size.to_bytes(SIZE_BYTES, "big") + checksum
        async with aclosing(read_file(self._disk, request.path, request.offset, size)) as pieces:
            async for piece in pieces:
                yield piece

    async def _serve_check(self, _peer: str, body: bytes) -> AsyncIterator[bytes]:
        yield CHECKING
        with suppress(SegmentMissing):
            request = _request(body)
            path, size = request.path, await self._size(request.path)
            if self._checked.pop(path, None) != size or not request.offset:
                async with aclosing(self.check(path, request.digest)) as pieces:
                    async for _ in pieces:
                        yield CHECKING
            self._checked[path] = size
            yield INTACT


def _request(body: bytes) -> SegmentRead:
    with suppress(BadMessage):
        request = decode(body, SegmentRead)
        if is_segment_path(request.path) and request.offset >= 0:
            return request
    raise SegmentMissing(GONE)


class SegmentFetcher:
    """Copies segments of other nodes to this one's spool, and checks them."""

    def __init__(self, rpc: Peers, config: ExecutionConfig) -> None:
        self._rpc = rpc
        self._config = config

    async def read_small(self, node: str, request: SmallRead) -> Sequence[bytes | None]:
        """Small segments of one node; None for those that need `fetch`. Raises OSError."""
        timeout = self._config.fetch_timeout_s
        response = await self._rpc.call(node, SMALL_METHOD, encode(request), timeout=timeout)
        try:
            found = decode(response, SmallSegments)
        except BadMessage as error:
            raise ConnectionError(str(error)) from None
        if len(found.segments) != len(request.paths):
            return [None] * len(request.paths)
        digests, checksums = chain(request.digests, repeat("")), chain(found.checksums, repeat(b""))
        return [
            None if digest and Checksum(data or b"").contents.checksum != checksum else data
            for data, digest, checksum in zip(found.segments, digests, checksums, strict=False)
        ]

    async def check(self, node: str, request: SegmentRead) -> None:
        """Let a node check its segment. Raises OSError: SegmentMissing unless it is intact."""
        if not request.digest:
            async with aclosing(self.stream(node, request)) as pieces:
                await anext(pieces)
            return
        last, timeout = b"", self._config.fetch_timeout_s
        async with self._rpc.fetch(
            node, CHECK_METHOD, encode(request), timeout=timeout
        ) as response:
            async for piece in response:
                last = piece or last
        if not last.endswith(INTACT):
            raise SegmentMissing(DAMAGED)

    async def fetch(self, node: str, request: SegmentRead, spool: Spool, name: str) -> str:
        """The path of the copy. Raises OSError: SegmentMissing when it has to be recomputed."""
        file, checksum = await spool.create(name), Checksum()

        async def fetch_rest() -> None:
            async with aclosing(self.stream(node, replace(request, offset=file.size))) as pieces:
                head = await anext(pieces)
                async for piece in pieces:
                    checksum.add(piece)
                    await file.write(piece)
            if request.digest and checksum.contents.checksum != head[SIZE_BYTES:]:
                raise SegmentMissing(DAMAGED)

        try:
            await self._with_retries(fetch_rest)
        finally:
            await file.close()
        return file.path

    async def _with_retries(self, fetch: Callable[[], Awaitable[None]]) -> None:
        backoff = Backoff(self._config.fetch_pause_s, math.inf)
        for _ in range(self._config.fetch_tries - 1):
            try:
                return await fetch()
            except ConnectionError:
                await asyncio.sleep(backoff.next())
        return await fetch()

    async def stream(self, node: str, request: SegmentRead) -> AsyncGenerator[bytes, None]:
        """The head of the response to a request, and then the bytes of the segment, unchecked.

        Raises OSError, also when it breaks off.
        """
        head_bytes = SIZE_BYTES + (CHECKSUM_BYTES if request.digest else 0)
        head, position, timeout = b"", request.offset, self._config.fetch_timeout_s
        async with self._rpc.fetch(node, METHOD, encode(request), timeout=timeout) as pieces:
            async for piece in pieces:
                data = piece
                if len(head) < head_bytes:
                    missing = head_bytes - len(head)
                    head, data = head + piece[:missing], piece[missing:]
                    if int.from_bytes(head[:SIZE_BYTES], "big") == MISSING:
                        raise SegmentMissing(GONE)
                    if len(head) < head_bytes:
                        continue
                    yield head
                if data:
                    position += len(data)
                    yield data
        size = int.from_bytes(head[:SIZE_BYTES], "big")
        if len(head) < head_bytes or position != size:
            raise ConnectionError(f"received {position} of {size} bytes")
