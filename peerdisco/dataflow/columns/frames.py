"""Converts between pandas DataFrames and Arrow tables, preserving the types of columns.

pandas records its types in the metadata of the whole table, which becomes outdated when a column is
renamed or replaced. This module records them on each field instead. pandas is imported only when it
is needed.
"""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.util import find_spec
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.arrays import PANDAS_TYPES, check_values
from peerdisco.dataflow.columns.json_types import has_json

NULLABLE = b"peerdisco.nullable"
"""Marks a field whose missing values are `pandas.NA`, as those of `Int64` are."""


def from_frame(frame: Any) -> pa.Table:
    """Convert a DataFrame to an Arrow table, which may share memory with the DataFrame.

    Raises ValueError if a column has mixed types.

    The index becomes columns, unless it has no name and only numbers the rows or repeats a column.
    """
    levels = map(frame.index.get_level_values, range(frame.index.nlevels))
    if not all(_is_redundant(level, frame) for level in levels):
        frame = frame.reset_index()
    for name, column in frame.items():
        if column.dtype == object:
            try:
                check_values(column.tolist(), nanoseconds=False)
            except ValueError as error:
                raise ValueError(
                    f"the column {name!r} has no type in Arrow: {error}; convert its values to "
                    "one type"
                ) from None
    return pa.Table.from_pandas(frame, preserve_index=False)


def _is_redundant(level: Any, frame: Any) -> bool:
    if level.name is not None:
        return False
    import pandas as pd

    columns = (pd.Index(column) for _, column in frame.items())
    return level.dtype.kind in "iu" or any(map(level.equals, columns))


def nullable_columns(schema: pa.Schema) -> set[str]:
    """Return the names of the columns that pandas's metadata marks as having a nullable dtype."""
    notes = (schema.pandas_metadata or {}).get("columns", ())
    starts = ("Int", "UInt", "Float", "boolean", "string")
    return {
        note.get("field_name")
        for note in notes
        if (dtype := str(note.get("numpy_type"))).startswith(starts) or dtype.endswith("[pyarrow]")
    }


def with_pandas_types(table: pa.Table) -> pa.Table:
    """Restore the pandas period and interval types of a table's columns.

    These types are missing if the table was read before pandas registered them with Arrow.
    """
    if not _lacks_pandas_types(table.schema):
        return table
    try:
        import pandas.core.arrays.arrow.extension_types  # noqa: F401 - registers the types
    except ImportError as error:
        raise ImportError(
            "a table with periods or intervals needs pandas on this machine too"
        ) from error
    return pa.ipc.open_stream(encode_stream(table)).read_all()


def encode_stream(table: pa.Table, options: Any = None) -> pa.Buffer:
    """Encode a table as an Arrow IPC stream. An empty table keeps its categories."""
    written = pa.BufferOutputStream()
    with pa.ipc.new_stream(written, table.schema, options=options) as stream:
        for batch in batches_of(table):
            stream.write_batch(batch)
    return written.getvalue()


def typed_batches(batches: Iterable[Any]) -> Iterator[Any]:
    """Yield record batches with period and interval types restored, if pandas is installed."""
    known = None
    is_lacking = False
    for batch in batches:
        if known is None or not batch.schema.equals(known, check_metadata=True):
            known = batch.schema
            is_lacking = _lacks_pandas_types(known) and find_spec("pandas") is not None
        if is_lacking:
            yield from batches_of(with_pandas_types(pa.Table.from_batches([batch])))
        else:
            yield batch


def _lacks_pandas_types(schema: pa.Schema) -> bool:
    names = ((field.metadata or {}).get(b"ARROW:extension:name", b"") for field in schema)
    return any(name.decode(errors="replace") in PANDAS_TYPES for name in names)


def batches_of(table: pa.Table) -> list[Any]:
    """Split a table into record batches.

    An empty table becomes one empty batch, so that its columns are preserved.
    """
    if table.num_rows:
        return list(table.to_batches())
    arrays = [
        column.chunk(0) if column.num_chunks else pa.nulls(0, column.type)
        for column in table.columns
    ]
    return [pa.RecordBatch.from_arrays(arrays, schema=table.schema)]


def to_frame(table: pa.Table) -> Any:
    """Convert an Arrow table to a DataFrame. Integer columns with nulls remain integers."""
    special = {field.name: _convert_special(table[field.name]) for field in table.schema}
    usual = table.select([name for name, column in special.items() if column is None])
    frame = with_pandas_metadata(usual).to_pandas(integer_object_nulls=True)
    for place, (name, column) in enumerate(special.items()):
        if column is not None:
            frame.insert(place, name, column)
    return frame


def with_exact_floats(table: pa.Table) -> pa.Table:
    """Convert integer columns with missing values to floats, as pandas would have them.

    A column stays if a value would be rounded, or its type was a nullable one. Use this only for a
    whole result: in a partition, its rows would decide between 1 and 1.0, NaN and NA.
    """
    for place, field in enumerate(table.schema):
        is_marked = NULLABLE in (field.metadata or {})
        if pa.types.is_integer(field.type) and table[place].null_count and not is_marked:
            with suppress(pa.ArrowInvalid):
                table = table.set_column(place, field.name, table[place].cast(pa.float64()))
    return table


def with_pandas_metadata(table: pa.Table) -> pa.Table:
    """Return the table with the metadata that tells pandas which columns have nullable dtypes."""
    notes = [
        {"name": name, "field_name": name, "pandas_type": "object", "numpy_type": dtype}
        | {"metadata": None}
        for name in table.column_names
        if (dtype := _nullable_dtype(table.field(name), table[name].null_count))
    ]
    metadata = {"index_columns": [], "column_indexes": [], "columns": notes}
    return table.replace_schema_metadata({"pandas": json.dumps(metadata)}) if notes else table


def leaves(kind: pa.DataType, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield (path, type) for each non-nested type within a type.

    A path lists struct field names.
    """
    if not kind.num_fields:
        yield path, kind
    for field in map(kind.field, range(kind.num_fields)):
        yield from leaves(field.type, (*path, field.name if pa.types.is_struct(kind) else ""))


def _nullable_dtype(field: pa.Field, missing: int) -> str:
    kind = field.type
    is_marked = NULLABLE in (field.metadata or {})
    if pa.types.is_integer(kind) and (is_marked or missing):  # floats would round large ones
        return f"{'U' * pa.types.is_unsigned_integer(kind)}Int{kind.bit_width}"
    dtypes = {
        pa.bool_(): "boolean",
        pa.float32(): "Float32",
        pa.float64(): "Float64",
        pa.string(): "string",
        pa.large_string(): "string",
    }
    return next(
        (dtype for arrow_type, dtype in dtypes.items() if is_marked and arrow_type == kind), ""
    )


def _convert_special(column: Any) -> Any:
    """Convert a column that Arrow's `to_pandas` would convert incorrectly.

    Returns None for any other column.
    """
    import pandas as pd

    kind = column.type
    # In a list a time would lose its zone, and in a struct nanoseconds would become a number.
    times = [(path, leaf) for path, leaf in leaves(kind) if path and pa.types.is_timestamp(leaf)]
    if has_json(kind) or any(leaf.unit == "ns" if path[-1] else leaf.tz for path, leaf in times):
        return pd.Series(column.to_pylist(), dtype=object)
    return None
