"""Pure functions that compute a blob's ID, and verify its chunks.

A blob is split into chunks of 1 MiB. Its ID is `b3-` followed by the BLAKE3 hash of the chunks'
hashes and the blob's size as 8 bytes. A reader verifies the list of chunk hashes against the ID,
and can then verify each chunk on its own, in any order and from any source.
"""

import re
from collections.abc import Iterator

import msgspec
from blake3 import blake3

from peerdisco_dht.errors import BadName
from peerdisco_dht.keys import KEY_BYTES, partition_of_key

CHUNK_BYTES = 1 << 20
HASH_BYTES = 32
BLOB_BYTES_MAX = 1 << 40

_ID = re.compile(r"b3-[0-9a-f]{64}")


def check_id(blob: str) -> str:
    """Return `blob` if it is a well-formed blob ID, and raise BadName otherwise."""
    if not _ID.fullmatch(blob):
        raise BadName(f"invalid blob id: {blob!r:.80}")
    return blob


def is_id(blob: str) -> bool:
    """Return True if `blob` is a well-formed blob ID."""
    return _ID.fullmatch(blob) is not None


def digest_of(blob: str) -> bytes:
    """Decode the hexadecimal part of a blob ID into its 32-byte hash."""
    return bytes.fromhex(blob[3:])


def key_of_blob(blob: str) -> bytes:
    """Return a blob's position in the key space, which is the first 160 bits of its hash."""
    return bytes.fromhex(blob[3 : 3 + 2 * KEY_BYTES])


def partition_of_blob(blob: str) -> int:
    """Return the number of the partition that stores the blob with this ID."""
    return partition_of_key(key_of_blob(blob))


class ChunkList(msgspec.Struct, frozen=True):
    """A blob's size and the concatenated hashes of its 1 MiB chunks, which determine its ID."""

    size: int
    hashes: bytes

    @property
    def count(self) -> int:
        return len(self.hashes) // HASH_BYTES

    @property
    def id(self) -> str:
        return "b3-" + blake3(self.hashes + self.size.to_bytes(8, "big")).hexdigest()

    def matches(self, blob: str) -> bool:
        """Return True if this size and these chunk hashes belong to the blob with the ID `blob`."""
        chunks = -(-self.size // CHUNK_BYTES)
        return len(self.hashes) == chunks * HASH_BYTES and self.id == blob

    def verifies(self, index: int, chunk: bytes) -> bool:
        """Return True if `chunk` has the hash that is expected of chunk number `index`."""
        return blake3(chunk).digest() == self.hash_of(index)

    def hash_of(self, index: int) -> bytes:
        return self.hashes[index * HASH_BYTES : (index + 1) * HASH_BYTES]


class Chunker:
    """Splits a stream of bytes into 1 MiB chunks and hashes them.

    At most two chunks are buffered. Each chunk is returned as a list of byte strings, because
    joining them would take longer than hashing them.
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
            yield self._finish_chunk()
        if start < len(piece):
            self._add(piece[start:])

    def skip(self, size: int, hashes: bytes) -> None:
        """Append the `hashes` that another process has computed for the next `size` bytes."""
        assert not self.size % CHUNK_BYTES, "they begin at a border"
        assert len(hashes) == -(-size // CHUNK_BYTES) * HASH_BYTES
        self.size += size
        self._hashes.append(hashes)

    def finish(self) -> list[bytes]:
        """End the stream, and return the pieces of the final partial chunk, if there is one."""
        return self._finish_chunk() if self._parts else []

    def chunk_list(self) -> ChunkList:
        return ChunkList(self.size, b"".join(self._hashes))

    def _add(self, part: bytes) -> None:
        self._parts.append(part)
        self._missing -= len(part)
        self._hash.update(part)

    def _finish_chunk(self) -> list[bytes]:
        parts = self._parts
        self._parts = []
        self._missing = CHUNK_BYTES
        self._hashes.append(self._hash.digest())
        self._hash = blake3()
        return parts


def chunk_list_of(data: bytes) -> ChunkList:
    """Split `data` into chunks, and return their hashes and the total size."""
    starts = range(0, len(data), CHUNK_BYTES)
    hashes = [blake3(data[start : start + CHUNK_BYTES]).digest() for start in starts]
    return ChunkList(len(data), b"".join(hashes))
