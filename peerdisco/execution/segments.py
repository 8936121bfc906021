"""Serves this node's segments to peers, and fetches theirs.

Nothing is verified here: a record stream has its own checksums and end mark, so the worker detects
any damage. Outputs in other formats are synced instead (`runner.py`). Next: `staging.py`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import aclosing

from peerdisco.codec import BadMessage, decode, encode
from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.messages import (
    METHOD,
    MISSING,
    SIZE_BYTES,
    SMALL_BYTES_MAX,
    SMALL_METHOD,
    SegmentRead,
    SmallRead,
    SmallSegments,
)
from peerdisco.execution.paths import is_segment_path
from peerdisco.execution.ports import NodeId, Rpc
from peerdisco.execution.spool import Spool, SpoolFile, read_file
from peerdisco.machine import Disk


class SegmentServer:
    """Lets peers read this node's segments, and nothing else."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    def serve(self, rpc: Rpc) -> None:
        """Register the handlers."""
        rpc.serve_fetch(METHOD, self.answer)
        rpc.serve(SMALL_METHOD, self.answer_small)

    async def answer_small(self, _peer: NodeId, body: bytes) -> bytes:
        """The SmallSegments for a SmallRead, up to the size limit."""
        room = SMALL_BYTES_MAX
        found: list[bytes | None] = []
        for path in decode(body, SmallRead).paths:
            data = await self._read_small(path, room) if is_segment_path(path) else None
            room -= len(data or b"")
            found.append(data)
        return encode(SmallSegments(tuple(found)))

    async def _read_small(self, path: str, room: int) -> bytes | None:
        try:
            data = await self._disk.read(path, 0, room + 1)
        except OSError:
            return None
        return data if len(data) <= room else None

    async def answer(self, peer: NodeId, body: bytes) -> AsyncIterator[bytes]:  # noqa: ARG002 - every member may read
        """The stream for a SegmentRead."""
        try:
            request = decode(body, SegmentRead)
        except BadMessage:
            yield MISSING.to_bytes(SIZE_BYTES, "big")
            return
        size = None
        if is_segment_path(request.path) and request.offset >= 0:
            size = await self._disk.size(request.path)
        if size is None:
            yield MISSING.to_bytes(SIZE_BYTES, "big")
            return
        yield size.to_bytes(SIZE_BYTES, "big")
        async with aclosing(read_file(self._disk, request.path, request.offset, size)) as pieces:
            async for piece in pieces:
                yield piece


class SegmentMissing(OSError):
    """The node does not have the segment."""


class SegmentFetcher:
    """Copies segments of other nodes to this one's spool."""

    def __init__(self, rpc: Rpc, config: ExecutionConfig) -> None:
        self._rpc = rpc
        self._config = config

    async def read_small(self, node: NodeId, paths: Sequence[str]) -> Sequence[bytes | None]:
        """Small segments of one node; None for those that need `fetch`. Raises OSError."""
        body, timeout = encode(SmallRead(tuple(paths))), self._config.fetch_timeout_s
        answer = await self._rpc.call(node, SMALL_METHOD, body, timeout=timeout)
        try:
            found = decode(answer, SmallSegments).segments
        except BadMessage as error:
            raise ConnectionError(str(error)) from None
        return found if len(found) == len(paths) else [None] * len(paths)

    async def fetch(self, node: NodeId, path: str, spool: Spool, name: str) -> str:
        """The path of the copy. Raises OSError: SegmentMissing when there is none any more."""
        file = await spool.create(name)
        try:
            await self._fetch_with_patience(node, path, file)
        finally:
            await file.close()
        return file.path

    async def _fetch_with_patience(self, node: NodeId, path: str, file: SpoolFile) -> None:
        pause = self._config.fetch_pause_s
        for _ in range(self._config.fetch_tries - 1):
            try:
                return await self._fetch_rest(node, path, file)
            except ConnectionError:
                await asyncio.sleep(pause)
                pause *= 2
        return await self._fetch_rest(node, path, file)

    async def _fetch_rest(self, node: NodeId, path: str, file: SpoolFile) -> None:
        async with aclosing(self.stream(node, path, file.size)) as pieces:
            await anext(pieces)
            async for piece in pieces:
                await file.write(piece)

    async def stream(self, node: NodeId, path: str, offset: int) -> AsyncGenerator[bytes, None]:
        """The size of a segment in 8 bytes, and then its bytes from the offset on.

        Raises OSError, also when it breaks off.
        """
        body, timeout = encode(SegmentRead(path, offset)), self._config.fetch_timeout_s
        head, position = b"", offset
        async with self._rpc.fetch(node, METHOD, body, timeout=timeout) as pieces:
            async for piece in pieces:
                data = piece
                if len(head) < SIZE_BYTES:
                    missing = SIZE_BYTES - len(head)
                    head, data = head + piece[:missing], piece[missing:]
                    if len(head) < SIZE_BYTES:
                        continue
                    if int.from_bytes(head, "big") == MISSING:
                        raise SegmentMissing("its node no longer has it")
                    yield head
                if data:
                    position += len(data)
                    yield data
        size = int.from_bytes(head, "big")
        if len(head) < SIZE_BYTES or position != size:
            raise ConnectionError(f"received {position} of {size} bytes")
