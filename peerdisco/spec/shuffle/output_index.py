"""The data and index files that store the outputs of a task attempt.

`data` contains all outputs, concatenated in label order. `index` has a fixed-size entry for each
output, so a range of labels is a contiguous range of both files. The job's log stores only a digest
of the index. A node verifies the index against the digest, and a task verifies each output against
its entry. Nothing is synced, because outputs damaged by a power cut are recomputed.

A table tells a reading task which outputs follow one another in a stream. It has one section for
each producing task, which contains a part of that task's index.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from operator import itemgetter
from typing import NamedTuple

from blake3 import blake3

from peerdisco.spec.messages.task_messages import Output

DATA, INDEX = "data", "index"
CHECKSUM_BYTES = 8
"""Enough to detect accidental corruption; it is no protection against tampering."""

KEY_BYTES = 17
"""The size of a label encoded as bytes that sort like it; see `limits.LABEL_DIGITS_MAX`."""
_KEY_OF_0 = 1 << (8 * KEY_BYTES - 1)
ENTRY = struct.Struct(f">{KEY_BYTES}sQQQ{CHECKSUM_BYTES}s?")
"""The fields of an `IndexEntry`, with its label as a key."""
PAGE_BYTES = 256 * ENTRY.size
_SECTION = struct.Struct(">IIIB")


class IndexEntry(NamedTuple):
    """The index entry that locates one of a task's outputs in its data file.

    `Output` explains the field `by_url`.
    """

    label: int
    offset: int
    size: int
    records: int
    checksum: bytes
    by_url: bool = False


class Checksum:
    """Computes the checksum of bytes that come in pieces."""

    def __init__(self) -> None:
        self._hash = blake3()
        self.add: Callable[[bytes], object] = self._hash.update

    @property
    def value(self) -> bytes:
        return self._hash.digest(CHECKSUM_BYTES)

    def take(self) -> bytes:
        """Return the checksum and reset this object, which is cheaper than creating a new one."""
        value = self._hash.digest(CHECKSUM_BYTES)
        self._hash.reset()
        return value


def checksum_of(data: bytes) -> bytes:
    """Return the checksum of an output's bytes."""
    return blake3(data).digest(CHECKSUM_BYTES)


def key_of(label: int) -> bytes:
    """Encode a partition label as the key of an index entry."""
    return (label + _KEY_OF_0).to_bytes(KEY_BYTES, "big")


def label_of(key: bytes) -> int:
    """Decode the key of an index entry into its partition label."""
    return int.from_bytes(key, "big") - _KEY_OF_0


def encode_index(entries: Iterable[tuple[int, int, int, int, bytes, bool]]) -> bytes:
    """Encode entries as an output index.

    The entries must be sorted by partition label.
    """
    return b"".join(
        ENTRY.pack(key_of(label), offset, size, records, checksum, by_url)
        for label, offset, size, records, checksum, by_url in entries
    )


def digest_of(index: bytes) -> str:
    """Return the hash of an output index.

    Attempts with equal hashes have written the same bytes to the same partitions.
    """
    return blake3(index).hexdigest(CHECKSUM_BYTES)


NO_OUTPUTS = digest_of(b"")
"""The digest of a task that has written nothing."""


def count_of(index: bytes) -> int:
    """Return the number of entries in an encoded index."""
    return len(index) // ENTRY.size


def entry_at(index: bytes, position: int) -> IndexEntry:
    """Decode the entry at a position of an encoded index."""
    key, *rest = ENTRY.unpack_from(index, position * ENTRY.size)
    return IndexEntry(label_of(key), *rest)


def outputs_of(index: bytes, directory: str, listed_max: int = 0) -> tuple[Output, ...]:
    """List the outputs that an index describes.

    If there are more than `listed_max`, a single `Output` summarizes them all.
    """
    entries = list(ENTRY.iter_unpack(index))
    if 0 < listed_max < len(entries):
        size, records = (sum(map(itemgetter(field), entries)) for field in (2, 3))
        label = label_of(entries[0][0])
        return (Output(label, f"{directory}/0", size, records, count=len(entries)),)
    return tuple(
        Output(label_of(key), f"{directory}/{position}", size, records, by_url)
        for position, (key, _, size, records, _, by_url) in enumerate(entries)
    )


class IndexPart(NamedTuple):
    """A range of consecutive entries of an output index, starting at position `start`."""

    start: int
    entries: bytes

    @classmethod
    def of(cls, index: bytes, positions: range) -> IndexPart:
        return cls(
            positions.start, index[positions.start * ENTRY.size : positions.stop * ENTRY.size]
        )

    def between(self, first_label: int, last_label: int) -> IndexPart:
        """Return the entries for an inclusive range of partitions, using binary search."""

        def key(position: int) -> bytes:
            return self.entries[position * ENTRY.size : position * ENTRY.size + KEY_BYTES]

        positions = range(count_of(self.entries))
        start = bisect_left(positions, key_of(first_label), key=key)
        stop = bisect_right(positions, key_of(last_label), start, key=key)
        return IndexPart(self.start + start, self.entries[start * ENTRY.size : stop * ENTRY.size])


class Pages:
    """The first key and the checksum of each page of an index, for verified partial reads."""

    def __init__(self, index: bytes) -> None:
        starts = range(0, len(index), PAGE_BYTES)
        self._keys = [index[start : start + KEY_BYTES] for start in starts]
        self._checksums = b"".join(checksum_of(index[at : at + PAGE_BYTES]) for at in starts)

    def covering(self, first_label: int, last_label: int) -> range:
        """Return the numbers of the index pages that may cover a range of partitions."""
        start = max(0, bisect_left(self._keys, key_of(first_label)) - 1)
        return range(start, max(start, bisect_right(self._keys, key_of(last_label))))

    def checked(self, pages: range, data: bytes) -> IndexPart | None:
        """Verify some pages of an index against their checksums, and return their entries.

        Returns None if the pages are damaged.
        """
        starts = range(0, len(pages) * PAGE_BYTES, PAGE_BYTES)
        actual = b"".join(checksum_of(data[at : at + PAGE_BYTES]) for at in starts)
        expected = self._checksums[pages.start * CHECKSUM_BYTES : pages.stop * CHECKSUM_BYTES]
        return (
            IndexPart(pages.start * PAGE_BYTES // ENTRY.size, data) if actual == expected else None
        )


def span_of(index: bytes, start: int, stop: int) -> tuple[int, int]:
    """Return the start and end offsets in the data file of the outputs `start` to `stop - 1`."""
    _, offset, size, _, _, _ = ENTRY.unpack_from(index, start * ENTRY.size)
    if stop == start + 1:
        return offset, offset + size
    _, last, size, _, _, _ = ENTRY.unpack_from(index, (stop - 1) * ENTRY.size)
    return offset, last + size


def section(place: int, attempt: bytes, start: int, entries: bytes) -> bytes:
    """Encode some of a task's index entries as one section of a table of outputs.

    `place` is the task's position in the order in which outputs are read.
    """
    return _SECTION.pack(place, start, len(entries) // ENTRY.size, len(attempt)) + attempt + entries


def outputs_in(table: bytes) -> Iterator[tuple[int, str, int, int, int, int, bytes]]:
    """Decode an encoded table of shuffle outputs, and yield one tuple for each output.

    The tuple is (place, attempt, position, label, records, size, checksum).
    """
    offset = 0
    while offset < len(table):
        place, start, count, length = _SECTION.unpack_from(table, offset)
        offset += _SECTION.size + length
        attempt = table[offset - length : offset].decode()
        for position in range(start, start + count):
            key, _, size, records, checksum, _ = ENTRY.unpack_from(table, offset)
            offset += ENTRY.size
            yield place, attempt, position, label_of(key), records, size, checksum
