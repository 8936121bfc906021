"""Compares hundreds of millions of rows without making an object of each."""

from __future__ import annotations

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
    """The number of rows and the sum of their hashes, which do not depend on their order."""

    rows: int = 0
    hashes: int = 0

    def __add__(self, other: Digest) -> Digest:
        return Digest(self.rows + other.rows, (self.hashes + other.hashes) % 2**64)


def digest(*columns: np.ndarray, times: np.ndarray | None = None) -> Digest:
    """Of columns with values of eight bytes; `times` says how often each row counts."""
    hashes = np.zeros(len(columns[0]), np.uint64)
    for column in columns:
        hashes += column.view(np.uint64)
        hashes *= ODD
        hashes ^= hashes >> np.uint64(32)
    if times is None:
        return Digest(len(hashes), int(hashes.sum()))
    return Digest(int(times.sum()), int((hashes * times.astype(np.uint64)).sum()))


def batches(folder: Path, *columns: str) -> Iterator[list[pa.Array]]:
    """Some columns of the Parquet files in a folder, in the order of the files' names."""
    for path in sorted(folder.glob("[!._]*")):
        with parquet.ParquetFile(path) as file:
            for batch in file.iter_batches(BATCH_ROWS, columns=list(columns)):
                if batch.num_rows:
                    yield [batch[name] for name in columns]


def matrix(texts: pa.Array, width: int) -> np.ndarray:
    """The bytes of each text as a row. Raises ValueError if one has another width."""
    fixed = texts.cast(pa.binary(width))
    data = np.frombuffer(fixed.buffers()[1], np.uint8, len(fixed) * width, fixed.offset * width)
    return data.reshape(-1, width)
