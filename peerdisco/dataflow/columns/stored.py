"""Encodes and decodes the tables in a record stream.

Each frame of the kind TABLE contains a separate Arrow stream.

So segments are joined by copying bytes, as those of pairs are, and a reader needs no other frame.
The names of the table and of its key columns are in the metadata of its schema.
"""

import json
from copy import copy
from functools import lru_cache

import pyarrow as pa
from pyarrow import ipc

from peerdisco.dataflow.columns.columns import Columns, uncopied
from peerdisco.dataflow.columns.frames import encode_stream
from peerdisco.dataflow.columns.sizes import decompressed_bytes
from peerdisco.dataflow.columns.tables import as_table
from peerdisco.dataflow.errors import BadRecord, CorruptRecords
from peerdisco.dataflow.record_stream import (
    BATCH_BYTES_MAX,
    TABLE,
    Frame,
    Framed,
    framed,
)

NAMES, JOIN = b"peerdisco", b"peerdisco.join"
EMPTY_TABLES_MAX, EMPTY_BYTES_MAX = 64, 1 << 16
"""How many tables without rows are remembered, of up to which stored size."""

_RATIO_MAX = 256
"""The highest compression ratio that LZ4 can reach."""
_WRITING = ipc.IpcWriteOptions(compression="lz4", use_threads=False)
_READING = ipc.IpcReadOptions(use_threads=False)


def encode_table(columns: Columns) -> Framed:
    """Encode a table as a frame of a record stream. Raises BadRecord if the table is too large."""
    names = json.dumps([columns.name, columns.keys])
    join = {JOIN: columns.join} if columns.join else {}
    table = columns.table.replace_schema_metadata({NAMES: names, **join})
    stored = encode_stream(table, _WRITING)
    is_large = len(stored) * _RATIO_MAX > BATCH_BYTES_MAX
    if is_large and (size := decompressed_bytes(stored)) > BATCH_BYTES_MAX:
        raise BadRecord(
            f"{table.num_rows} rows of a table take {size} bytes; the limit is {BATCH_BYTES_MAX}: "
            "yield smaller tables"
        )
    return framed(TABLE, stored, table.num_rows)


def decode_table(frame: Frame, *, trusted: bool) -> Columns:
    """Decode the table in a frame. If it is not trusted, its size and content are validated."""
    if frame.records or not trusted or len(frame.stored) > EMPTY_BYTES_MAX:
        return _decode_frame(frame, trusted=trusted)
    return copy(_decode_empty(bytes(frame.stored)))


@lru_cache(EMPTY_TABLES_MAX)
def _decode_empty(stored: bytes) -> Columns:
    """Decode an empty table, and cache the result.

    A reduce task may receive the same empty table from every map task.
    """
    return _decode_frame(Frame(TABLE, stored, 0), trusted=True)


def _decode_frame(frame: Frame, *, trusted: bool) -> Columns:
    try:
        if not trusted and decompressed_bytes(frame.stored) > BATCH_BYTES_MAX:
            raise CorruptRecords("the record stream is damaged: a table has an invalid size")
        table = ipc.open_stream(frame.stored, options=_READING).read_all()
        if not trusted:
            table.validate(full=True)
        notes = table.schema.metadata
        name, keys = json.loads(notes[NAMES])
        columns = uncopied(as_table(table), keys, name, notes.get(JOIN, b"").decode())
    except (pa.ArrowException, OSError, ValueError, TypeError, KeyError) as error:
        raise CorruptRecords(f"the record stream is damaged: {error}") from error
    if table.num_rows != frame.records:
        raise CorruptRecords("the record stream is damaged: a table has a wrong number of rows")
    return columns
