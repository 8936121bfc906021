"""Assigns table rows to partitions with a hash that is stable across nodes and library versions.

Each key column gives a row a word of 64 bits. Equal values have equal words whatever their types:

| values                             | word                                                       |
|------------------------------------|------------------------------------------------------------|
| numbers, booleans, decimals        | the bits of the nearest float64, with 0.0 for -0.0         |
| dates, times, moments, durations   | the same of their microseconds, rounded down (UTC, 1970)   |
| text (UTF-8), bytes                | their length, then `step(word ^ next)` for each eight      |
|                                    | bytes, the last padded with zeros, little-endian           |
| categories, periods, intervals     | that of their value, their number, their left end          |
| null, nan                          | `MISSING`                                                  |

From 0, or another salt, a row's hash becomes `mix(hash ^ word)` with each column. `mix` is the
finalizer of MurmurHash3, and `step` the first of its two rounds. The partition is
`(hash >> 32) * partitions >> 32`.
"""

from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco import native
from peerdisco.dataflow.errors import BadRecord

MISSING = 0x7FF8_0000_0000_0000
FACTORS = (0xFF51_AFD7_ED55_8CCD, 0xC4CE_B9FE_1A85_EC53)
SHIFT = 33

_WORD = 8
_MASKS = np.array([(1 << 8 * count) - 1 for count in range(_WORD + 1)], np.uint64)
"""Mask n keeps the first n bytes of a word."""


ROWS = 1 << 14
"""The number of rows that are hashed at a time, so that their words fit into the CPU's cache."""


def partitions_of(table: pa.Table, keys: Sequence[str], partitions: int, salt: int = 0) -> Any:
    """Return a NumPy array with each row's partition.

    Raises BadRecord if a key cannot be hashed.
    """
    labels = np.empty(table.num_rows, np.uint32)
    for start in range(0, table.num_rows, ROWS):
        hashes = _hashes(table.slice(start, ROWS), keys, salt)
        hashes >>= np.uint64(32)
        hashes *= np.uint64(partitions)
        hashes >>= np.uint64(32)
        labels[start : start + ROWS] = hashes
    return labels


def group_rows(labels: Any, count: int) -> tuple[Any, list[int]]:
    """Group row numbers by partition label.

    Returns the row numbers sorted by label, and the position in that order at which each label's
    rows end.
    """
    if native.loops is None:
        short = labels.astype(np.min_scalar_type(count - 1))  # numpy sorts these by radix
        ends = np.cumsum(np.bincount(labels, minlength=count))
        return np.argsort(short, kind="stable"), ends.tolist()
    order = np.empty(len(labels), np.uint32)
    ends = np.empty(count, np.uint32)
    native.loops.group_rows(order, ends, np.ascontiguousarray(labels, np.uint32))
    return order, ends.tolist()


def _hashes(table: pa.Table, keys: Sequence[str], salt: int) -> Any:
    hashes = np.full(table.num_rows, salt, np.uint64)
    for key in keys:
        column = table[key].chunk(0) if table[key].num_chunks == 1 else table[key].combine_chunks()
        try:
            _mix(hashes, _words(column))
        except (pa.ArrowNotImplementedError, pa.ArrowInvalid) as error:
            raise BadRecord(
                f"rows cannot be grouped by the column {key!r} of type {column.type}: use columns "
                "of numbers, text, bytes or times"
            ) from error
    return hashes


def _mix(hashes: Any, words: Any) -> None:
    if native.loops is not None:
        native.loops.mix_words(hashes, words)
        return
    hashes ^= words
    for factor in FACTORS:
        _step(hashes, factor)
    hashes ^= hashes >> np.uint64(SHIFT)


def _step(words: Any, factor: int = FACTORS[0]) -> None:
    """Mix the bits of each word, in place."""
    words ^= words >> np.uint64(SHIFT)
    words *= np.uint64(factor)


def _words(column: Any) -> Any:
    kind = column.type
    if pa.types.is_dictionary(kind):
        return _words(column.dictionary_decode())
    if getattr(kind, "extension_name", "") == "pandas.interval":
        return _words(column.storage.flatten()[0])
    if isinstance(column, pa.ExtensionArray):
        return _words(column.storage)
    if pa.types.is_null(kind):
        return np.full(len(column), MISSING, np.uint64)
    if pa.types.is_decimal(kind):
        return _number_words(column.cast(pa.string()))  # a direct cast to float rounds by the scale
    if pa.types.is_temporal(kind):
        return _number_words(_microseconds(column))
    if pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_boolean(kind):
        return _number_words(column)
    return _byte_words(column.cast(pa.large_binary()))


def _number_words(column: Any) -> Any:
    if pa.types.is_integer(column.type) and not column.null_count:
        return column.to_numpy().astype(np.float64).view(np.uint64)
    numbers = column.cast(pa.float64(), safe=False).fill_null(np.nan).to_numpy() + 0.0
    words = numbers.view(np.uint64)
    words[numbers != numbers] = MISSING  # there are many kinds of nan
    return words


def _microseconds(column: Any) -> Any:
    kind = column.type
    if pa.types.is_time(kind):
        target = pa.time64("us")
    elif pa.types.is_duration(kind):
        target = pa.duration("us")
    else:
        target = pa.timestamp("us", getattr(kind, "tz", None))
    return column.cast(target, safe=False).cast(pa.int64())


def _byte_words(column: Any) -> Any:
    if not len(column):
        return np.empty(0, np.uint64)
    _, offsets, data = column.buffers()
    places = np.frombuffer(offsets, np.int64)[column.offset :][: len(column) + 1]
    if native.loops is None:
        words = _words_between(places, data)
    else:
        words = np.empty(len(column), np.uint64)
        native.loops.byte_words(words, places, data or b"")
    if column.null_count:
        words[column.is_null().to_numpy(zero_copy_only=False)] = MISSING
    return words


def _words_between(places: Any, data: Any) -> Any:
    first = int(places[0])
    last = int(places[-1])
    padded = np.zeros(last - first + _WORD, np.uint8)
    if last > first:
        padded[:-_WORD] = np.frombuffer(data, np.uint8)[first:last]
    # An overlapping view, in which a word begins at every byte.
    words_at = np.ndarray(len(padded) - _WORD + 1, "<u8", padded, strides=(1,))
    left = np.diff(places)
    words = left.astype(np.uint64)
    rows = np.flatnonzero(left)
    at = places[rows] - first
    left = left[rows]
    while len(rows):
        mixed = words[rows] ^ (words_at[at] & _MASKS[np.minimum(left, _WORD)])
        _step(mixed)
        words[rows] = mixed
        more = left > _WORD
        rows = rows[more]
        at = at[more] + _WORD
        left = left[more] - _WORD
    return words
