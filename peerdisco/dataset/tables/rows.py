"""Conversion between rows of Python objects and Arrow tables."""

import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, compress, repeat
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.columns import ManyRecords
from peerdisco.dataflow.columns.arrays import array_of, values_of
from peerdisco.dataflow.columns.conversion import Misfit, array_as
from peerdisco.dataflow.columns.json_types import JSON, JsonText
from peerdisco.dataflow.columns.nesting import inner_types, is_extension, types_within
from peerdisco.dataflow.columns.tables import as_table
from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.snapshot_records import Copier, copy_part, take_chunk
from peerdisco.dataflow.texts.json_documents import NESTING_MAX
from peerdisco.dataflow.values.models import as_plain, is_model, without_models
from peerdisco.dataflow.values.tensors import copy_for_table
from peerdisco.dataset.sql.engine import batch_rows
from peerdisco.dataset.tables.json_originals import resolve_returned
from peerdisco.dataset.tables.schemas import (
    FILLER,
    VALUE,
    RequiredColumns,
    conformed,
    is_wanted,
    report_invalid_values,
    unify_schemas,
    visible_names,
)
from peerdisco.dataset.tables.tensors import convert_tensors, has_tensors, has_vectors
from peerdisco.errors import BadQuery
from peerdisco.native import types_of
from peerdisco.program import enums

OBJECTS_MAX = 1 << 14
"""The maximum number of rows to hold as Python objects at once, so that they fit the CPU cache."""
PICKLES = pa.schema([("peerdisco: pickles", pa.large_binary())])
"""The schema of tables that carry pickled Python objects between functions."""
CELLS_MAX = 1 << 24
CELLS_RATIO = 100
"""Limits that reject huge, sparse chunks, which arise when dictionary keys are really data."""
NAME_CHARACTERS_MAX = 40


class Chunk(ManyRecords):
    """A group of rows, stored as one list of Python values per column.

    Attributes:
        bare: The first row that was not a dictionary, and was put into the column `value`.
        kept: A mask of the rows that are in a sample, or None for all rows. The other rows are used
            only for type inference.
    """

    def __init__(
        self, columns: dict[str, Any], count: int, bare: object = None, kept: Any = None
    ) -> None:
        self.columns = columns
        self.count = count
        self.bare = bare
        self.kept = kept

    def sample(self) -> Chunk:
        """Return a chunk with only the rows that the sample mask selects."""
        kept = self.kept.tolist()
        return Chunk(
            {name: list(compress(values, kept)) for name, values in self.columns.items()}, sum(kept)
        )

    def __len__(self) -> int:
        return self.count


def iter_rows(table: pa.Table) -> Iterator[Any]:
    """Yield each row as a dictionary, or as a plain value if the only column is `value`."""
    names = visible_names(table.schema)
    for start in range(0, len(table), OBJECTS_MAX):
        part = table.slice(start, OBJECTS_MAX)
        values = [column_values(part, name) for name in names]
        rows = zip(*values, strict=True) if names else repeat((), len(part))
        yield from values[0] if names == [VALUE] else map(dict, map(zip, repeat(names), rows))


def column_values(table: pa.Table, name: str) -> list[Any]:
    """Return a column as a Python list, raising BadQuery if Python cannot represent a value."""
    try:
        return values_of(table[name])
    except (ValueError, OverflowError) as error:
        raise BadQuery(
            f"the column {name!r} has a value that Python cannot hold ({error}): convert it in "
            "SQL, or use Arrow tables instead of rows"
        ) from None


def convert_in_chunks(
    rows: Iterable[Any], convert: Callable[[list[Any]], pa.Table], copy: Copier = copy_for_table
) -> Iterator[pa.Table]:
    """Convert rows to tables, in chunks of increasing size.

    The rows are copied, so that later changes to them have no effect.
    """
    pairs = zip(rows, repeat(None))
    count = 1
    while chunk := take_chunk(pairs, count, copy):
        table = convert(columns(chunk)[0])
        yield table
        count = min(8 * count, batch_rows(table), OBJECTS_MAX)  # later rows may be larger


def rows_to_chunk(rows: Sequence[Any], wanted: RequiredColumns = None) -> Chunk:
    """Transpose rows into lists of values for the `wanted` columns.

    Raises BadQuery if a key is not a string, or if the rows have too many distinct keys.
    """
    row_types = types_of(rows)
    bare = None
    if row_types == {str}:
        return Chunk({VALUE: rows} if is_wanted(VALUE, wanted) else {}, len(rows), rows[0])
    if row_types != {dict}:
        originals = rows
        rows = list(map(as_mapping, rows))
        pairs = zip(originals, rows, strict=True)
        bare = next(
            (item for item, row in pairs if item is not None and row.get(VALUE) is item), None
        )
    keys = map(column_name, dict.fromkeys(chain.from_iterable(rows)))
    names = [name for name in keys if is_wanted(name, wanted)]
    cells = len(names) * len(rows)
    if cells > CELLS_MAX and cells > CELLS_RATIO * sum(map(len, rows)):
        raise BadQuery(
            f"{len(rows)} rows have {len(names)} different keys, such as {names[-1]!r}, and each "
            "key would be a column: put the keys into one column with map(lambda row: {'data': "
            "row})"
        )
    return Chunk(
        {name: without_models([row.get(name) for row in rows]) for name in names}, len(rows), bare
    )


def chunk_to_table(
    chunk: Chunk,
    likely: Iterable[pa.Field] = (),
    stacks_vectors: Callable[[str], bool] = lambda _: False,
) -> pa.Table:
    """Convert a chunk of Python values to an Arrow table, inferring the column types.

    Types that cannot be inferred, such as maps, are taken from `likely` if the values fit them
    exactly. In the columns that `stacks_vectors` accepts, the type of NumPy vectors includes their
    length. Raises BadQuery if a column has no common type.
    """
    kinds = {field.name: field.type for field in likely if is_never_inferred(field.type)}
    arrays = {}
    for name, values in chunk.columns.items():
        array = exact_array(values, kinds[name]) if name in kinds else None
        if array is None and stacks_vectors(name) and has_vectors(values):
            array = convert_tensors(name, values, partial(infer_array, name))
        arrays[name] = infer_array(name, values) if array is None else array
    return pa.table(arrays or {FILLER: pa.nulls(len(chunk))})


def is_never_inferred(data_type: pa.DataType) -> bool:
    """Return True if type inference could not recover this Arrow type from Python values."""
    return any(
        inner == pa.uint64()
        or pa.types.is_map(inner)
        or is_extension(inner)
        or (inner is not data_type and getattr(inner, "unit", "") == "ns")
        for inner in types_within(data_type)
    )


def exact_array(values: list[Any], data_type: pa.DataType) -> Any:
    """Convert values to an Arrow array of the given type, or return None if any would change."""
    with suppress(Misfit):
        array = array_as(values, data_type)
        if repr(values_of(array)) == repr(values):
            return array
    return None


def convert_to_schema(
    batch: Any, declared: pa.Schema | None, read: pa.Schema, *, has_json: bool = False
) -> pa.Table:
    """Convert a batch of rows to an Arrow table with the schema given in `read`.

    Raises BadQuery if a value does not fit, or if a column is not in `declared` (unless that is
    None).
    """
    is_chunk = isinstance(batch, Chunk)
    if declared is not None:
        names = list(batch.columns) if is_chunk else visible_names(batch.schema)
        if is_chunk and batch.bare is not None:
            names.append(VALUE)
        for name in (name for name in names if name not in declared.names):
            is_bare = name == VALUE and is_chunk
            bare = f"{shown(batch.bare)} is not a dictionary, and " if is_bare else ""
            raise BadQuery(
                f"{bare}schema= has no column {name!r}: it has {', '.join(declared.names)}"
            )
    if not is_chunk:
        return conformed(batch, read)
    arrays = []
    for field in read:
        with report_invalid_values(field):
            values = batch.columns.get(field.name) or [None] * len(batch)
            if not isinstance(values, pa.Array):
                values = resolve_returned(values, field.type)
                values = array_as(values, field.type, has_json=has_json)
            arrays.append(values)
    return pa.Table.from_arrays(arrays, schema=read)


def as_mapping(row: Any) -> Mapping[str, Any]:
    """Return a row's values by column name."""
    if isinstance(row, Mapping):
        return row
    if is_model(type(row)):
        return as_mapping(as_plain(row))
    return row._asdict() if hasattr(row, "_fields") else {VALUE: row}


def describe_deep_nesting(name: str) -> str:
    """Return the error message for a column whose values exceed `NESTING_MAX`."""
    return (
        f"the column {name[:NAME_CHARACTERS_MAX]!r} has values that are nested more than "
        f"{NESTING_MAX} levels deep. Leave it out with select, extract what you need with map, or "
        "read it as text by giving it the type str in schema="
    )


def column_name(key: object) -> str:
    """Return a row's key as a column name, raising BadQuery if it is not a string."""
    if not isinstance(key, str):
        raise BadQuery(
            f"the keys of a row name its columns, so they must be strings; got {shown(key)}"
        )
    return key


def infer_array(name: str, values: Any) -> Any:
    """Convert a column's values to an Arrow array, raising BadQuery if no type fits them all."""
    if isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    if isinstance(values, np.ndarray) and values.ndim > 1:
        count, length, *inner_shape = values.shape
        inner = infer_array(name, values.reshape(count * length, *inner_shape))
        if not length:  # SQL has no arrays of size 0.
            return pa.ListArray.from_arrays(np.zeros(count + 1, "int32"), inner)
        return pa.FixedSizeListArray.from_arrays(inner, values.shape[1])
    if isinstance(values, np.ndarray) and not values.dtype.hasobject:
        return pa.array(values)
    if hasattr(values, "to_series") and hasattr(values, "get_loc"):  # a pandas Index
        values = values.to_series().reset_index(drop=True)
    if hasattr(values, "to_frame"):  # a Series
        return as_table(values.to_frame(VALUE))[VALUE]
    if isinstance(values, str | bytes | Mapping) or not isinstance(values, Iterable):
        raise BadQuery(
            f"the column {name!r} needs a value for each row; got {shown(values)}. To produce a "
            "single row, return it in a list"
        )
    try:
        values = without_models(list(values))
        classes = types_of(values)
        if JsonText in classes:
            return array_as(values, JSON)
        if np.ndarray in classes and has_tensors(values):
            return convert_tensors(name, values, partial(infer_array, name))
        array = pa.array(values, pa.string()) if classes == {str} else array_of(values)
    except RecursionError:
        raise BadQuery(describe_deep_nesting(name)) from None
    except ValueError as error:
        kinds = " and ".join(
            sorted({type(value).__name__ for value in values if value is not None})
        )
        raise BadQuery(
            f"the column {name!r} has {kinds}, which do not fit a single type: {error}. Convert "
            "its values with map, or name its type in schema=; to produce several columns, return "
            "a dictionary"
        ) from None
    if _measure_nesting(array.type) > NESTING_MAX:
        raise BadQuery(describe_deep_nesting(name))
    return array


def _measure_nesting(data_type: pa.DataType) -> int:
    depth = 0
    level = [data_type]
    while level := [inner for outer in level for inner in inner_types(outer)]:
        depth += 1
    return depth


def pickle_rows(rows: Iterable[Any]) -> Iterator[pa.Table]:
    """Pickle arbitrary Python rows into Arrow tables, so that they can pass between stages."""
    return convert_in_chunks(rows, lambda batch: pack_objects(batch, len(batch)), copy_part)


def pack_objects(objects: list[Any], rows: int) -> pa.Table:
    """Pickle objects into one table cell, padding with nulls so that the table has `rows` rows."""
    return pa.table([[enums.dumps(objects), *repeat(None, rows - 1)]], schema=PICKLES)


def unpickle_rows(tables: Iterable[pa.Table]) -> Iterator[Any]:
    """Yield the Python objects from tables that `pickle_rows` created in the same query."""
    for table in filter(len, tables):
        for data in table[0].drop_null():
            yield from pickle.loads(data.as_py())  # noqa: S301 - of the user's own functions


def concatenate(tables: Sequence[pa.Table]) -> pa.Table:
    """Concatenate tables, widening their types to a common schema if necessary."""
    if len(tables) == 1:
        return tables[0]
    schema = unify_schemas(table.schema for table in tables)
    return pa.concat_tables(conformed(table, schema) for table in tables)


def rebatch(tables: Iterable[pa.Table], rows: int) -> Iterator[pa.Table]:
    """Regroup tables into batches of exactly `rows` rows. The last batch may be smaller."""
    pending: list[pa.Table] = []
    count = 0
    for table in tables:
        pending.append(table)
        count += len(table)
        if count >= rows:
            whole = concatenate(pending)
            end = count - count % rows
            yield from (whole.slice(start, rows) for start in range(0, end, rows))
            pending = [whole[end:]]
            count -= end
    if count:
        yield concatenate(pending)


def take_bytes(tables: Iterator[pa.Table], bytes_max: int) -> tuple[list[pa.Table], int]:
    """Read tables until their size exceeds `bytes_max`, and return them with their total size."""
    pending = []
    size = 0
    while size <= bytes_max and (table := next(tables, None)) is not None:
        pending.append(table)
        size += table.nbytes
    return pending, size
