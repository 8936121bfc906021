"""Cuts the partitions of a join's side into the pieces of `peerdisco/spec/shuffle/sides.py`."""

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.spec.shuffle.sides import PARTITION_LABELS, PIECES, Divisible, Side

PIECE_ROWS = 1 << 16
PIECE_BYTES = 2 << 20
"""The maximum size of a piece, except for the last possible piece."""
HEAVY_FACTOR = 1.5
HEAVY_ROWS_MIN = 64
"""Repeated keys are sought only where a partition exceeds the mean by this factor and margin."""


def spread_null_keys(labels: Any, table: pa.Table, keys: Sequence[str], partitions: int) -> None:
    """Change `labels`, so that the rows with a null key are dealt out to all partitions."""
    for column in (table[key] for key in keys if table[key].null_count):
        rows = np.flatnonzero(column.is_null().to_numpy())
        labels[rows] = np.arange(len(rows), dtype=np.uint32) % partitions


class PieceCutter:
    """Assigns labels to the rows that one task sends to the sides of joins."""

    def __init__(self) -> None:
        self._filled = Counter[int]()
        """The nominal bytes in the pieces after piece 0, by the label of piece 0."""

    def cut(
        self,
        side: Side,
        keys: Sequence[str],
        parts: Sequence[tuple[int, pa.Table]],
        mean_rows: float,
        row_bytes: int,
    ) -> Iterator[tuple[int, pa.Table]]:
        """Convert `(partition, rows)` pairs to `(label, rows)` pairs."""
        row_bytes = max(row_bytes, PIECE_BYTES // PIECE_ROWS)
        for partition, part in parts:
            label = side.label + partition * PARTITION_LABELS
            is_heavy = len(part) > HEAVY_FACTOR * mean_rows + HEAVY_ROWS_MIN
            if side.divisible is Divisible.ALL:
                yield from self._fill(label, part, row_bytes)
            elif side.divisible is Divisible.NONE or not is_heavy:
                yield label, part
            else:
                is_first = _mark_first_rows(part, keys)
                yield label, filter_rows(part, is_first)
                if side.divisible is Divisible.REPEATS:
                    yield from self._fill(label, filter_rows(part, ~is_first), row_bytes)

    def _fill(self, label: int, rows: pa.Table, row_bytes: int) -> Iterator[tuple[int, pa.Table]]:
        start = 0
        while start < len(rows):
            full, used = divmod(self._filled[label], PIECE_BYTES)
            count = min(len(rows) - start, (PIECE_BYTES - used - 1) // row_bytes + 1)
            piece = rows if count == len(rows) else rows.slice(start, count)
            yield label + min(1 + full, PIECES - 1), piece
            self._filled[label] += count * row_bytes
            start += count


def _mark_first_rows(table: pa.Table, keys: Sequence[str]) -> Any:
    """Return a mask that selects at least the first row of each key."""
    try:
        numbers = _number_values(table[keys[0]].combine_chunks())
        for key in keys[1:]:
            pairs = numbers * len(table) + _number_values(table[key].combine_chunks())
            numbers = _number_values(pa.array(pairs))
    except pa.ArrowNotImplementedError:
        return np.ones(len(table), bool)
    return np.diff(np.maximum.accumulate(numbers), prepend=-1) > 0


def _number_values(values: pa.Array) -> Any:
    """Number the distinct values of an array in the order of their first occurrence."""
    if pa.types.is_dictionary(values.type):
        values = values.dictionary_decode()
    if values.null_count == len(values):
        return np.zeros(len(values), np.int64)
    return values.dictionary_encode("encode").indices.to_numpy().astype(np.int64)
