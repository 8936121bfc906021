"""The index of an attempt's outputs, and its digest, which names that version of them.

The index is the file `index` beside the outputs, with a line for each:

    <file name> <label> <size> <checksum>

The worker writes it. The job's log holds only its digest, so its size does not depend on the number
of partitions. Readers check each output against the index, and the index against the digest
(`execution/segments.py`). Nothing is synced: what a power cut damages is recomputed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from blake3 import blake3

INDEX = "index"
CHECKSUM_BYTES = 8
"""Enough to detect accidental corruption; it is no protection against tampering."""


class Contents(NamedTuple):
    """What identifies the bytes of an output."""

    size: int
    checksum: bytes


class Checksum:
    """Computes the `Contents` of bytes that come in pieces."""

    def __init__(self, data: bytes = b"") -> None:
        self._hash = blake3(data)
        self._size = len(data)

    def add(self, piece: bytes) -> None:
        """Add the next piece."""
        self._hash.update(piece)
        self._size += len(piece)

    @property
    def contents(self) -> Contents:
        """The size and checksum of all pieces so far."""
        return Contents(self._size, self._hash.digest(CHECKSUM_BYTES))


def encode_index(outputs: Iterable[tuple[str, int, Contents]]) -> bytes:
    """The index of outputs, each given with the name of its file and its label."""
    lines = (f"{name} {label} {one.size} {one.checksum.hex()}\n" for name, label, one in outputs)
    return "".join(lines).encode()


def digest_of(index: bytes) -> str:
    """Attempts with the same digest have written the same bytes under the same labels."""
    return blake3(index).hexdigest(CHECKSUM_BYTES)


def find_in(index: bytes, name: str) -> Contents | None:
    """What an index says of a file. It is searched, not parsed: a reader wants one line of many."""
    key = f"{name} ".encode()
    start = 0 if index.startswith(key) else index.find(b"\n" + key) + 1
    if not index.startswith(key, start):
        return None
    _, _, size, checksum = index[start : index.index(b"\n", start)].split()
    return Contents(int(size), bytes.fromhex(checksum.decode()))


NO_OUTPUTS = digest_of(b"")
"""The digest of a task that has written nothing."""
