"""Rows as Python objects and as tables. Next: `batches.py`."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, compress, repeat
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.columns import ManyRecords
from peerdisco.dataflow.columns.arrays import array_of, values_of
from peerdisco.dataflow.columns.conversion import Misfit, array_as
from peerdisco.dataflow.columns.nesting import is_extension, types_within
from peerdisco.dataflow.columns.tables import as_table
from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.snapshot_records import take_chunk
from peerdisco.dataflow.values.models import as_plain, is_model, without_models
from peerdisco.dataset.sql.engine import batch_rows
from peerdisco.dataset.tables.schemas import (
    FILLER,
    VALUE,
    Wanted,
    conformed,
    fitting,
    is_wanted,
    names_of,
    unified,
)
from peerdisco.errors import BadQuery
from peerdisco.native import types_of
from peerdisco.program import enums

OBJECTS_MAX = 1 << 14
"""The most rows that are Python objects at a time, so that they stay in the processor's cache."""
PICKLES = pa.schema([("peerdisco: pickles", pa.large_binary())])
"""Objects on their way from one function to another."""
CELLS_MAX, CELLS_RATIO = 1 << 24, 100
"""A chunk is refused with more cells, if these are so many times its values: its keys are data."""


class Chunk(ManyRecords):
    """Some rows, as the Python values of each column.

    Attributes:
        bare: The first row that was no dictionary, and has become the column `value`.
        kept: For each row whether it is in a sample; None for all. The others only show types.
    """

    def __init__(
        self, columns: dict[str, Any], count: int, bare: object = None, kept: Any = None
    ) -> None:
        self.columns, self.count, self.bare, self.kept = columns, count, bare, kept

    def sample(self) -> Chunk:
        """The rows that are `kept`."""
        kept = self.kept.tolist()
        return Chunk({n: list(compress(v, kept)) for n, v in self.columns.items()}, sum(kept))

    def __len__(self) -> int:
        return self.count


def rows_of(table: pa.Table) -> Iterator[Any]:
    """Yield each row as a dictionary, or bare if the only column is `value`."""
    names = names_of(table.schema)
    for start in range(0, len(table), OBJECTS_MAX):
        part = table.slice(start, OBJECTS_MAX)
        values = [values_in(part, name) for name in names]
        rows = zip(*values, strict=True) if names else repeat((), len(part))
        yield from values[0] if names == [VALUE] else map(dict, map(zip, repeat(names), rows))


def values_in(table: pa.Table, name: str) -> list[Any]:
    """The values of a column in Python. Raises BadQuery."""
    try:
        return values_of(table[name])
    except (ValueError, OverflowError) as error:
        raise BadQuery(
            f"the column {name!r} has a value that Python cannot hold ({error}): convert it in "
            "SQL, or take tables of Arrow"
        ) from None


def in_tables(rows: Iterable[Any], convert: Callable[[list[Any]], pa.Table]) -> Iterator[pa.Table]:
    """Convert rows a chunk at a time, each as it was when its function gave it."""
    pairs, count = zip(rows, repeat(None)), 1
    while chunk := take_chunk(pairs, count):
        table = convert(columns(chunk)[0])
        yield table
        count = min(8 * count, batch_rows(table), OBJECTS_MAX)  # later rows may be larger


def chunk_of(rows: Sequence[Any], wanted: Wanted = None) -> Chunk:
    """Take the wanted columns of rows. Raises BadQuery."""
    kinds, bare = types_of(rows), None
    if kinds == {str}:
        return Chunk({VALUE: rows} if is_wanted(VALUE, wanted) else {}, len(rows), rows[0])
    if kinds != {dict}:
        given, rows = rows, list(map(_as_mapping, rows))
        pairs = zip(given, rows, strict=True)
        bare = next((one for one, row in pairs if one is not None and row.get(VALUE) is one), None)
    keys = map(column_name, dict.fromkeys(chain.from_iterable(rows)))
    names = [name for name in keys if is_wanted(name, wanted)]
    if (cells := len(names) * len(rows)) > CELLS_MAX and cells > CELLS_RATIO * sum(map(len, rows)):
        raise BadQuery(
            f"{len(rows)} rows have {len(names)} different keys, such as {names[-1]!r}, and each "
            "would be a column: put them into one with map(lambda row: {'data': row})"
        )
    return Chunk(
        {name: without_models([row.get(name) for row in rows]) for name in names}, len(rows), bare
    )


def table_of(chunk: Chunk, likely: Iterable[pa.Field] = ()) -> pa.Table:
    """Make a table with the types that the values show. Raises BadQuery.

    Types that values never show are taken from `likely`, for columns that fit them as they are.
    """
    kinds = {field.name: field.type for field in likely if is_never_guessed(field.type)}
    arrays = {}
    for name, values in chunk.columns.items():
        array = exact_array(values, kinds[name]) if name in kinds else None
        arrays[name] = guessed_array(name, values) if array is None else array
    return pa.table(arrays or {FILLER: pa.nulls(len(chunk))})


def is_never_guessed(kind: pa.DataType) -> bool:
    """Whether an array of a type's values would get another type, or none."""
    return any(
        one == pa.uint64()
        or pa.types.is_map(one)
        or is_extension(one)
        or (one is not kind and getattr(one, "unit", "") == "ns")
        for one in types_within(kind)
    )


def exact_array(values: list[Any], kind: pa.DataType) -> Any:
    """An array that gives these very values back; None if one of this type would not."""
    with suppress(Misfit):
        array = array_as(values, kind)
        if repr(values_of(array)) == repr(values):
            return array
    return None


def fitted(
    some: Any, declared: pa.Schema | None, read: pa.Schema, *, has_json: bool = False
) -> pa.Table:
    """The columns `read` of a chunk or a table. Raises BadQuery, also for one not `declared`."""
    is_chunk = isinstance(some, Chunk)
    if declared is not None:
        names = list(some.columns) if is_chunk else names_of(some.schema)
        names += [VALUE] * (is_chunk and some.bare is not None)
        for name in (name for name in names if name not in declared.names):
            bare = f"{shown(some.bare)} is no dictionary, and " * (name == VALUE and is_chunk)
            raise BadQuery(
                f"{bare}schema= has no column {name!r}: it has {', '.join(declared.names)}"
            )
    if not is_chunk:
        return conformed(some, read)
    arrays = []
    for field in read:
        with fitting(field):
            values = some.columns.get(field.name) or [None] * len(some)
            arrays.append(array_as(values, field.type, has_json=has_json))
    return pa.Table.from_arrays(arrays, schema=read)


def _as_mapping(row: Any) -> Mapping[str, Any]:
    if isinstance(row, Mapping):
        return row
    if is_model(type(row)):
        return _as_mapping(as_plain(row))
    return row._asdict() if hasattr(row, "_fields") else {VALUE: row}


def column_name(key: object) -> str:
    """The key of a row as the name of its column. Raises BadQuery."""
    if not isinstance(key, str):
        raise BadQuery(f"the keys of a row name its columns, so they are strings; got {shown(key)}")
    return key


def guessed_array(name: str, values: Any) -> Any:
    """An array of the type that a column's values show. Raises BadQuery."""
    if isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    if isinstance(values, np.ndarray) and values.ndim > 1:
        inner = guessed_array(name, values.reshape(-1, *values.shape[2:]))
        return pa.FixedSizeListArray.from_arrays(inner, values.shape[1])
    if isinstance(values, np.ndarray) and not values.dtype.hasobject:
        return pa.array(values)
    if hasattr(values, "to_frame"):  # a Series
        return as_table(values.to_frame(VALUE))[VALUE]
    if isinstance(values, str | bytes | Mapping) or not isinstance(values, Iterable):
        raise BadQuery(
            f"the column {name!r} needs a value for each row; got {shown(values)}. To give one "
            "row, return it in a list"
        )
    try:
        values = without_models(list(values))
        return pa.array(values, pa.string()) if types_of(values) == {str} else array_of(values)
    except ValueError as error:
        kinds = " and ".join(sorted({type(one).__name__ for one in values if one is not None}))
        raise BadQuery(
            f"the column {name!r} has {kinds}, which fit no one type: {error}. Convert its values "
            "with map, or name its type in schema=; a dictionary gives a row several columns"
        ) from None


def pickled(rows: Iterable[Any]) -> Iterator[pa.Table]:
    """Pack any objects into tables of the schema `PICKLES`."""
    return in_tables(rows, lambda some: packed(some, len(some)))


def packed(objects: list[Any], rows: int) -> pa.Table:
    """A table of the schema `PICKLES`, which counts as so many rows."""
    return pa.table([[enums.dumps(objects), *repeat(None, rows - 1)]], schema=PICKLES)


def unpickled(tables: Iterable[pa.Table]) -> Iterator[Any]:
    """The objects that `pickled` has packed, in a task of the same query."""
    for table in filter(len, tables):
        for data in table[0].drop_null():
            yield from pickle.loads(data.as_py())  # noqa: S301 - of the user's own functions


def concatenated(tables: Sequence[pa.Table]) -> pa.Table:
    """One table of several, whose types may differ. Raises BadQuery."""
    if len(tables) == 1:
        return tables[0]
    schema = unified(table.schema for table in tables)
    return pa.concat_tables(conformed(table, schema) for table in tables)


def in_batches(tables: Iterable[pa.Table], rows: int) -> Iterator[pa.Table]:
    """Tables of so many rows each; the last may have fewer."""
    held: list[pa.Table] = []
    count = 0
    for table in tables:
        held.append(table)
        if (count := count + len(table)) >= rows:
            whole, end = concatenated(held), count - count % rows
            yield from (whole.slice(start, rows) for start in range(0, end, rows))
            held, count = [whole[end:]], count - end
    if count:
        yield concatenated(held)


def beginning(tables: Iterator[pa.Table], most: int) -> tuple[list[pa.Table], int]:
    """Take tables until they are larger than this, or all; return them and their size."""
    held, size = [], 0
    while size <= most and (table := next(tables, None)) is not None:
        held.append(table)
        size += table.nbytes
    return held, size
