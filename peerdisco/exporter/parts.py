"""Reads the Parquet parts of a tag as one table, with the columns that a dataset would have."""

import math
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataflow.columns.parquet import read_parquet
from peerdisco.dataflow.columns.value_ranges import empty_columns
from peerdisco.dataflow.writing.cells import COLUMNS
from peerdisco.dataflow.writing.content import Content
from peerdisco.exporter.contents import parquet_tables
from peerdisco.exporter.link import Sources
from peerdisco.spec.messages.export_messages import Export
from peerdisco.spec.table_changes import parse_part_path
from peerdisco.spec.writing.table_folders import partition_values


class Footer(NamedTuple):
    """The metadata of one Parquet file of a table. `schema` includes the partition columns."""

    source: int
    schema: pa.Schema
    rows: int
    partition: dict[str, pa.Scalar]


class PartsTable:
    """Reads an export's Parquet files as one table. Raises BadRow and BadQuery.

    After `time_limit_s`, a file's footer is read only if its name indicates a new set of columns.
    """

    def __init__(self, export: Export, sources: Sources, time_limit_s: float = math.inf) -> None:
        self._export = export
        self._sources = sources
        self._schemas: dict[pa.Schema, pa.Schema] = {}
        self.footers = list(self._read_footers(time.monotonic() + time_limit_s))
        self.is_partial = len(self.footers) < export.sources
        self.schema = self._unite() if len(self._schemas) > 1 else self.footers[0].schema

    def content(self, batch_rows: int) -> Content:
        return Content(self._export.columns or COLUMNS, (), partial(self._tables, batch_rows))

    def _read_footers(self, deadline: float) -> Iterator[Footer]:
        kinds = set()
        for number, name in enumerate(self._export.parts):
            part = parse_part_path(name)
            kind = part.kind if part else number  # Earlier releases kept the names of uploads.
            if kind not in kinds or time.monotonic() < deadline:
                kinds.add(kind)
                yield self.read_footer(number, name)

    def read_footer(self, number: int, name: str) -> Footer:
        """Read the metadata of the source with this number and name."""
        _, file = self._sources.open(number)
        partition: dict[str, Any] = {}
        read = partial(read_parquet, is_needed=lambda *_: False, on_added=partition.update)
        schema = next(read(file, name, None, partition_values(name), 1)).schema.remove_metadata()
        schema = self._schemas.setdefault(schema, schema)  # thousands of parts share a few
        values = {
            column: value if isinstance(value, pa.Scalar) else pa.scalar(value)
            for column, value in partition.items()
        }
        return Footer(number, schema, metadata_of(file).num_rows, values)

    def _unite(self) -> pa.Schema:
        # Parts with equal columns must remain readable on a node without the extra `data`.
        from peerdisco.dataset.tables.uniting import unite_files

        return unite_files([footer.schema for footer in self.footers], self._empty_columns)

    def _empty_columns(self) -> Sequence[set[str]]:
        files = (self._sources.open(footer.source)[1] for footer in self.footers)
        return [empty_columns(metadata_of(file)) for file in files]

    def _tables(self, batch_rows: int) -> Iterator[pa.Table]:
        for footer in self.footers:
            _, file = self._sources.open(footer.source)
            for table in parquet_tables(file, batch_rows):
                yield self._conform(_with_partition(table, footer))

    def _conform(self, table: pa.Table) -> pa.Table:
        if len(self._schemas) == 1:
            return table
        from peerdisco.dataset.tables.schemas import conformed

        return conformed(table, self.schema)


def _with_partition(table: pa.Table, footer: Footer) -> pa.Table:
    for column, value in footer.partition.items():
        table = table.append_column(column, pa.repeat(value, len(table)))
    return table.select(footer.schema.names) if footer.partition else table
