"""Estimates the decoded size of Parquet columns.

A footer reports only encoded sizes, and a dictionary stores a repeated string only once. Columns
that may hide long strings in this way are sampled. Other columns cost no read.
"""

from collections.abc import Collection, Iterable
from contextlib import suppress
from itertools import accumulate
from typing import Any, BinaryIO

import numpy as np
import pyarrow as pa
from pyarrow import parquet

from peerdisco.dataflow.columns.footers import parse_dictionary_header
from peerdisco.dataflow.columns.nesting import inner_arrays

SHORT_BYTES = 48
COMPRESSION_MAX = 4
"""Strings count as short if their bounds are, unless they compress by more than this factor."""
REPEATS_MIN = 2
"""A dictionary hides little unless each of its values occurs this often on average."""
CODE_BYTES_MAX = 3
"""Data pages with more bytes than this for each value contain the values themselves."""
SAMPLED_CODES = 1 << 20
SAMPLED_VALUES = 32
"""The size of a sample of dictionary codes, and of a sample of decoded values."""
HEADER_BYTES = 64
READ_BYTES = 1 << 20

_VALUE_BYTES = {"BOOLEAN": 1, "INT32": 4, "FLOAT": 4, "BYTE_ARRAY": 4}


def find_leaves(metadata: Any, names: Collection[str] | None) -> list[int]:
    """Return the indexes of the stored columns that belong to the named columns, or to all."""
    if names is None:
        return list(range(metadata.num_columns))
    wanted = set(names)
    return [
        index
        for index, column in enumerate(metadata.schema)
        if not wanted.isdisjoint(accumulate(column.path.split("."), "{}.{}".format))
    ]


def estimate_row_bytes(fd: BinaryIO, metadata: Any, group: int, leaves: Iterable[int]) -> float:
    """Return the mean decoded size of some columns in one row of a row group."""
    row_group = metadata.row_group(group)
    size = 0.0
    for leaf in leaves:
        chunk = row_group.column(leaf)
        kind = chunk.physical_type
        width = _VALUE_BYTES.get(kind, 8)
        if kind == "FIXED_LEN_BYTE_ARRAY":
            width = metadata.schema.column(leaf).length
        elif kind == "BYTE_ARRAY" and _may_hide_strings(chunk):
            width += _sample_width(fd, metadata, group, leaf)
        size += max(chunk.total_uncompressed_size, width * chunk.num_values)
    return size / max(1, int(row_group.num_rows))


def measure_row_bytes(batch: pa.RecordBatch) -> float:
    """Return the mean size of a row in memory, once its dictionaries of strings are decoded."""
    strings = (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())
    coded = (column for column in batch.columns if pa.types.is_dictionary(column.type))
    decoded = sum(_measure_strings(column) for column in coded if column.type.value_type in strings)
    return decoded + int(batch.get_total_buffer_size()) / max(1, len(batch))


def _may_hide_strings(chunk: Any) -> bool:
    if not any("DICTIONARY" in name or name == "DELTA_BYTE_ARRAY" for name in chunk.encodings):
        return False
    bounds = chunk.statistics
    if bounds is None or not bounds.has_min_max:  # Writers omit long bounds.
        return bounds is None or bool(bounds.num_values)
    is_compressed = chunk.total_uncompressed_size > COMPRESSION_MAX * chunk.total_compressed_size
    return is_compressed or max(len(bounds.min_raw), len(bounds.max_raw)) > SHORT_BYTES


def _sample_width(fd: BinaryIO, metadata: Any, group: int, leaf: int) -> int:
    """Return the mean length of a column's strings, or 0 if its encoded size is good enough."""
    row_group = metadata.row_group(group)
    chunk = row_group.column(leaf)
    is_coded = "DELTA_BYTE_ARRAY" not in chunk.encodings
    count = SAMPLED_CODES if is_coded else SAMPLED_VALUES
    rows = max(1, count * row_group.num_rows // max(count, chunk.num_values))
    with suppress(ValueError, IndexError, OSError, pa.ArrowException):  # The reader reports damage.
        if is_coded and not _has_many_repeats(fd, chunk):
            return 0
        file = parquet.ParquetFile(
            fd,
            metadata=metadata,
            read_dictionary=[leaf] if is_coded else None,
            buffer_size=READ_BYTES,
            pre_buffer=False,
        )
        for batch in file.reader.iter_batches(rows, [group], [leaf], use_threads=False):
            return _measure_strings(batch[0])
    return 0


def _has_many_repeats(fd: BinaryIO, chunk: Any) -> bool:
    fd.seek(chunk.dictionary_page_offset or chunk.data_page_offset)
    size, values = parse_dictionary_header(fd.read(HEADER_BYTES))
    # Page headers can repeat the bounds, which come from the dictionary.
    has_codes = chunk.total_uncompressed_size <= 4 * size + CODE_BYTES_MAX * chunk.num_values
    return bool(size > SHORT_BYTES and has_codes and REPEATS_MIN * values <= chunk.num_values)


def _measure_strings(array: Any) -> int:
    while pa.types.is_nested(array.type) or isinstance(array, pa.ExtensionArray):
        array = array.storage if isinstance(array, pa.ExtensionArray) else inner_arrays(array)[0]
    size = array.nbytes
    if pa.types.is_dictionary(array.type) and len(array.dictionary):
        strings = array.dictionary.cast(pa.large_binary())
        lengths = np.diff(np.frombuffer(strings.buffers()[1], np.int64, len(strings) + 1))
        size = lengths[array.indices.drop_null().to_numpy()].sum()
    return int(size) // max(1, len(array))
