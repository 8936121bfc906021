"""`Layout`: how the rows of a write that is partitioned, or that keeps parts, become its parts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise

import pyarrow as pa
from pyarrow import compute, parquet, types

from peerdisco.dataflow.columns.folders import folder_of, note_of, noted
from peerdisco.dataflow.columns.tables import for_parquet
from peerdisco.dataset.tables.evolution import Evolution, fit_rows
from peerdisco.dataset.tables.schemas import (
    UNKNOWN,
    conformed,
    empty,
    field_of,
    lowered,
    unified,
    visible,
)
from peerdisco.errors import BadQuery
from peerdisco.functions.task import Task

FOLDER_BYTES_MAX = 255
"""The longest name that file systems take."""
_KINDS = (
    *(types.is_string, types.is_integer, types.is_boolean),
    *(types.is_date32, types.is_timestamp, types.is_decimal128),
)


@dataclass(frozen=True)
class Layout:
    """The partition columns of a write, and the note of its target if the rows must fit that."""

    partition_by: tuple[str, ...]
    target: bytes = b""
    rules: Evolution | None = None
    """None for the default rules, so that nodes of 0.5.0 can load the job of a plain append."""

    @property
    def evolution(self) -> Evolution:
        return self.rules or Evolution()

    def note(self, schema: pa.Schema, *, has_rows: bool) -> bytes:
        """The note of the parts for rows of a schema. Raises BadQuery."""
        own = _as_stored(visible(schema), lowered(self.partition_by))
        if self.target:
            table, keys = noted(self.target)
            evolved = table if UNKNOWN in schema.names else self.evolution.apply(table, own)
            return self.target if evolved == table else note_of(evolved, keys)
        fields = [field_of(own, name) for name in self.partition_by]
        if len(fields) == len(own):
            if UNKNOWN not in schema.names:
                raise BadQuery("partition_by names all columns, and a file needs one of its own")
            own = own.append(pa.field("_", pa.null()))
        for one in fields:
            if not any(check(one.type) for check in _KINDS) and (has_rows or one.type != pa.null()):
                raise BadQuery(
                    f"cannot partition by {one.name!r}, which is {one.type}: with with_columns, "
                    "make it a text, an integer, a boolean, a date, a timestamp or a decimal"
                )
        return note_of(own, [one.name for one in fields])

    def parts(self, table: pa.Table) -> Iterator[tuple[str, bytes, pa.Table]]:
        """Cut a table into runs of one partition: each one's folder, note and other columns."""
        note = self.note(table.schema, has_rows=bool(len(table)))
        schema, keys = noted(note)
        table = fit_rows(table, schema, self.evolution) if self.target else conformed(table, schema)
        others, ends = table.drop_columns(list(keys)), {0, len(table)}
        for key in keys:
            ends.update(compute.run_end_encode(table[key].combine_chunks()).run_ends.to_pylist())
        for start, end in pairwise(sorted(ends)) if len(table) else [(0, 0)]:
            values = (table[key][start] if end else pa.scalar(None) for key in keys)
            folder = "".join(f"{_folder(*pair)}/" for pair in zip(keys, values, strict=True))
            # A slice would hold all the table's memory, and count as that.
            is_whole = end - start == len(table)
            yield folder, note, others if is_whole else others.take(pa.arange(start, end))


@lru_cache(1)
def _as_stored(schema: pa.Schema, keys: frozenset[str]) -> pa.Schema:
    """A schema with the types that `read` will give: Parquet has no seconds, for example."""

    def as_stored(field: pa.Field) -> pa.Field:
        if field.name.lower() in keys or not (
            types.is_temporal(field.type) or field.type.num_fields
        ):
            return field
        file = pa.BufferOutputStream()
        with suppress(ValueError, pa.ArrowException):  # the writer explains it
            parquet.write_table(for_parquet(empty(pa.schema([field]))), file)
            return unified([parquet.read_schema(pa.BufferReader(file.getvalue()))]).field(0)
        return field

    return pa.schema(map(as_stored, schema))


def _folder(column: str, value: pa.Scalar) -> str:
    try:
        name = folder_of(column, value)
    except (ValueError, pa.ArrowException):
        raise BadQuery(
            f"a value of {column!r} cannot be the name of a folder, as times beyond the year 9999 "
            "cannot: filter it out, or partition by a text"
        ) from None
    if len(name.encode()) > FOLDER_BYTES_MAX:
        raise BadQuery(
            f"the folder {name:.60}... would have a name of more than {FOLDER_BYTES_MAX} bytes: "
            "partition by shorter values"
        )
    if name.endswith("=") and Task.unasked is not None:
        Task.unasked.warn(
            f"the partition column {column!r} contains an empty string, and Spark refuses a table "
            f"with such a folder. If Spark must read it, write nullif({column}, '') instead"
        )
    return name
