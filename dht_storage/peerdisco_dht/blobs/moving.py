"""Copies, verifies and hashes large blobs in *movers*, which are separate transfer processes.

A mover may stop at any point without giving a reason. The caller then continues chunk by chunk on
the event loop, as for a small blob, which also reveals whether the copy is corrupt.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing

import msgspec

from peerdisco_dht.blobs.identity import CHUNK_BYTES, HASH_BYTES, ChunkList
from peerdisco_dht.ports import FileRange, Movers, NodeId, Target, Writer

STEP_BYTES_MAX = 1 << 30
"""The most bytes in one request to a mover, because the request lists every chunk."""


class Steps(msgspec.Struct, frozen=True):
    """Rate-limits a transfer by dividing it into steps of `size_bytes`.

    Before each step, the transfer awaits `wait` with the size of that step.
    """

    size_bytes: int = STEP_BYTES_MAX
    wait: Callable[[int], Awaitable[object]] | None = None


UNPACED = Steps()


class FileWanted(msgspec.Struct):
    """A request for direct access to the file in which an upload is being stored.

    A source normally yields bytes. It may yield this object instead, and the consumer then sets
    `file`, so that the source can write to the file directly. If `file` stays None, the source goes
    on yielding bytes.
    """

    file: Writer | None = None


class Moved(msgspec.Struct, frozen=True):
    """A notice that `size` more bytes of an upload were written directly to its file.

    `hashes` contains the hashes of these chunks. Only the blob's last chunk may be partial.
    """

    size: int
    hashes: bytes


type Piece = bytes | FileWanted | Moved
"""An item from an upload's source. The source of a vital blob may yield only bytes."""


class BlobFile(msgspec.Struct, frozen=True):
    """The file of a large blob on some node, which transfer processes can copy and verify."""

    movers: Movers
    node: NodeId
    path: str
    chunks: ChunkList

    async def copy(
        self, start: int, stop: int, target: Target, steps: Steps = UNPACED
    ) -> AsyncGenerator[int]:
        """Copy the blob's bytes from `start` to `stop` to `target`, verifying their hashes.

        Both offsets must be chunk boundaries. Yields the number of newly copied bytes as the copy
        progresses. After a failure, the iteration ends early without raising.
        """
        step = max(1, steps.size_bytes // CHUNK_BYTES) * CHUNK_BYTES
        while start < stop:
            end = min(stop, start + step)
            if steps.wait is not None:
                await steps.wait(end - start)
            ranges = _split_into_chunks(self.path, start, end)
            hashes = [self.chunks.hash_of(offset // CHUNK_BYTES) for _, offset, _ in ranges]
            async with aclosing(self.movers.copy(self.node, ranges, target, hashes)) as sizes:
                async for size in sizes:
                    start += size
                    yield size
            if start < end:
                return


async def hash_file(movers: Movers, path: str, size: int) -> ChunkList | None:
    """Hash the first `size` bytes of a local file in a helper process. Return None on failure."""
    hashes: list[bytes] = []
    for start in range(0, size, STEP_BYTES_MAX):
        ranges = _split_into_chunks(path, start, min(size, start + STEP_BYTES_MAX))
        hashes.append(await movers.hash(ranges))
        if len(hashes[-1]) != len(ranges) * HASH_BYTES:
            return None
    return ChunkList(size, b"".join(hashes))


def _split_into_chunks(path: str, start: int, stop: int) -> list[FileRange]:
    return [(path, at, min(CHUNK_BYTES, stop - at)) for at in range(start, stop, CHUNK_BYTES)]
