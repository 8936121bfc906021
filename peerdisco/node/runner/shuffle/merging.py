"""Merges tiny outputs of many tasks into one file, in which each reader finds its own together.

So a reader costs two reads of it, instead of one for each task. It is only a copy: the outputs
stay, and are served if it cannot be written or read. A mover writes it if the outputs are many;
what it contains is in `peerdisco/spec/merges.py`.
"""

from __future__ import annotations

import asyncio
import zlib
from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.machine import Disk, FileWriter, Movers
from peerdisco.spec.bundle_messages import Member
from peerdisco.spec.merges import PLACE, TINY_BYTES, Merge
from peerdisco.spec.output_index import count_of, span_of
from peerdisco.worker.messages import Extent

MERGED_MIN = 8
"""Fewer tasks, or outputs for fewer readers, are not merged."""
MEMBERS_MAX = 512
INDEXES_BYTES_MAX = 24 << 20
"""The limits of one merged file, whose tasks' indexes are in memory together."""


@dataclass(frozen=True, slots=True)
class MergedFile:
    """A merged file, and the `PLACE` of each reader in it."""

    path: str
    places: bytes

    async def read(self, disk: Disk, reader: int) -> tuple[bytes, Extent] | None:
        """Read a reader's table and locate its bytes; None if not merged. Raises OSError."""
        offset, size, data_size, checksum = PLACE.unpack_from(self.places, reader * PLACE.size)
        if offset < 0:
            return None
        table = await disk.read(self.path, offset, size) if size else b""
        if zlib.crc32(table) != checksum:
            raise OSError(f"{self.path} is damaged")
        return table, Extent(self.path, offset + size, data_size)


async def merge_outputs(
    disk: Disk,
    movers: Movers,
    path: str,
    members: Sequence[Member],
    indexes: Sequence[bytes],
    starts: Sequence[int],
) -> MergedFile | None:
    """Write a merged file; None if it is of no use or would fill the disk. Raises OSError."""
    spans = [span_of(index, 0, count_of(index)) for index in indexes if index]
    size = sum(end - begin for begin, end in spans)
    blocks_max = sum(min(count_of(index), len(starts)) for index in indexes)
    if len(members) < MERGED_MIN or size >= TINY_BYTES * blocks_max:
        return None
    space = await disk.space()
    if space.free_bytes - size < space.total_bytes // 10:
        return None
    places, file = None, await disk.create(path)
    try:
        if size + sum(map(len, indexes)) >= movers.bytes_min:
            places = await movers.merge(members, starts, file)
        if places is None:
            places = await _write(disk, Merge(members, starts), indexes, file)
    finally:
        await file.close()
    return MergedFile(path, places) if places else None


async def _write(disk: Disk, merge: Merge, indexes: Sequence[bytes], file: FileWriter) -> bytes:
    """Do on the event loop what `Movers.merge` does."""
    for index in indexes:
        merge.cut(index)
        await asyncio.sleep(0)
    if not merge.is_of_use():
        return b""
    for readers in merge.passes():
        read = {}
        for number, (path, offset, size) in merge.ranges(readers).items():
            read[number] = offset, await disk.read(path, offset, size)
            if len(read[number][1]) < size:
                raise OSError(f"{path} is too short")
        for pieces in merge.steps(readers, read):
            await file.write(pieces)
    return bytes(merge.places)
