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
from peerdisco.dataset.tables.schemas import (
    UNKNOWN,
    common_of,
    conformed,
    empty,
    field_of,
    lowered,
    names_of,
    unified,
    visible,
)
from peerdisco.errors import BadQuery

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

    def note(self, schema: pa.Schema, *, has_rows: bool) -> bytes:
        """The note of the parts for rows of a schema. Raises BadQuery."""
        own = _as_stored(visible(schema), lowered(self.partition_by))
        if self.target:
            if UNKNOWN not in schema.names:
                _check_fits(own, noted(self.target)[0])
            return self.target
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
        table = conformed(table, schema)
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
    return name


def _check_fits(own: pa.Schema, target: pa.Schema) -> None:
    remedy = "Nothing was written. To change the table's columns, write all of it anew"
    for one, other, words in ((own, target, "the target lacks"), (target, own, "the rows lack")):
        if missing := [name for name in names_of(one) if name.lower() not in lowered(other.names)]:
            raise BadQuery(
                f"{words} {', '.join(map(repr, missing))}: make the columns the same, with select "
                f"or with_columns. {remedy}"
            )
    for wanted in target:
        kind = field_of(own, wanted.name).type
        try:
            fits = common_of(wanted.name, [wanted.type, kind]) == wanted.type
        except BadQuery:
            fits = False
        if not fits and wanted.type == pa.null():
            raise BadQuery(
                f"the column {wanted.name!r} is {kind}, but has no type in the target, whose first "
                "rows had only nulls there. Nothing was written: read the target, cast that column "
                "with with_columns, and write all of it anew"
            )
        if not fits:
            raise BadQuery(
                f"the column {wanted.name!r} is {kind}, and {wanted.type} in the target: convert "
                f"it with with_columns. {remedy}"
            )
