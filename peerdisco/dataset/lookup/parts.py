"""Reads the footer and single row groups of one Parquet file in a tag, with range requests."""

import io
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, BinaryIO, cast

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.dataflow.columns.frames import typed_batches
from peerdisco.dataflow.columns.parquet import read_parquet
from peerdisco.dataflow.columns.parquet_file import ParquetFile
from peerdisco.dataflow.columns.range_index import RangeIndex, range_index, with_index
from peerdisco.dataflow.columns.statistics import trusted_statistics
from peerdisco.dataset.lookup.keys import KeyColumn
from peerdisco.dataset.lookup.row_groups import RowGroup
from peerdisco.dataset.sources.files import File
from peerdisco.dataset.tables.schemas import conformed
from peerdisco.spec.writing.table_folders import partition_values
from peerdisco_common.range_file import RangeFile
from peerdisco_common.rest.file_names import readable
from peerdisco_common.urls import blob_id

BATCH_ROWS = 1 << 16
READ_AHEAD_BYTES_MAX = 1 << 20
"""A row group up to this size needs one request. A larger one needs a request for each column."""


@dataclass(frozen=True)
class Part:
    """One Parquet file of a table.

    Attributes:
        footer: The parsed footer, or None if each read must fetch the footer again.
        names: The columns that the file stores.
        constants: The values of the partition columns, which the file does not store.
        index: The column that pandas has stored only as a range, if there is one.
    """

    blob: str
    size: int
    footer: Any
    names: Sequence[str]
    constants: Mapping[str, object]
    index: RangeIndex | None

    def list_groups(self, position: int, key: KeyColumn) -> Iterator[RowGroup]:
        """Yield the row groups that may contain a key. `position` is the file's in the table."""
        name = key.field.name.lower()
        footer = self.footer
        leaves = enumerate(footer.schema)
        leaf = next(
            (at for at, one in leaves if one.path == one.name and one.name.lower() == name), None
        )
        bounds = None
        if leaf is None and not (self.index and self.index.name.lower() == name):
            row = conformed(self._add_constants(pa.table({"": [0]})), pa.schema([key.field]))
            constant = row[0].cast(key.arrow_type)[0].as_py()
            if constant is None:
                return
            bounds = constant, constant
        is_comparable = leaf is not None and key.is_comparable(footer.schema.column(leaf))
        first_row = 0
        for number in range(footer.num_row_groups):
            group = footer.row_group(number)
            nulls = 0
            if leaf is not None and (statistics := group.column(leaf).statistics) is not None:
                nulls = statistics.null_count or 0
            if is_comparable:
                bounds = key.read_bounds(trusted_statistics(footer, group.column(leaf)))
            if nulls < group.num_rows:
                yield RowGroup(position, number, first_row, group.num_rows, *(bounds or ()))
            first_row += group.num_rows

    def read(
        self, cluster: Cluster, groups: Iterable[RowGroup], wanted: Collection[str]
    ) -> Iterator[tuple[RowGroup, pa.Table]]:
        """Yield the rows of some groups in batches. `wanted` has lowercase column names."""
        content = _Blob(cluster, self.blob, self.size)
        file = ParquetFile(cast("BinaryIO", content), metadata=self.footer, pre_buffer=False)
        names = [name for name in self.names if name.lower() in wanted]
        for group in groups:
            stored = file.metadata.row_group(group.number)
            chunks = map(stored.column, range(stored.num_columns))
            size = sum(chunk.total_compressed_size for chunk in chunks)
            content.read_ahead = size if size <= READ_AHEAD_BYTES_MAX else 0
            batches = file.iter_batches(BATCH_ROWS, [group.number], names, use_threads=False)
            if self.index and self.index.name.lower() in wanted:
                values = self.index.values[group.first_row :]
                batches = with_index(batches, self.index._replace(values=values))
            for batch in typed_batches(batches):
                yield group, self._add_constants(pa.Table.from_batches([batch]))

    def _add_constants(self, table: pa.Table) -> pa.Table:
        for name, value in self.constants.items():
            table = table.append_column(name, pa.repeat(value, len(table)))
        return table


def inspect_part(string_partitions: Sequence[str], content: Any, file: File) -> Part:
    """Read the footer of an open file, and find its columns as a query's reader would."""
    footers: list[Any] = []
    constants: dict[str, object] = {}
    folders = partition_values(file.name, string_partitions)
    callbacks: dict[str, Any] = {"on_added": constants.update, "on_footer": footers.append}
    next(
        read_parquet(content, file.name, None, folders, 1, is_needed=lambda *_: False, **callbacks)
    )
    schema = ParquetFile(content, metadata=footers[0]).schema_arrow
    index = range_index(schema, lambda: footers[0].num_rows)
    blob = blob_id(readable(cast("Sequence[str]", file.place))[0])
    return Part(blob, content.seek(0, io.SEEK_END), footers[0], schema.names, constants, index)


class _Blob(RangeFile):
    """A blob as a file, in which each request fetches at least `read_ahead` bytes."""

    def __init__(self, cluster: Cluster, blob: str, size: int) -> None:
        self.size = size
        self.read_ahead = 0
        self._cluster = cluster
        self._blob = blob
        self._start = 0
        self._data = b""

    def read_at(self, offset: int, size: int) -> memoryview:
        stop = min(offset + size, self.size)
        if offset < stop and not self._start <= offset < stop <= self._start + len(self._data):
            end = min(max(stop, offset + self.read_ahead), self.size)
            with self._cluster.open_blob(self._blob, start=offset, stop=end) as file:
                self._start, self._data = offset, file.read(end - offset)
        return memoryview(self._data)[offset - self._start : stop - self._start]
