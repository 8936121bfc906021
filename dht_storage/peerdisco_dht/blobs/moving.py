"""Has the node's movers copy, verify and hash the chunks of large blobs.

Movers may stop anywhere, without saying why. Callers then go on as they do for small blobs, chunk
by chunk, which also finds out whether a copy is corrupt.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass

from peerdisco_dht.blobs.identity import CHUNK_BYTES, HASH_BYTES, ChunkList
from peerdisco_dht.ports import FileRange, Movers, NodeId, Target, Writer

STEP_BYTES_MAX = 1 << 30
"""The most that a mover is given at once, since its order lists each chunk."""


@dataclass(frozen=True, slots=True)
class Steps:
    """How a transfer is paced: `wait` gets the size of each step, before it is taken."""

    size_bytes: int = STEP_BYTES_MAX
    wait: Callable[[int], Awaitable[object]] | None = None


UNPACED = Steps()


@dataclass(slots=True)
class FileWanted:
    """The source of a put asks, between two chunks, for the file that a mover may write to.

    If it gets none, it goes on with bytes.
    """

    file: Writer | None = None


@dataclass(frozen=True, slots=True)
class Moved:
    """The next chunks of a put are in its file already. Only the blob's last one may be short."""

    size: int
    hashes: bytes


Piece = bytes | FileWanted | Moved
"""What the source of a put yields; only `bytes` if the blob is vital."""


@dataclass(frozen=True, slots=True)
class BlobFile:
    """The file of a large blob on some node."""

    movers: Movers
    node: NodeId
    path: str
    chunks: ChunkList

    async def copy(
        self, start: int, stop: int, target: Target, steps: Steps = UNPACED
    ) -> AsyncGenerator[int, None]:
        """Verify the chunks between two of their borders, and append them; see `Movers.copy`."""
        step = max(1, steps.size_bytes // CHUNK_BYTES) * CHUNK_BYTES
        while start < stop:
            end = min(stop, start + step)
            if steps.wait is not None:
                await steps.wait(end - start)
            ranges = _ranges(self.path, start, end)
            hashes = [self.chunks.hash_of(offset // CHUNK_BYTES) for _, offset, _ in ranges]
            async with aclosing(self.movers.copy(self.node, ranges, target, hashes)) as sizes:
                async for size in sizes:
                    start += size
                    yield size
            if start < end:
                return


async def hash_file(movers: Movers, path: str, size: int) -> ChunkList | None:
    """The chunk list of the first `size` bytes of a local file; None if the movers stop."""
    hashes: list[bytes] = []
    for start in range(0, size, STEP_BYTES_MAX):
        ranges = _ranges(path, start, min(size, start + STEP_BYTES_MAX))
        hashes.append(await movers.hash(ranges))
        if len(hashes[-1]) != len(ranges) * HASH_BYTES:
            return None
    return ChunkList(size, b"".join(hashes))


def _ranges(path: str, start: int, stop: int) -> list[FileRange]:
    return [(path, at, min(CHUNK_BYTES, stop - at)) for at in range(start, stop, CHUNK_BYTES)]
