"""Support for Parquet timestamps outside the nanosecond range of the years 1677 to 2262.

Spark tables often use 9999-12-31 to mean "no end date", and the file footer does not reveal this. A
task that finds such a value causes the stage to run again, with that column in microseconds.
"""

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
    """A provisional schema that assumes that the timestamps in `columns` fit in nanoseconds."""

    schema: pa.Schema
    columns: tuple[str, ...]
    unseen: tuple[str, ...] = ()
    declared: tuple[str, ...] = ()

    def revised(self, updates: Sequence[bytes]) -> pa.Schema:
        return pa.schema(
            field.with_type(in_microseconds(field.type))
            if field.name.encode() in updates
            else field
            for field in self.schema
        )

    def tables(self, entries: Iterator[pa.RecordBatch]) -> Iterator[pa.Table]:
        """Yield the source's tables, except those with timestamps beyond the nanosecond range.

        For those, a rerun of the stage is requested.
        """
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
