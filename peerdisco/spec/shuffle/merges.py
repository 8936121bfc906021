"""The layout of a file that merges many small task outputs for the shuffle.

Pure: it does no I/O and reads no clock.

For each reading task, the file contains a table of contents followed by the outputs' bytes, exactly
as they are sent. Either the daemon or a data transfer process writes the file. See
`peerdisco/node/runner/shuffle/merging.py`.
"""

import struct
import zlib
from array import array
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from itertools import batched

from peerdisco.spec.messages.bundle_messages import Member
from peerdisco.spec.shuffle.moves import FileRange
from peerdisco.spec.shuffle.output_index import DATA, ENTRY, key_of, section, span_of

TINY_BYTES = 64 << 10
"""Outputs are merged if a reader gets fewer bytes than this from each task, on average."""
PASS_BYTES = 16 << 20
"""The bytes in memory at a time during a merge. A larger reader reads the unmerged outputs."""
STEP_BLOCKS = 4096
"""How many pieces of outputs are merged before they are written."""

PLACE = struct.Struct(">qIII")
"""A reader's offset in the file or -1, the sizes of its table and data, and the table's CRC."""


class Merge:
    """Merges the outputs of several tasks into one file that is grouped by reading task.

    `starts` contains the first label of each reader. First call `cut` with each task's index. Then,
    for each result of `passes`, read the byte `ranges` and write the pieces that `steps` yields.

    Attributes:
        places: The `PLACE` of each reader.
    """

    def __init__(self, members: Sequence[Member], starts: Sequence[int]) -> None:
        self._members = members
        self._indexes: list[bytes] = []
        self._keys = list(map(key_of, starts))
        self._blocks = [array("I") for _ in starts]
        """For each reader, triples of a task's number and the start and stop of its entries."""
        self._sizes = [0] * len(starts)
        self._written = 0
        self.places = bytearray(PLACE.pack(-1, 0, 0, 0) * len(starts))

    def is_of_use(self) -> bool:
        return sum(self._sizes) < TINY_BYTES * (sum(map(len, self._blocks)) // 3)

    def cut(self, index: bytes) -> None:
        """Assign the outputs of the next writing task to the tasks that will read them.

        `index` is the writing task's output index.
        """
        number = len(self._indexes)
        last = -1
        self._indexes.append(index)
        for position, (key, _, size, _, _, _) in enumerate(ENTRY.iter_unpack(index)):
            reader = bisect_right(self._keys, key) - 1
            assert reader >= 0, "every label has a reader"
            if reader == last:
                self._blocks[reader][-1] += 1
            else:
                self._blocks[reader].extend((number, position, position + 1))
            self._sizes[reader] += size
            last = reader

    def passes(self) -> Iterator[range]:
        """Divide the reading tasks into consecutive ranges whose data fits in memory."""
        start = total = 0
        for reader, size in enumerate(self._sizes):
            if total + size > PASS_BYTES:
                yield range(start, reader)
                start = reader
                total = 0
            if size > PASS_BYTES:
                start = reader + 1
            else:
                total += size
        yield range(start, len(self._sizes))

    def ranges(self, readers: range) -> dict[int, FileRange]:
        """Return the byte range that `readers` need from each writing task's data file.

        The result is keyed by the number of the writing task.
        """
        starts: dict[int, int] = {}
        stops: dict[int, int] = {}
        for reader in readers:
            blocks = self._blocks[reader]
            stops.update(zip(blocks[::3], blocks[2::3], strict=True))
        for reader in reversed(readers):
            blocks = self._blocks[reader]
            starts.update(zip(blocks[::3], blocks[1::3], strict=True))
        ranges = {}
        for number, start in starts.items():
            begin, end = span_of(self._indexes[number], start, stops[number])
            ranges[number] = f"{self._members[number].directory}/{DATA}", begin, end - begin
        return ranges

    def steps(self, readers: range, read: Mapping[int, tuple[int, bytes]]) -> Iterator[list[bytes]]:
        """Yield the pieces of the merged file that belong to the tasks in `readers`.

        `read` maps each writing task to the offset and the bytes that were read from its data file.
        """
        attempts = [member.attempt.encode() for member in self._members]
        pieces: list[bytes] = []
        count = 0
        for reader in readers:
            sections = []
            outputs = []
            for number, start, stop in batched(self._blocks[reader], 3, strict=True):
                index, (base, data) = self._indexes[number], read[number]
                entries = index[start * ENTRY.size : stop * ENTRY.size]
                sections.append(
                    section(self._members[number].place, attempts[number], start, entries)
                )
                begin, end = span_of(index, start, stop)
                outputs.append(data[begin - base : end - base])
            table = b"".join(sections)
            data = b"".join(outputs)
            place = self._written, len(table), len(data), zlib.crc32(table)
            PLACE.pack_into(self.places, reader * PLACE.size, *place)
            self._written += len(table) + len(data)
            pieces += table, data
            count += len(sections) + 1
            if count >= STEP_BLOCKS:
                yield pieces
                pieces = []
                count = 0
        yield pieces
