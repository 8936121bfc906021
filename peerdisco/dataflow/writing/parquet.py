"""`ParquetWriter`: records and tables as Parquet, a row group at a time. It needs pyarrow.

A file has one schema, but later rows may need a wider one: floats after integers, anything after
nulls. The writer then begins another file, and its caller rewrites the earlier ones.

A *shape* is a table without rows. Unlike a schema it has the categories of its columns.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, suppress
from importlib import import_module
from typing import Any, BinaryIO

from peerdisco.dataflow.columns.arrays import array_of
from peerdisco.dataflow.columns.categories import is_ordered
from peerdisco.dataflow.columns.folders import NOTE
from peerdisco.dataflow.columns.frames import NULLABLE, batches_of, with_pandas_metadata
from peerdisco.dataflow.columns.tables import as_table, for_parquet, pa
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.writing.cells import columns_of
from peerdisco.dataflow.writing.widening import widened

parquet: Any = import_module("pyarrow.parquet")

GROUP_BYTES = 32 << 20
"""Rows are buffered until they take this much memory, and then written as a row group."""
TABLE_BYTES = 1 << 12
"""The least memory that a buffered table counts as."""
SAMPLE_ROWS, DISTINCT_SHARE = 4096, 0.99
"""A column with a larger share of distinct values in a sample would overflow its dictionary."""


class ParquetWriter:
    """Writes one table. Its methods raise BadRecord.

    Args:
        next_file: Opens the next file, which the caller closes; the previous one is then complete.
        bytes_max: A file ends with the row group that reaches this size.
        shape: The narrowest shape that the files may have.

    Attributes:
        counts: The records in each file.
        shape: The shape of the last file, which is wide enough for all rows so far.
        narrow: The number of leading files that have a narrower shape.
        note: What the footers of further files say of their table.
    """

    def __init__(
        self, next_file: Callable[[], BinaryIO], bytes_max: float = math.inf, shape: Any = None
    ) -> None:
        self._next_file = next_file
        self._bytes_max = bytes_max
        self._file: Any = None
        self._writer: Any = None
        self._tables: list[Any] = []
        self.buffered_bytes = 0
        self.counts: list[int] = []
        self.shape = shape
        self.narrow = 0
        self.note = b""

    def add_records(self, records: Sequence[Any], columns: Sequence[str]) -> None:
        try:
            table = table_of(records, columns)
        except BadRecord as error:
            # Arrow may take these values among the others, such as a boolean after a float.
            if not isinstance(getattr(error.__cause__, "__cause__", None), pa.ArrowException):
                raise
            try:
                rows = zip(*columns_of(records, columns), strict=True)
                pieces = self._pieces(list(rows), columns)
                self._tables, table = [], self._joined([*self._tables, *pieces])
            except BadRecord:
                raise error from error.__cause__
            self.buffered_bytes = 0
        self.add_table(table)

    def _pieces(self, rows: Sequence[Any], columns: Sequence[str]) -> list[Any]:
        try:
            return [table_of(rows, columns)]
        except BadRecord:
            if not (half := len(rows) // 2):
                raise
        return self._pieces(rows[:half], columns) + self._pieces(rows[half:], columns)

    def _joined(self, tables: Sequence[Any]) -> Any:
        return widened(tables if self.shape is None else [self.shape, *tables])

    def add_table(self, table: Any) -> None:
        self._tables.append(table)
        self.buffered_bytes += max(TABLE_BYTES, table.get_total_buffer_size())
        if self.buffered_bytes >= GROUP_BYTES:
            self.flush()

    def flush(self) -> None:
        if not self._tables:
            return
        tables, self._tables, self.buffered_bytes = self._tables, [], 0
        has_order = any(is_ordered(field.type) for field in tables[0].schema)
        # Categories are compared with the shape's only in the form in which they are stored.
        table = self._joined([_storable(widened(tables) if has_order else self._joined(tables))])
        shape = shape_of(table)
        is_wider = self.shape is None or encoded(shape) != encoded(self.shape)
        if is_wider:
            self.shape, self.narrow = shape, len(self.counts)
        try:
            if is_wider or self._writer is None or self._file.tell() >= self._bytes_max:
                self._begin(table)
            self._writer.write_table(table)
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
            raise BadRecord(f"Parquet cannot hold these records: {error}") from error
        self.counts[-1] += table.num_rows

    def finish(self) -> None:
        self.flush()
        self._end()

    def abandon(self) -> None:
        """Close the writer after a failure, or Arrow would write when it is garbage-collected."""
        with suppress(Exception):
            self._end()

    def _begin(self, first: Any) -> None:
        self._end()
        self._file = self._next_file()
        schema = _stored_schema(self.shape, self.note)
        self._writer = parquet.ParquetWriter(self._file, schema, use_dictionary=_repeating(first))
        self.counts.append(0)

    def _end(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            try:
                writer.close()
            finally:
                writer.is_open = False


def table_of(records: Sequence[Any], columns: Sequence[str]) -> Any:
    """Records as a table with these columns. Raises BadRecord."""
    return pa.table(list(map(_array, columns, columns_of(records, columns))), names=list(columns))


def _array(column: str, values: Sequence[Any]) -> Any:
    try:
        return array_of(values)
    except ValueError as error:
        raise BadRecord(
            f"the column {column!r}, which begins with {values[0]!r:.100}, has no type in Arrow: "
            f"{error}. Yield values of one simple type; the parts of tuples get columns of their "
            "own if `columns` names them all"
        ) from error


def _repeating(table: Any) -> list[str] | bool:
    """Choose the columns to dictionary-encode; trying it on distinct values doubles the time."""
    if table.num_rows < SAMPLE_ROWS or any(field.type.num_fields for field in table.schema):
        return True
    sample, names = table.slice(0, SAMPLE_ROWS), []
    for name, column in zip(sample.column_names, sample.columns, strict=True):
        with suppress(pa.ArrowNotImplementedError):
            if not is_ordered(column.type) and len(column.unique()) > DISTINCT_SHARE * SAMPLE_ROWS:
                continue
        names.append(name)
    return names


def _storable(table: Any) -> Any:
    """Prepare a table for Parquet, and mark integer columns with missing values as nullable."""
    try:
        table = for_parquet(table).replace_schema_metadata()
    except ValueError as error:
        raise BadRecord(str(error)) from None
    for place, field in enumerate(table.schema):
        if pa.types.is_integer(field.type) and table[place].null_count:
            marked = field.with_metadata({**(field.metadata or {}), NULLABLE: b""})
            table = table.set_column(place, marked, table[place])
    return table


def rewrite(
    sources: Iterable[Callable[[], AbstractContextManager[Any]]],
    target: BinaryIO,
    shape: Any,
    note: bytes = b"",
) -> None:
    """Write the rows of Parquet files as one with a shape that holds them all. Raises BadRecord."""
    with parquet.ParquetWriter(target, _stored_schema(shape, note)) as writer:
        for opened in sources:
            with opened() as file:
                source = parquet.ParquetFile(file)
                for group in range(source.num_row_groups):
                    table = as_table(source.read_row_group(group, use_threads=False))
                    writer.write_table(_conformed(table, shape))


def _stored_schema(shape: Any, note: bytes) -> Any:
    schema = with_pandas_metadata(shape).schema
    return schema.with_metadata({**(schema.metadata or {}), NOTE: note}) if note else schema


def _conformed(table: Any, shape: Any) -> Any:
    table = widened([shape, table])
    # Parquet has no seconds, for example, so what is read back may have another type.
    return table if table.schema == shape.schema else table.cast(shape.schema)


def shape_of(table: Any) -> Any:
    """Return the shape of a table whose chunks have the same categories, holding no row buffers."""
    arrays = [
        pa.DictionaryArray.from_arrays(
            pa.nulls(0, one.type.index_type), one.chunk(0).dictionary, ordered=True
        )
        if is_ordered(one.type) and one.num_chunks
        else pa.nulls(0, one.type)
        for one in table.columns
    ]
    return pa.Table.from_arrays(arrays, schema=table.schema)


def common_shape(tables: Iterable[Any]) -> Any:
    """Return the narrowest shape that fits all tables; there must be one. Raises BadRecord."""
    shapes: list[Any] = []
    for table in tables:
        shapes = [shape_of(widened([*shapes, table]))]
    return shapes[0]


def encoded(shape: Any) -> bytes:
    """A shape as bytes, which are equal for equal shapes."""
    written = pa.BufferOutputStream()
    with pa.ipc.new_stream(written, shape.schema) as stream:
        stream.write_batch(batches_of(shape)[0])
    return bytes(written.getvalue())


def decoded(data: bytes) -> Any:
    """Decode a shape that `encoded` has written."""
    return shape_of(as_table(pa.ipc.open_stream(data).read_all()))
