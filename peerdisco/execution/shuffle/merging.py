"""Merges tiny outputs of many tasks into one file, in which each reader finds its own together.

That file has the reader's table and then its bytes, as they are sent. So a reader costs two reads
of it, instead of one for each task. It is only a copy: the outputs stay, and are served if it
cannot be written or read.
"""

from __future__ import annotations

import asyncio
import zlib
from array import array
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from peerdisco.machine import Disk, FileWriter
from peerdisco.spec.bundle_messages import Member
from peerdisco.spec.output_index import DATA, ENTRY, key_of, section, span_of
from peerdisco.worker.messages import Extent

TINY_BYTES = 64 << 10
"""Outputs are merged if a reader gets fewer bytes than this from each task, on average."""
MERGED_MIN = 8
"""Fewer tasks, or outputs for fewer readers, are not merged."""
MEMBERS_MAX = 512
INDEXES_BYTES_MAX = 24 << 20
"""The limits of one merged file, whose tasks' indexes are in memory together."""
PASS_BYTES = 16 << 20
"""The bytes in memory at a time during a merge. A larger reader reads the unmerged outputs."""
STEP_BLOCKS = 4096
"""How many pieces of outputs are merged between two turns of the event loop."""


class MergedFile:
    """Where each reader's table and bytes are in a merged file."""

    def __init__(self, path: str, readers: int) -> None:
        self.path = path
        self._offsets = array("q", [-1]) * readers
        self._table_sizes = array("I", [0]) * readers
        self._data_sizes = array("I", [0]) * readers
        self._checksums = array("I", [0]) * readers
        self._size = 0

    def add(self, reader: int, table: bytes, data: bytes) -> None:
        """Record the place of a reader's table and data, which are appended to the file."""
        self._offsets[reader], self._checksums[reader] = self._size, zlib.crc32(table)
        self._table_sizes[reader], self._data_sizes[reader] = len(table), len(data)
        self._size += len(table) + len(data)

    async def read(self, disk: Disk, reader: int) -> tuple[bytes, Extent] | None:
        """Read a reader's table and locate its bytes; None if not merged. Raises OSError."""
        offset, size = self._offsets[reader], self._table_sizes[reader]
        if offset < 0:
            return None
        table = await disk.read(self.path, offset, size) if size else b""
        if zlib.crc32(table) != self._checksums[reader]:
            raise OSError(f"{self.path} is damaged")
        return table, Extent(self.path, offset + size, self._data_sizes[reader])


@dataclass(frozen=True, slots=True)
class Indexed:
    """A task whose outputs are merged, with its index."""

    member: Member
    index: bytes


class Merge:
    """The merge of some tasks' outputs, for readers whose labels begin at `starts`."""

    def __init__(self, disk: Disk, tasks: Sequence[Indexed], starts: Sequence[int]) -> None:
        self._disk = disk
        self._tasks = tasks
        self._keys = list(map(key_of, starts))
        self._blocks = [array("I") for _ in starts]
        """For each reader, triples of a task's number and the start and stop of its entries."""
        self._sizes = [0] * len(starts)

    async def write(self, path: str) -> MergedFile | None:
        """Write the merged file; None if it is of no use or would fill the disk. Raises OSError."""
        for number, task in enumerate(self._tasks):
            self._cut(number, task.index)
            await asyncio.sleep(0)
        size, blocks = sum(self._sizes), sum(map(len, self._blocks)) // 3
        if len(self._tasks) < MERGED_MIN or size >= TINY_BYTES * blocks:
            return None
        space = await self._disk.space()
        if space.free_bytes - size < space.total_bytes // 10:
            return None
        merged, file = MergedFile(path, len(self._keys)), await self._disk.create(path)
        try:
            for readers in self._passes():
                await self._copy(readers, merged, file)
        finally:
            await file.close()
        return merged

    def _cut(self, number: int, index: bytes) -> None:
        """Note which entries of a task's index each reader gets."""
        last = -1
        for position, (key, _, size, _, _, _) in enumerate(ENTRY.iter_unpack(index)):
            reader = bisect_right(self._keys, key) - 1
            assert reader >= 0, "every label has a reader"
            if reader == last:
                self._blocks[reader][-1] += 1
            else:
                self._blocks[reader].extend((number, position, position + 1))
            self._sizes[reader] += size
            last = reader

    def _passes(self) -> Iterator[range]:
        """Yield ranges of adjacent readers whose bytes fit into memory together."""
        start = total = 0
        for reader, size in enumerate(self._sizes):
            if total + size > PASS_BYTES:
                yield range(start, reader)
                start, total = reader, 0
            if size > PASS_BYTES:
                start = reader + 1
            else:
                total += size
        yield range(start, len(self._sizes))

    async def _copy(self, readers: range, merged: MergedFile, file: FileWriter) -> None:
        read = await self._read(readers)
        attempts = [task.member.attempt.encode() for task in self._tasks]
        pieces: list[bytes] = []
        steps = 0
        for reader in readers:
            sections, outputs = [], []
            for number, start, stop in _triples(self._blocks[reader]):
                task, (base, data) = self._tasks[number], read[number]
                entries = task.index[start * ENTRY.size : stop * ENTRY.size]
                sections.append(section(task.member.place, attempts[number], start, entries))
                begin, end = span_of(task.index, start, stop)
                outputs.append(data[begin - base : end - base])
            pieces += b"".join(sections), b"".join(outputs)
            merged.add(reader, *pieces[-2:])
            steps += len(sections) + 1
            if steps >= STEP_BLOCKS:
                await file.write(pieces)
                pieces, steps = [], 0
        await file.write(pieces)

    async def _read(self, readers: range) -> dict[int, tuple[int, bytes]]:
        """Read the bytes that these readers get of each task; return them with their offsets."""
        starts: dict[int, int] = {}
        stops: dict[int, int] = {}
        for reader in readers:
            blocks = self._blocks[reader]
            stops.update(zip(blocks[::3], blocks[2::3], strict=True))
        for reader in reversed(readers):
            blocks = self._blocks[reader]
            starts.update(zip(blocks[::3], blocks[1::3], strict=True))
        read = {}
        for number, start in starts.items():
            task = self._tasks[number]
            begin, end = span_of(task.index, start, stops[number])
            path = f"{task.member.directory}/{DATA}"
            data = await self._disk.read(path, begin, end - begin)
            if len(data) < end - begin:
                raise OSError(f"{path} is too short")
            read[number] = begin, data
        return read


def _triples(numbers: Sequence[int]) -> Iterator[tuple[int, int, int]]:
    return zip(numbers[::3], numbers[1::3], numbers[2::3], strict=True)
