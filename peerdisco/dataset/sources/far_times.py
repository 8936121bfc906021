"""Times of Parquet before 1677 or after 2262, for which a column of nanoseconds has no room.

Spark ends the open rows of a history with 9999-12-31, and the footer of its files does not tell.
The first task that meets one has the stage repeated, with microseconds in that column.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import pyarrow as pa

from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.parquet_file import in_microseconds
from peerdisco.dataset.sources import decoding
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import this_input_name


@dataclass(frozen=True)
class Nanoseconds:
    """The guess that the times in some `columns` of a schema are near enough."""

    schema: pa.Schema
    columns: tuple[str, ...]
    unseen: tuple[str, ...] = ()

    def revised(self, found: Sequence[bytes]) -> pa.Schema:
        return pa.schema(
            one.with_type(in_microseconds(one.type)) if one.name.encode() in found else one
            for one in self.schema
        )

    def tables(self, entries: Iterator[pa.RecordBatch]) -> Iterator[pa.Table]:
        """The `Decode` of the source. It leaves out a table for which the guess is wrong."""
        for table in decoding.tables(entries):
            is_first_round = findings(this_input_name()) is None
            far = [name for name in self.columns if is_first_round and self._is_far(table, name)]
            for name in far:
                report_finding(this_input_name(), name.encode())
            if not far:
                yield table

    def _is_far(self, table: pa.Table, name: str) -> bool:
        try:
            if name in table.column_names:
                converted(table[name], self.schema.field(name).type)
        except Misfit:
            return True
        return False
