"""Checksums hundreds of millions of rows with NumPy, without creating an object for each row."""

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pyarrow as pa
from pyarrow import parquet

BATCH_ROWS = 1 << 17
ODD = np.uint64(0x9E3779B97F4A7C15)


@dataclass(frozen=True)
class Digest:
    """A checksum of rows that ignores their order: their number, and the sum of their hashes."""

    rows: int = 0
    hashes: int = 0

    def __add__(self, other: Digest) -> Digest:
        return Digest(self.rows + other.rows, (self.hashes + other.hashes) % 2**64)


def digest(*columns: np.ndarray, times: np.ndarray | None = None) -> Digest:
    """Return the digest of the rows in columns of 8-byte values.

    `times` optionally gives the number of times that each row counts.
    """
    hashes = np.zeros(len(columns[0]), np.uint64)
    for column in columns:
        hashes += column.view(np.uint64)
        hashes *= ODD
        hashes ^= hashes >> np.uint64(32)
    if times is None:
        return Digest(len(hashes), int(hashes.sum()))
    return Digest(int(times.sum()), int((hashes * times.astype(np.uint64)).sum()))


def read_batches(folder: Path, *columns: str) -> Iterator[list[pa.Array]]:
    """Yield batches of columns from the Parquet files in a folder, in order of file name."""
    for path in sorted(folder.glob("[!._]*")):
        with parquet.ParquetFile(path) as file:
            for batch in file.iter_batches(BATCH_ROWS, columns=list(columns)):
                if batch.num_rows:
                    yield [batch[name] for name in columns]


def to_byte_matrix(texts: pa.Array, width: int) -> np.ndarray:
    """Convert strings of equal length to a byte matrix, with one row per string.

    Raises ValueError if any string is not `width` bytes long.
    """
    fixed = texts.cast(pa.binary(width))
    data = np.frombuffer(fixed.buffers()[1], np.uint8, len(fixed) * width, fixed.offset * width)
    return data.reshape(-1, width)
