"""The keys of a runtime join filter: an exact bitmap of dense integers, or else a Bloom filter.

Each task of a join's small side encodes its keys as one *piece*, which has one of two forms:

- 32-bit hashes. Release 0.11.0 knows only this form, and a resumed job may read its pieces.
- Distinct integers, as a header and the steps from each key to the next. The header's odd length
  tells the forms apart.

Tasks choose the form on their own, so integers can always be converted to their hashes.
"""

import struct
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataset.execution.keys import add_shuffle_keys, hash_keys
from peerdisco.dataset.plan.sql_steps import Keys

HASH_BYTES = 4
BLOOM_BITS_PER_KEY = 32
BLOOM_BITS_MIN = 1 << 16
BLOOM_BITS_MAX = 1 << 27
EXACT_BITS_PER_KEY = 256
EXACT_BITS_MAX = 1 << 30
"""Keys are dense if their range has at most this many values for each key, and in total."""
INTEGER_MAX = 1 << 53
"""Different integers of this magnitude can match, if type inference widens them to floats."""

_HEADER = struct.Struct("<qqx")
"""The least key and the greatest key."""


def extract_keys(table: pa.Table, names: Keys | None) -> Any:
    """Return a NumPy array of a small side's keys: int64 for one integer key, or else hashes."""
    table, keys = add_shuffle_keys(table, names)
    if not _is_one_integer(table, keys):
        return hash_keys(table, tuple(keys))
    return table[keys[0]].drop_null().to_numpy().astype(np.int64)


def as_hashes(keys: Any) -> Any:
    """Convert a result of `extract_keys` to hashes, unless it contains hashes already."""
    return keys if keys.dtype == np.uint32 else hash_keys(pa.table({"key": keys}), ("key",))


def encode_keys(parts: Sequence[Any]) -> bytes:
    """Encode results of `extract_keys` as one piece."""
    parts = list(filter(len, parts))
    if parts and all(part.dtype == np.int64 for part in parts):
        keys = np.concatenate(parts)
        least, most = int(keys.min()), int(keys.max())
        if most - least < EXACT_BITS_MAX and max(-least, most) < INTEGER_MAX:
            steps = np.diff(np.sort((keys - least).astype(np.uint32)))
            return _HEADER.pack(least, most) + bytes(steps[steps > 0])
    return b"".join(as_hashes(part).tobytes() for part in parts)


def _decode_keys(piece: bytes) -> Any:
    if len(piece) % HASH_BYTES == 0:
        return np.frombuffer(piece, np.uint32)
    steps = np.frombuffer(piece, np.uint32, offset=_HEADER.size)
    return np.concatenate([_HEADER.unpack_from(piece)[:1], steps], dtype=np.int64).cumsum()


class KeySet:
    """The union of the keys in some pieces. An exact bitmap takes at most `bytes_max` bytes."""

    def __init__(self, pieces: Iterable[bytes], bytes_max: int) -> None:
        self._pieces = list(filter(None, pieces))
        self._count = sum(map(len, self._pieces)) // HASH_BYTES
        self._pending = {
            number: _HEADER.unpack_from(piece)
            for number, piece in enumerate(self._pieces)
            if len(piece) % HASH_BYTES
        }
        """The bounds of the pieces of integers that are not in the exact bitmap yet."""
        self._least = min(map(min, self._pending.values()), default=0)
        self._span = max(map(max, self._pending.values()), default=0) - self._least + 1
        span_max = min(EXACT_BITS_PER_KEY * self._count, EXACT_BITS_MAX, 8 * bytes_max)
        is_exact = len(self._pending) == len(self._pieces) and self._span <= span_max
        self._exact = np.zeros(self._span // 8 + 1, np.uint8) if is_exact else None

    def find(self, table: pa.Table, names: Keys | None) -> pa.Array:
        """Return for each row whether its key may be in the set. A null key may be missed."""
        table, keys = add_shuffle_keys(table, names)
        if self._exact is not None and _is_one_integer(table, keys) and len(table):
            return self._find_integers(table[keys[0]].fill_null(0).to_numpy())
        return _test_bits(self._bloom, hash_keys(table, tuple(keys)) & (8 * len(self._bloom) - 1))

    def _find_integers(self, keys: Any) -> pa.Array:
        # If both sides are stored in the order of their keys, a worker needs only a few pieces.
        low, high = int(keys.min()), int(keys.max())
        for number, (least, most) in list(self._pending.items()):
            if least <= high and low <= most:
                _set_bits(self._exact, _decode_keys(self._pieces[number]) - self._least)
                del self._pending[number]
        # Smaller keys wrap around, so all keys outside the range get the spare bit at the end.
        places = np.subtract(keys, self._least, dtype=np.int64).view(np.uint64)
        return _test_bits(self._exact, np.minimum(places, self._span, out=places))

    @cached_property
    def _bloom(self) -> Any:
        """A Bloom filter with a single hash function, whose size is a power of two."""
        wanted = max(BLOOM_BITS_MIN, min(BLOOM_BITS_PER_KEY * self._count, BLOOM_BITS_MAX))
        bloom = np.zeros((1 << (wanted - 1).bit_length()) // 8, np.uint8)
        for piece in self._pieces:
            _set_bits(bloom, as_hashes(_decode_keys(piece)) & (8 * len(bloom) - 1))
        if self._exact is None:
            self._pieces.clear()
        return bloom


def _is_one_integer(table: pa.Table, keys: Sequence[str]) -> bool:
    """Return True for a single key whose values all fit into int64."""
    data_type = table[keys[0]].type if len(keys) == 1 else pa.null()
    return bool(pa.types.is_integer(data_type) and data_type != pa.uint64())


def _set_bits(bitmap: Any, places: Any) -> None:
    offsets, bits = places >> 3, np.uint8(1) << (places.astype(np.uint8) & 7)
    # Indexing is much faster than `at`, but sets only one bit in each byte.
    bitmap[offsets] |= bits
    missed = np.flatnonzero(bitmap[offsets] & bits == 0)
    np.bitwise_or.at(bitmap, offsets[missed], bits[missed])


def _test_bits(bitmap: Any, places: Any) -> pa.Array:
    bits = pa.Array.from_buffers(pa.bool_(), 8 * len(bitmap), [None, pa.py_buffer(bitmap)])
    return bits.take(places)
