"""Splitting of output rows into partition folders, with the schema of the target table."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise

import pyarrow as pa
from pyarrow import compute, parquet, types

from peerdisco.dataflow.columns.folders import decode_note, folder_of, note_of
from peerdisco.dataflow.columns.selecting import take_rows
from peerdisco.dataflow.columns.tables import for_parquet
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataset.tables.evolution import Evolution, fit_rows
from peerdisco.dataset.tables.schemas import (
    UNKNOWN,
    conformed,
    empty_table,
    find_field,
    lowercase_names,
    unify_schemas,
    visible_schema,
)
from peerdisco.errors import BadQuery
from peerdisco.functions.task import Task
from peerdisco.spec.table_changes import FOLDERS_MAX, TOO_MANY_FOLDERS

FOLDER_BYTES_MAX = 255
"""The maximum length of a folder name on common file systems, in bytes."""
_PARTITION_TYPE_CHECKS = (
    *(types.is_string, types.is_integer, types.is_boolean),
    *(types.is_date32, types.is_timestamp, types.is_decimal128),
)


@dataclass(frozen=True)
class Layout:
    """Describes how a write arranges its rows in part files.

    Attributes:
        partition_by: The columns whose values become folder names.
        target: The serialized schema and partition columns of an existing table that the rows must
            fit. It is empty if there is no such table.
    """

    partition_by: tuple[str, ...]
    target: bytes = b""
    rules: Evolution | None = None
    """The schema evolution rules, or None for the defaults."""

    @property
    def evolution(self) -> Evolution:
        return self.rules or Evolution()

    def note(self, schema: pa.Schema, *, has_rows: bool) -> bytes:
        """Return the serialized table schema and partition columns to store in each part file.

        Raises BadQuery if `schema` does not fit the target or cannot be partitioned.
        """
        stored = _as_stored(visible_schema(schema), lowercase_names(self.partition_by))
        if self.target:
            table, keys = decode_note(self.target)
            evolved = table if UNKNOWN in schema.names else self.evolution.apply(table, stored)
            return self.target if evolved == table else note_of(evolved, keys)
        fields = [find_field(stored, name) for name in self.partition_by]
        if len(fields) == len(stored):
            if UNKNOWN not in schema.names:
                raise BadQuery(
                    "partition_by names all columns, but at least one column must remain for the "
                    "files"
                )
            stored = stored.append(pa.field("_", pa.null()))
        for field in fields:
            if not any(check(field.type) for check in _PARTITION_TYPE_CHECKS) and (
                has_rows or field.type != pa.null()
            ):
                raise BadQuery(
                    f"cannot partition by {field.name!r}, which is {field.type}: use with_columns "
                    "to convert it to a string, an integer, a boolean, a date, a timestamp or a "
                    "decimal"
                )
        return note_of(stored, [field.name for field in fields])

    def parts(self, table: pa.Table) -> Iterator[tuple[str, bytes, pa.Table]]:
        """Split a table into runs of adjacent rows that belong to the same partition.

        Yields the folder, the file metadata and the non-partition columns of each run.
        """
        note = self.note(table.schema, has_rows=bool(len(table)))
        schema, keys = decode_note(note)
        table = fit_rows(table, schema, self.evolution) if self.target else conformed(table, schema)
        others = table.drop_columns(list(keys))
        ends = {0, len(table)}
        for key in keys:
            ends.update(compute.run_end_encode(table[key].combine_chunks()).run_ends.to_pylist())
        # Refuse a column such as an id at once, instead of after writing thousands of files.
        if len(ends) > FOLDERS_MAX and _count_partitions(table, keys) > FOLDERS_MAX:
            raise BadRecord(TOO_MANY_FOLDERS)
        for start, end in pairwise(sorted(ends)) if len(table) else [(0, 0)]:
            values = (table[key][start] if end else pa.scalar(None) for key in keys)
            folder = "".join(f"{_folder(*pair)}/" for pair in zip(keys, values, strict=True))
            # Copy the rows, because a slice would keep the whole table in memory.
            is_whole = end - start == len(table)
            yield folder, note, others if is_whole else take_rows(others, pa.arange(start, end))


def _count_partitions(table: pa.Table, keys: Sequence[str]) -> int:
    return len(table.group_by(list(keys), use_threads=False).aggregate([]))


@lru_cache(1)
def _as_stored(schema: pa.Schema, keys: frozenset[str]) -> pa.Schema:
    """Return the schema as it will be after a round trip through Parquet.

    For example, Parquet cannot store timestamps with a unit of seconds.
    """

    def as_stored(field: pa.Field) -> pa.Field:
        if field.name.lower() in keys or not (
            types.is_temporal(field.type) or field.type.num_fields
        ):
            return field
        file = pa.BufferOutputStream()
        with suppress(ValueError, pa.ArrowException):  # The writer reports this error later.
            parquet.write_table(for_parquet(empty_table(pa.schema([field]))), file)
            return unify_schemas([parquet.read_schema(pa.BufferReader(file.getvalue()))]).field(0)
        return field

    return pa.schema(map(as_stored, schema))


def _folder(column: str, value: pa.Scalar) -> str:
    try:
        name = folder_of(column, value)
    except ValueError, pa.ArrowException:
        raise BadQuery(
            f"a value of {column!r} cannot be the name of a folder, for example because it is "
            "after the year 9999: filter it out, or partition by a string"
        ) from None
    if len(name.encode()) > FOLDER_BYTES_MAX:
        raise BadQuery(
            f"the partition folder {name:.60}... would have a name of more than "
            f"{FOLDER_BYTES_MAX} bytes: partition by shorter values"
        )
    if name.endswith("=") and Task.unasked is not None:
        Task.unasked.warn(
            f"the partition column {column!r} contains an empty string, and Spark refuses a table "
            f"with such a folder. If Spark must read it, write nullif({column}, '') instead"
        )
    return name
