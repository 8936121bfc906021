"""`OutputRestorer`: restores stored outputs for an attempt, and stores new ones for the cache.

Kept outputs become segments of this node again: from their blob, which has the index and then the
data, or from the segments of a job that has failed. Results are pinned for the new job. Every byte
is checked as its readers will check it, so what they find damaged is not restored once more.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress

from msgspec.structs import replace

from peerdisco.execution.config import ExecutionConfig
from peerdisco.execution.paths import segment_url, split_segment_url
from peerdisco.execution.segments import DAMAGED, SegmentMissing
from peerdisco.execution.shuffle.client import ShuffleClient
from peerdisco.execution.shuffle.messages import OutputSelection
from peerdisco.execution.spool import read_file
from peerdisco.machine import Disk
from peerdisco.messages import Assignment, Finished, Member, Output, StoredTask
from peerdisco.spec.output_index import (
    DATA,
    ENTRY,
    INDEX,
    Checksum,
    count_of,
    digest_of,
    outputs_of,
)
from peerdisco_common.background import each
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.urls import blob_id, blob_url
from peerdisco_dht import Blobs

SILENT_NODES_MAX = 1000
SILENT_S = 30.0
"""How long a node that did not respond is not asked for further segments."""

Pieces = AsyncGenerator[bytes, None]


class OutputRestorer:
    """Moves the bytes of stored outputs. Its methods raise OSError, and what the blobs raise."""

    def __init__(
        self, me: str, disk: Disk, blobs: Blobs, shuffle: ShuffleClient, config: ExecutionConfig
    ) -> None:
        self.me = me
        self._disk = disk
        self._blobs = blobs
        self._shuffle = shuffle
        self._config = config
        self._silent_at: BoundedDict[str, float] = BoundedDict(SILENT_NODES_MAX)

    async def restore(self, assignment: Assignment, stored: StoredTask, target: str) -> Finished:
        """Restore a stored task, with its kept outputs in `target`, and return its outcome."""
        outcome = stored.outcome
        urls = [one.url for one in outcome.outputs] if assignment.final else []
        if outcome.side_results is not None:
            urls.append(outcome.side_results.url)
        if blobs := list(map(blob_id, urls)):
            async with asyncio.timeout(self._config.restore_timeout_s):
                await self._blobs.pin(blobs, owner=assignment.job)
            await each(blobs, self._verify, self._config.fetches_max)  # a pin reads nothing
        if assignment.final or not outcome.outputs:
            return outcome
        index = await self._restore_kept(stored, target)
        outputs = outputs_of(index, segment_url(self.me, target), assignment.outputs_listed_max)
        return replace(outcome, outputs=outputs)

    async def store(self, outcome: Finished, target: str, owner: str) -> str:
        """Store the kept outputs in the directory `target` as one blob, and return its URL."""
        async with aclosing(self._files(target, outcome.outputs)) as pieces:
            return blob_url((await self._blobs.put(pieces, owner=owner)).id)

    async def read(self, url: str) -> bytes:
        """Read a small blob into memory."""
        async with aclosing(self._in_time(self._blob(blob_id(url)))) as pieces:
            return b"".join([piece async for piece in pieces])

    async def _verify(self, blob: str) -> None:
        async with aclosing(self._in_time(self._blob(blob))) as pieces:
            async for _ in pieces:
                pass

    async def _restore_kept(self, stored: StoredTask, target: str) -> bytes:
        """Write the data and the index of kept outputs, and return the index."""
        outcome = stored.outcome
        if stored.blob:
            return await self._copy(self._blob(blob_id(stored.blob)), outcome, target)
        node, path = split_segment_url(outcome.outputs[0].url)
        directory = path.rpartition("/")[0]
        if node == self.me:
            is_linked = False
            with suppress(OSError):  # not all file systems have links
                await self._disk.link(f"{directory}/{DATA}", f"{target}/{DATA}")
                is_linked = True
            pieces = self._files(directory, outcome.outputs)
            return await self._copy(pieces, outcome, target, has_data=is_linked)
        now = asyncio.get_running_loop().time
        if now() < self._silent_at.get(node, -math.inf) + SILENT_S:
            raise TimeoutError
        try:
            return await self._copy(self._segments(node, directory, outcome), outcome, target)
        except TimeoutError:
            self._silent_at.put(node, now())
            raise

    async def _copy(
        self, source: Pieces, outcome: Finished, target: str, *, has_data: bool = False
    ) -> bytes:
        check = _Check(outcome)
        async with aclosing(self._in_time(source)) as pieces:
            data = (check.add(piece) async for piece in pieces)
            if has_data:
                async for _ in data:
                    pass
            else:
                await self._write(f"{target}/{DATA}", data)
        index = check.finish()
        await self._write(f"{target}/{INDEX}", _once(index))
        return index

    async def _write(self, path: str, pieces: AsyncIterator[bytes]) -> None:
        writer = await self._disk.create(path)
        try:
            async for piece in pieces:
                await writer.write([piece])
        finally:
            await writer.close()

    async def _in_time(self, source: Pieces) -> Pieces:
        async with aclosing(source):
            while True:
                async with asyncio.timeout(self._config.restore_timeout_s):
                    piece = await anext(source, None)
                if piece is None:
                    return
                yield piece

    async def _blob(self, blob: str) -> Pieces:
        async with self._blobs.get(blob) as pieces:
            async for piece in pieces:
                yield piece

    async def _files(self, directory: str, outputs: tuple[Output, ...]) -> Pieces:
        yield await self._disk.read(f"{directory}/{INDEX}")
        size = sum(one.size for one in outputs)
        async with aclosing(read_file(self._disk, f"{directory}/{DATA}", 0, size)) as pieces:
            async for piece in pieces:
                yield piece

    async def _segments(self, node: str, directory: str, outcome: Finished) -> Pieces:
        index = await self._shuffle.index(node, Member(0, 0, directory, outcome.digest))
        yield index
        paths = tuple((f"{directory}/{at}", outcome.digest) for at in range(count_of(index)))
        size = sum(one.size for one in outcome.outputs)
        async with aclosing(self._shuffle.read(node, OutputSelection(paths), 0, size)) as pieces:
            async for piece in pieces:
                yield piece


class _Check:
    """Compares an index with its digest, and the data after it with the index, as they arrive.

    Its methods raise SegmentMissing.
    """

    def __init__(self, outcome: Finished) -> None:
        self._digest = outcome.digest
        self._index_bytes = ENTRY.size * sum(one.count or 1 for one in outcome.outputs)
        self._index = b""
        self._waiting: list[tuple[int, bytes]] = []
        """The missing bytes and the checksum of each output, the last output first."""
        self._checksum = Checksum()

    def add(self, piece: bytes) -> bytes:
        """Check the next piece, and return the part of it that is data."""
        if missing := self._index_bytes - len(self._index):
            self._index, piece = self._index + piece[:missing], piece[missing:]
            if len(self._index) < self._index_bytes:
                return b""
            _require(digest_of(self._index) == self._digest)
            self._waiting = [(one[2], one[4]) for one in ENTRY.iter_unpack(self._index)][::-1]
        at = 0
        while self._waiting:
            size, checksum = self._waiting.pop()
            part = piece[at : at + size]
            self._checksum.add(part)
            at += len(part)
            if len(part) < size:
                self._waiting.append((size - len(part), checksum))
                break
            _require(self._checksum.value == checksum)
            self._checksum = Checksum()
        _require(at == len(piece))
        return piece

    def finish(self) -> bytes:
        """Check that all data has arrived, and return the index."""
        _require(len(self._index) == self._index_bytes and not self._waiting)
        return self._index


def _require(is_intact: bool) -> None:
    if not is_intact:
        raise SegmentMissing(DAMAGED)


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data
