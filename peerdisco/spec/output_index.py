"""The two files of an attempt's kept outputs, and the digest that names that version of them.

`data` has all outputs one after the other, in label order. `index` has an entry of fixed size for
each, so the outputs of a range of labels are one range of both files. The job's log holds only the
index's digest. A node checks the index against the digest, and a task each output against its
entry. Nothing is synced: what a power cut damages is recomputed.

A *table* tells a task which outputs follow one another in a stream: it has a *section* for each
task that made some, with a part of its index.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from operator import itemgetter
from typing import NamedTuple

from blake3 import blake3

from peerdisco.messages import Output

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
    """One output in the data file; for `by_url` see `Output`."""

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
        """Return the value and start anew, which is cheaper than a new object."""
        value = self._hash.digest(CHECKSUM_BYTES)
        self._hash.reset()
        return value


def checksum_of(data: bytes) -> bytes:
    """The checksum of an output."""
    return blake3(data).digest(CHECKSUM_BYTES)


def key_of(label: int) -> bytes:
    """Encode a label as the key of an index entry."""
    return (label + _KEY_OF_0).to_bytes(KEY_BYTES, "big")


def label_of(key: bytes) -> int:
    """The inverse of `key_of`."""
    return int.from_bytes(key, "big") - _KEY_OF_0


def encode_index(entries: Iterable[tuple[int, int, int, int, bytes, bool]]) -> bytes:
    """Encode entries, which must be in label order, as an index."""
    return b"".join(
        ENTRY.pack(key_of(label), offset, size, records, checksum, by_url)
        for label, offset, size, records, checksum, by_url in entries
    )


def digest_of(index: bytes) -> str:
    """Hash an index. Attempts with equal digests wrote the same bytes under the same labels."""
    return blake3(index).hexdigest(CHECKSUM_BYTES)


NO_OUTPUTS = digest_of(b"")
"""The digest of a task that has written nothing."""


def count_of(index: bytes) -> int:
    """The number of entries in an index."""
    return len(index) // ENTRY.size


def entry_at(index: bytes, position: int) -> IndexEntry:
    """The entry at a position of an index."""
    key, *rest = ENTRY.unpack_from(index, position * ENTRY.size)
    return IndexEntry(label_of(key), *rest)


def outputs_of(index: bytes, directory: str, listed_max: int = 0) -> tuple[Output, ...]:
    """List the outputs of an index; more than `listed_max` are summarised as one."""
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
    """Adjacent entries of an index, and the position of the first."""

    start: int
    entries: bytes

    @classmethod
    def of(cls, index: bytes, positions: range) -> IndexPart:
        return cls(
            positions.start, index[positions.start * ENTRY.size : positions.stop * ENTRY.size]
        )

    def between(self, first_label: int, last_label: int) -> IndexPart:
        """The entries of a range of labels, found by a search that does not parse the others."""

        def key(position: int) -> bytes:
            return self.entries[position * ENTRY.size : position * ENTRY.size + KEY_BYTES]

        every = range(count_of(self.entries))
        start = bisect_left(every, key_of(first_label), key=key)
        stop = bisect_right(every, key_of(last_label), start, key=key)
        return IndexPart(self.start + start, self.entries[start * ENTRY.size : stop * ENTRY.size])


class Pages:
    """The first keys and checksums of an index's pages, to read and check only some of them."""

    def __init__(self, index: bytes) -> None:
        starts = range(0, len(index), PAGE_BYTES)
        self._keys = [index[start : start + KEY_BYTES] for start in starts]
        self._checksums = b"".join(checksum_of(index[at : at + PAGE_BYTES]) for at in starts)

    def covering(self, first_label: int, last_label: int) -> range:
        """The pages that may have entries of a range of labels."""
        start = max(0, bisect_left(self._keys, key_of(first_label)) - 1)
        return range(start, max(start, bisect_right(self._keys, key_of(last_label))))

    def checked(self, pages: range, data: bytes) -> IndexPart | None:
        """Check the data of some pages, and return their entries; None if they are damaged."""
        starts = range(0, len(pages) * PAGE_BYTES, PAGE_BYTES)
        found = b"".join(checksum_of(data[at : at + PAGE_BYTES]) for at in starts)
        known = self._checksums[pages.start * CHECKSUM_BYTES : pages.stop * CHECKSUM_BYTES]
        return IndexPart(pages.start * PAGE_BYTES // ENTRY.size, data) if found == known else None


def span_of(index: bytes, start: int, stop: int) -> tuple[int, int]:
    """The range of the data file that has the outputs at the positions `start` to `stop - 1`."""
    _, offset, size, _, _, _ = ENTRY.unpack_from(index, start * ENTRY.size)
    if stop == start + 1:
        return offset, offset + size
    _, last, size, _, _, _ = ENTRY.unpack_from(index, (stop - 1) * ENTRY.size)
    return offset, last + size


def section(place: int, attempt: bytes, start: int, entries: bytes) -> bytes:
    """Encode a part of an index as a section of a table; `place` orders the tasks."""
    return _SECTION.pack(place, start, len(entries) // ENTRY.size, len(attempt)) + attempt + entries


def outputs_in(table: bytes) -> Iterator[tuple[int, str, int, int, int, int, bytes]]:
    """Place, attempt, position, label, records, size and checksum of each output of a table."""
    at = 0
    while at < len(table):
        place, start, count, length = _SECTION.unpack_from(table, at)
        at += _SECTION.size + length
        attempt = table[at - length : at].decode()
        for position in range(start, start + count):
            key, _, size, records, checksum, _ = ENTRY.unpack_from(table, at)
            at += ENTRY.size
            yield place, attempt, position, label_of(key), records, size, checksum
