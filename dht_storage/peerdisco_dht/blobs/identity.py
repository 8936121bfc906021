"""The name of a blob, and the chunk list with which each chunk is verified separately. Pure.

A blob is cut into chunks of 1 MiB. Its id is `b3-` and the BLAKE3 of its chunk hashes in order,
followed by its size in 8 bytes. The chunk list can be verified against the id, and then each chunk
against the list, in any order and from any source.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from blake3 import blake3

from peerdisco_dht.errors import BadName
from peerdisco_dht.keys import KEY_BYTES, partition_of_key

CHUNK_BYTES = 1 << 20
HASH_BYTES = 32
BLOB_BYTES_MAX = 1 << 40

_ID = re.compile(r"b3-[0-9a-f]{64}")


def check_id(blob: str) -> str:
    """Return the id if it is valid; raises BadName."""
    if not _ID.fullmatch(blob):
        raise BadName(f"invalid blob id: {blob!r:.80}")
    return blob


def is_id(blob: str) -> bool:
    """Whether this is a blob id."""
    return _ID.fullmatch(blob) is not None


def digest_of(blob: str) -> bytes:
    """The 32 bytes of an id."""
    return bytes.fromhex(blob[3:])


def key_of_blob(blob: str) -> bytes:
    """The 160-bit key of a blob: the first bits of its hash."""
    return bytes.fromhex(blob[3 : 3 + 2 * KEY_BYTES])


def partition_of_blob(blob: str) -> int:
    """The partition of a blob."""
    return partition_of_key(key_of_blob(blob))


@dataclass(frozen=True, slots=True)
class ChunkList:
    """The size of a blob and the hashes of its chunks, one after the other."""

    size: int
    hashes: bytes

    @property
    def count(self) -> int:
        return len(self.hashes) // HASH_BYTES

    @property
    def id(self) -> str:
        return "b3-" + blake3(self.hashes + self.size.to_bytes(8, "big")).hexdigest()

    def matches(self, blob: str) -> bool:
        """Whether this is the chunk list of that blob."""
        chunks = -(-self.size // CHUNK_BYTES)
        return len(self.hashes) == chunks * HASH_BYTES and self.id == blob

    def verifies(self, index: int, chunk: bytes) -> bool:
        """Whether these are the bytes of a chunk."""
        return blake3(chunk).digest() == self.hash_of(index)

    def hash_of(self, index: int) -> bytes:
        return self.hashes[index * HASH_BYTES : (index + 1) * HASH_BYTES]


class Chunker:
    """Cuts a stream of pieces into chunks, hashing them. Holds less than two chunks.

    A chunk is returned as the pieces in which it arrived, and only those that cross its border are
    copied: joining them would cost more than hashing them.
    """

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._missing = CHUNK_BYTES
        self._hash = blake3()
        self._hashes: list[bytes] = []
        self.size = 0

    def push(self, piece: bytes) -> Iterator[list[bytes]]:
        """Add a piece of data, and yield each chunk that is now full, as a list of its parts."""
        self.size += len(piece)
        start = 0
        while len(piece) - start >= self._missing:
            end = start + self._missing
            self._add(piece[start:end])
            start = end
            yield self._take()
        if start < len(piece):
            self._add(piece[start:])

    def skip(self, size: int, hashes: bytes) -> None:
        """Add chunks that were hashed elsewhere."""
        assert not self.size % CHUNK_BYTES, "they begin at a border"
        assert len(hashes) == -(-size // CHUNK_BYTES) * HASH_BYTES
        self.size += size
        self._hashes.append(hashes)

    def finish(self) -> list[bytes]:
        """Return the parts of the last, shorter chunk; none if the data ended with a full chunk."""
        return self._take() if self._parts else []

    def chunk_list(self) -> ChunkList:
        return ChunkList(self.size, b"".join(self._hashes))

    def _add(self, part: bytes) -> None:
        self._parts.append(part)
        self._missing -= len(part)
        self._hash.update(part)

    def _take(self) -> list[bytes]:
        parts, self._parts, self._missing = self._parts, [], CHUNK_BYTES
        self._hashes.append(self._hash.digest())
        self._hash = blake3()
        return parts


def chunk_list_of(data: bytes) -> ChunkList:
    """Hash bytes in memory into their chunk list."""
    starts = range(0, len(data), CHUNK_BYTES)
    hashes = [blake3(data[start : start + CHUNK_BYTES]).digest() for start in starts]
    return ChunkList(len(data), b"".join(hashes))
