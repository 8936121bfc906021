"""`ParquetWriter`: records and tables as Parquet, a row group at a time. It needs pyarrow.

A file has one schema, but later rows may need a wider one: floats after integers, anything after
nulls. The writer then begins another file, and its caller rewrites the earlier ones.

A *shape* is a table without rows. Unlike a schema it has the categories of its columns.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, suppress
from typing import Any, BinaryIO

import pyarrow as pa
from pyarrow import parquet

from peerdisco.dataflow.columns.arrays import array_of
from peerdisco.dataflow.columns.categories import is_ordered
from peerdisco.dataflow.columns.folders import NOTE
from peerdisco.dataflow.columns.frames import NULLABLE, encode_stream, with_pandas_metadata
from peerdisco.dataflow.columns.tables import as_table, for_parquet
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.writing.cells import columns_of
from peerdisco.dataflow.writing.widening import concatenate_and_widen

GROUP_BYTES = 32 << 20
"""Rows are buffered until they take this much memory, and then written as a row group."""
GROUPS_MAX = 10_000
"""A file with a limit on its row groups' rows ends at this many groups, to bound its footer."""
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
        group_rows: The maximum number of rows in a row group, if it should be lower than usual.

    Attributes:
        counts: The records in each file.
        shape: The shape of the last file, which is wide enough for all rows so far.
        narrow: The number of leading files that have a narrower shape.
        note: The table's encoded schema, to be stored in the footers of subsequent files.
    """

    def __init__(
        self,
        next_file: Callable[[], BinaryIO],
        bytes_max: float = math.inf,
        shape: pa.Table = None,
        group_rows: int | None = None,
    ) -> None:
        self._group_rows = group_rows
        self._groups = 0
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
        return concatenate_and_widen(tables if self.shape is None else [self.shape, *tables])

    def add_table(self, table: pa.Table) -> None:
        self._tables.append(table)
        self.buffered_bytes += max(TABLE_BYTES, table.get_total_buffer_size())
        if self.buffered_bytes >= GROUP_BYTES:
            self.flush()

    def flush(self) -> None:
        if not self._tables:
            return
        tables = self._tables
        self._tables = []
        self.buffered_bytes = 0
        has_order = any(is_ordered(field.type) for field in tables[0].schema)
        # Categories are compared with the shape's only in the form in which they are stored.
        table = self._joined(
            [_storable(concatenate_and_widen(tables) if has_order else self._joined(tables))]
        )
        shape = shape_of(table)
        is_wider = self.shape is None or encode_shape(shape) != encode_shape(self.shape)
        if is_wider:
            self.shape, self.narrow = shape, len(self.counts)
        try:
            if is_wider or self._writer is None or self._file.tell() >= self._bytes_max:
                self._begin(table)
            self._write(table)
        except (pa.ArrowInvalid, pa.ArrowNotImplementedError) as error:
            raise BadRecord(f"Parquet cannot hold these records: {error}") from error

    def _write(self, table: pa.Table) -> None:
        if not (self._group_rows and table.num_rows):
            self._writer.write_table(table)
            self.counts[-1] += table.num_rows
            return
        rows = min(self._group_rows, table.num_rows)
        for start in range(0, table.num_rows, rows):
            if self._groups == GROUPS_MAX:
                self._begin(table)
            group = table.slice(start, rows)
            self._writer.write_table(group, rows)
            self._groups += 1
            self.counts[-1] += group.num_rows

    def finish(self) -> None:
        self.flush()
        self._end()

    def abandon(self) -> None:
        """Close the writer after a failure.

        Otherwise Arrow would write to the file when the writer is garbage-collected.
        """
        with suppress(Exception):
            self._end()

    def _begin(self, first: Any) -> None:
        self._end()
        self._file = self._next_file()
        schema = _stored_schema(self.shape, self.note)
        self._writer = parquet.ParquetWriter(self._file, schema, use_dictionary=_repeating(first))
        self.counts.append(0)
        self._groups = 0

    def _end(self) -> None:
        writer = self._writer
        self._writer = None
        if writer is not None:
            try:
                writer.close()
            finally:
                writer.is_open = False


def table_of(records: Sequence[Any], columns: Sequence[str]) -> pa.Table:
    """Convert records to an Arrow table with these columns. Raises BadRecord."""
    return pa.table(list(map(_array, columns, columns_of(records, columns))), names=list(columns))


def _array(column: str, values: Sequence[Any]) -> Any:
    try:
        return array_of(values)
    except ValueError as error:
        raise BadRecord(
            f"the column {column!r}, which begins with {values[0]!r:.100}, has no type in Arrow: "
            f"{error}. Yield values of one simple type; to put each element of a tuple into its "
            "own column, list all the names in `columns`"
        ) from error


def _repeating(table: pa.Table) -> list[str] | bool:
    """Choose the columns to dictionary-encode, skipping those with mostly distinct values.

    Trying to encode such columns would double the time that writing takes.
    """
    if table.num_rows < SAMPLE_ROWS or any(field.type.num_fields for field in table.schema):
        return True
    sample = table.slice(0, SAMPLE_ROWS)
    names = []
    for name, column in zip(sample.column_names, sample.columns, strict=True):
        with suppress(pa.ArrowNotImplementedError):
            if not is_ordered(column.type) and len(column.unique()) > DISTINCT_SHARE * SAMPLE_ROWS:
                continue
        names.append(name)
    return names


def _storable(table: pa.Table) -> pa.Table:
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
    shape: pa.Table,
    note: bytes = b"",
) -> None:
    """Combine Parquet files into one file with the schema of the empty table `shape`.

    Raises BadRecord if the rows do not fit that schema.
    """
    with parquet.ParquetWriter(target, _stored_schema(shape, note)) as writer:
        for opened in sources:
            with opened() as file:
                source = parquet.ParquetFile(file)
                for group in range(source.num_row_groups):
                    table = as_table(source.read_row_group(group, use_threads=False))
                    writer.write_table(_conformed(table, shape))


def _stored_schema(shape: pa.Table, note: bytes) -> Any:
    schema = with_pandas_metadata(shape).schema
    return schema.with_metadata({**(schema.metadata or {}), NOTE: note}) if note else schema


def _conformed(table: pa.Table, shape: pa.Table) -> pa.Table:
    table = concatenate_and_widen([shape, table])
    # Parquet has no seconds, for example, so what is read back may have another type.
    return table if table.schema == shape.schema else table.cast(shape.schema)


def shape_of(table: pa.Table) -> pa.Table:
    """Return an empty table with the same schema and categories, which shares no row buffers."""
    arrays = [
        pa.DictionaryArray.from_arrays(
            pa.nulls(0, column.type.index_type), column.chunk(0).dictionary, ordered=True
        )
        if is_ordered(column.type) and column.num_chunks
        else pa.nulls(0, column.type)
        for column in table.columns
    ]
    return pa.Table.from_arrays(arrays, schema=table.schema)


def common_shape(tables: Iterable[Any]) -> pa.Table:
    """Return an empty table whose schema fits all given tables (at least one). Raises BadRecord."""
    shapes: list[Any] = []
    for table in tables:
        shapes = [shape_of(concatenate_and_widen([*shapes, table]))]
    return shapes[0]


def encode_shape(shape: pa.Table) -> bytes:
    """Serialize an empty table's schema and categories. Equal shapes give equal bytes."""
    return bytes(encode_stream(shape))


def decode_shape(data: bytes) -> pa.Table:
    """Decode a shape that `encode_shape` has written."""
    return shape_of(as_table(pa.ipc.open_stream(data).read_all()))
