"""Summarizes a result that has too many rows to compare them one by one."""

from zlib import crc32

import pyarrow as pa


def summarize_integers(table: pa.Table) -> list[int]:
    """Return the number of rows, and a checksum of each column that depends on the row order."""
    return [len(table), *(crc32(column.cast("int64").to_numpy()) for column in table.columns)]
