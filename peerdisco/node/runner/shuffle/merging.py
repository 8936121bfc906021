"""Merges the tiny outputs of many tasks into one file, grouped by the task that reads them.

A reader then costs two disk reads, instead of one for each producing task. The merged file is only
a copy. The original outputs stay, and are served if the file cannot be written or read. A mover (a
data transfer process) writes large merged files. `peerdisco/spec/shuffle/merges.py` defines the
format.
"""

import asyncio
import zlib
from collections.abc import Sequence

import msgspec

from peerdisco.machine import Disk, FileWriter, Movers
from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.spec.shuffle.merges import PLACE, TINY_BYTES, Merge
from peerdisco.spec.shuffle.output_index import count_of, span_of
from peerdisco.worker.messages import Extent

MERGED_MIN = 8
"""Outputs are merged only if at least this many tasks wrote them, and this many read them."""
MEMBERS_MAX = 512
INDEXES_BYTES_MAX = 24 << 20
"""With MEMBERS_MAX, limits one merged file, because its tasks' indexes are all held in memory."""


class MergedFile(msgspec.Struct, frozen=True):
    """A file that combines many small task outputs, grouped by the task that reads them.

    `places` contains one packed `PLACE` for each reading task, which locates that task's data.
    """

    path: str
    places: bytes

    async def read(self, disk: Disk, reader: int) -> tuple[bytes, Extent] | None:
        """Locate the input of the task numbered `reader` in this file of merged shuffle outputs.

        Returns a table that lists the outputs, and their byte range in the file. Returns None if
        that task's input was not merged. Raises OSError.
        """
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
    """Merge many small task outputs into one file, grouped by reading task. Raises OSError.

    Returns None if merging would not help, or would leave less than a tenth of the disk free.
    """
    spans = [span_of(index, 0, count_of(index)) for index in indexes if index]
    size = sum(end - begin for begin, end in spans)
    blocks_max = sum(min(count_of(index), len(starts)) for index in indexes)
    if len(members) < MERGED_MIN or size >= TINY_BYTES * blocks_max:
        return None
    space = await disk.space()
    if space.free_bytes - size < space.total_bytes // 10:
        return None
    places = None
    file = await disk.create(path)
    try:
        if size + sum(map(len, indexes)) >= movers.bytes_min:
            places = await movers.merge(members, starts, file)
        if places is None:
            places = await _write(disk, Merge(members, starts), indexes, file)
    finally:
        await file.close()
    return MergedFile(path, places) if places else None


async def _write(disk: Disk, merge: Merge, indexes: Sequence[bytes], file: FileWriter) -> bytes:
    """Combine small shuffle outputs into `file`, without using a data transfer process."""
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
