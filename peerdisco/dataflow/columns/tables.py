"""Converts other libraries' tables to Arrow, converts rows to pairs, and concatenates tables.

Imported only where tables are used: it needs pyarrow.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.columns import ARROW
from peerdisco.dataflow.columns.arrays import array_of, values_of
from peerdisco.dataflow.columns.categories import (
    align_categories,
    decode_dictionary,
    have_own_order,
    is_ordered,
)
from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.frames import (
    NULLABLE,
    from_frame,
    nullable_columns,
    with_pandas_metadata,
    with_pandas_types,
)
from peerdisco.dataflow.columns.json_types import NO_KEYS
from peerdisco.dataflow.columns.nesting import (
    PARQUET_LEVELS_MAX,
    PARQUET_LIMIT,
    count_parquet_levels,
    inner_types,
    with_inner_types,
)
from peerdisco.dataflow.columns.selecting import take_rows
from peerdisco.dataflow.columns.widening import NoCommonType, common_type
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.runs import expand

ROWS = 1 << 13
"""Rows converted to Python objects at a time."""

_TEXTS = (pa.string(), pa.large_string())
_PLAIN_TYPES = frozenset(
    getattr(pa.lib, f"Type_{name}")
    for names in (
        "BOOL INT8 INT16 INT32 INT64 UINT8 UINT16 UINT32 UINT64 FLOAT DOUBLE DECIMAL128",
        "STRING LARGE_STRING BINARY LARGE_BINARY DATE32 DATE64 TIMESTAMP DURATION",
    )
    for name in names.split()
)
_PLAIN_METADATA = (None, {NULLABLE: b""})


def as_table(data: Any) -> pa.Table:
    """Convert a table from any supported library to an Arrow table with plain column types.

    Raises TypeError for anything but a table, and ValueError for missing or duplicate columns.
    """
    table = _to_arrow(data)
    names = table.column_names
    if not names:
        raise ValueError("the table has no columns")
    if duplicates := [name for name, count in Counter(names).items() if count > 1]:
        raise ValueError(f"the table has several columns named {duplicates[0]!r}")
    if _is_plain(table.schema):
        return table.replace_schema_metadata()
    nullable = nullable_columns(table.schema)
    table = with_pandas_types(table)
    plain = list(map(_remove_encodings, names, table.columns))
    fields = []
    for field, column in zip(table.schema, plain, strict=True):
        is_decoded = pa.types.is_dictionary(field.type) and not is_ordered(column.type)
        notes = {} if is_decoded else field.metadata or {}
        mark = {NULLABLE: b""} if field.name in nullable else {}
        fields.append(pa.field(field.name, column.type, metadata=notes | mark or None))
    return pa.Table.from_arrays(plain, schema=pa.schema(fields))


def _is_plain(schema: pa.Schema) -> bool:
    """Return True if a table with this schema needs no conversion, which is the common case."""
    return b"pandas" not in (schema.metadata or ()) and all(
        field.type.id in _PLAIN_TYPES and field.nullable and field.metadata in _PLAIN_METADATA
        for field in schema
    )


def copy_table(table: pa.Table) -> pa.Table:
    """Copy a table's memory, so that later changes to NumPy arrays cannot affect it.

    Arrow may share memory with arrays that the user's function goes on to change.
    """
    arrays = [
        pa.chunked_array(list(map(_copy, column.chunks)), column.type) for column in table.columns
    ]
    return pa.Table.from_arrays(arrays, schema=table.schema)


def _copy(array: pa.Array) -> Any:
    if is_ordered(array.type):
        parts = _copy(array.indices), _copy(array.dictionary)
        return pa.DictionaryArray.from_arrays(*parts, ordered=True, safe=False)
    return pa.concat_arrays([array])


def _to_arrow(data: Any) -> pa.Table:
    if isinstance(data, pa.Table):
        return data
    if isinstance(data, pa.RecordBatch):
        return pa.Table.from_batches([data])
    if hasattr(data, "to_frame"):  # a Series, such as the sums of groups
        data = data.to_frame()
    if hasattr(data, "reset_index"):
        return from_frame(data)
    if type(data).__module__.startswith("polars.") and hasattr(data, "to_arrow"):
        if objects := [name for name, dtype in data.schema.items() if dtype.is_object()]:
            raise ValueError(
                f"the column {objects[0]!r} holds Python objects: give it a type, for example "
                "with astype()"
            )
        if wide := [name for name, dtype in data.schema.items() if str(dtype).endswith("Int128")]:
            raise ValueError(
                f"the column {wide[0]!r} holds 128-bit integers, which Arrow does not support: "
                "cast them to Int64 or Decimal"
            )
        return data.to_arrow()  # without views, which older releases of pyarrow cannot convert
    if any(hasattr(data, name) for name in ARROW):
        return pa.table(data)
    raise TypeError(
        f"a {type(data).__qualname__} is not a table: use a table, record batch or DataFrame of "
        "pyarrow, pandas or polars"
    )


def _remove_encodings(name: str, column: Any) -> Any:
    """Remove any encoding of a column that could differ between the tables of one job."""
    if pa.types.is_run_end_encoded(column.type):
        parts = [compute.run_end_decode(part) for part in column.chunks]
        column = pa.chunked_array(parts, column.type.value_type)
    if (kind := _without_views(column.type)) != column.type:
        column = column.cast(kind)
    if not is_ordered(kind):
        return decode_dictionary(column) if pa.types.is_dictionary(kind) else column
    if isinstance(kind.value_type, pa.BaseExtensionType):  # Arrow cannot store these as categories
        if have_own_order(column):
            raise ValueError(
                f"the categories of {name!r} would lose their order: convert them to strings"
            )
        return decode_dictionary(column)
    arrays = [
        pa.DictionaryArray.from_arrays(
            chunk.indices.cast(pa.int32()), chunk.dictionary, ordered=True
        )
        for chunk in column.chunks or [pa.nulls(0, kind)]
    ]
    return pa.chunked_array(align_categories(name, arrays))


def _without_views(kind: pa.DataType) -> pa.DataType:
    """Replace string and binary view types at any depth, since `take` does not support them."""
    types = pa.types
    if types.is_string_view(kind) or types.is_binary_view(kind):
        return pa.large_string() if types.is_string_view(kind) else pa.large_binary()
    if types.is_dictionary(kind):
        return pa.dictionary(kind.index_type, _without_views(kind.value_type), kind.ordered)
    if types.is_map(kind):
        return pa.map_(*map(_field_without_views, (kind.key_field, kind.item_field)))
    if types.is_struct(kind):
        return pa.struct(map(_field_without_views, kind))
    if types.is_large_list(kind):
        return pa.large_list(_field_without_views(kind.value_field))
    if types.is_list(kind) or types.is_fixed_size_list(kind):
        return pa.list_(_field_without_views(kind.value_field), getattr(kind, "list_size", -1))
    return kind


def _field_without_views(field: pa.Field) -> Any:
    return field.with_type(_without_views(field.type))


def rows(table: pa.Table, keys: Sequence[str]) -> Iterator[Batch]:
    """Convert a table's rows to batches of pairs, as `Columns` describes."""
    keys = keys or table.column_names[:1]
    values = [name for name in table.column_names if name not in keys]
    for start in range(0, table.num_rows, ROWS):
        part = table.slice(start, ROWS)
        yield Batch(_to_python_rows(part, keys), _to_python_rows(part, values), None)


def _to_python_rows(table: pa.Table, names: Sequence[str]) -> list[Any]:
    lists = [values_of(table[name]) for name in names]
    if len(lists) == 1:
        return lists[0]
    return list(zip(*lists, strict=True)) if lists else [None] * table.num_rows


def joined(tables: Iterable[Any], *, are_read: bool = True) -> Any:
    """Concatenate tables, using the first table's column order. Raises BadRecord.

    Column types may differ if a common type can hold all values. If `are_read` is true, the tables
    come from files, and errors include advice on the reader's options.
    """
    all_tables = list(tables)
    schema = all_tables[0].schema
    if _is_plain(schema) and all(
        schema.equals(table.schema, check_metadata=True) for table in all_tables
    ):
        return pa.concat_tables(all_tables).replace_schema_metadata()
    names = all_tables[0].column_names
    for table in all_tables:
        if sorted(table.column_names) != sorted(names):
            raise BadRecord(
                f"tables with the same name must have the same columns; got {', '.join(names)} "
                f"and {', '.join(table.column_names)}"
            )
    merged = [
        _concatenate_column(name, [table[name] for table in all_tables], are_read) for name in names
    ]
    fields = [
        pa.field(
            name, column.type, metadata=_common_metadata(table.field(name) for table in all_tables)
        )
        for name, column in zip(names, merged, strict=True)
    ]
    return pa.Table.from_arrays(merged, schema=pa.schema(fields))


def _concatenate_column(name: str, parts: list[Any], are_read: bool) -> Any:
    kind = parts[0].type
    try:
        if any(part.type != kind for part in parts):
            parts = _promote_columns(name, parts)
            kind = parts[0].type
    except (NoCommonType, pa.ArrowException) as error:
        reason = f"the column {name!r}: {error}"
        kinds = [part.type for part in parts]
        if are_read and pa.int64() in kinds and any(text in kinds for text in _TEXTS):
            reason += (
                f". If it comes from folders such as {name}=12, pass text_partitions=[{name!r}] "
                "to parquet_reader"
            )
        raise BadRecord(
            f"tables with the same name must have columns of equal types; {reason}"
        ) from error
    arrays = [array for part in parts for array in part.chunks]
    return pa.chunked_array(
        align_categories(name, arrays) if is_ordered(kind) and arrays else arrays, kind
    )


def _promote_columns(name: str, parts: list[Any]) -> list[Any]:
    """Convert columns of different types to one type."""
    ordered = [part for part in parts if is_ordered(part.type)]
    if ordered and any(len(part) > part.null_count for part in parts if not is_ordered(part.type)):
        if any(map(have_own_order, ordered)):
            raise pa.ArrowTypeError(
                "the column has ordered categories in some tables only, so the tables cannot be "
                "combined"
            )
        parts = [decode_dictionary(part) if is_ordered(part.type) else part for part in parts]
    elif ordered:
        parts = [
            part if is_ordered(part.type) else pa.chunked_array([pa.nulls(len(part))])
            for part in parts
        ]
    kind = reduce(common_type, (part.type for part in parts))
    try:
        return [converted(part, kind) for part in parts]
    except Misfit as misfit:
        raise BadRecord(
            f"{misfit.within(name, kind)}. Convert its values to one type before you yield them"
        ) from None


def _common_metadata(fields: Iterable[Any]) -> dict[bytes, bytes] | None:
    """Merge the metadata of several fields, omitting the entries on which they disagree."""
    entries = dict.fromkeys(entry for field in fields for entry in (field.metadata or {}).items())
    keys = [key for key, _ in entries]
    return {key: value for key, value in entries if keys.count(key) == 1} or None


def sorted_by(table: pa.Table, keys: Sequence[str]) -> pa.Table:
    """Return a table sorted by its key columns. Ordered categories sort by their position."""
    return take_rows(table, sort_order(table, keys))


def sort_order(table: pa.Table, keys: Sequence[str]) -> Any:
    """Return the row positions in key order. The sort is stable; NaN and then null come last."""
    parts: list[Any] = []
    for key in keys:
        column = table[key]
        if is_ordered(column.type):
            column = column.combine_chunks().indices
        elif isinstance(column.type, pa.BaseExtensionType):
            column = column.combine_chunks().storage
        parts += column.flatten() if pa.types.is_struct(column.type) else [column]
    names = [str(number) for number in range(len(parts))]
    return compute.sort_indices(pa.table(parts, names), [(name, "ascending") for name in names])


def for_parquet(table: pa.Table) -> pa.Table:
    """Prepare a table so that it reads back unchanged from Parquet. Raises ValueError."""
    for place, field in enumerate(table.schema):
        if is_ordered(field.type) and field.type.value_type not in _TEXTS:
            if have_own_order(table[place]):
                raise ValueError(
                    "Parquet would lose the order of the categories in the column "
                    f"{field.name!r}: convert them to strings"
                )
            table = table.set_column(place, field.name, decode_dictionary(table[place]))
        elif (kind := _without_empty_structs(field.type)) != field.type:
            table = table.set_column(place, field.name, converted(table[place], kind))
        if count_parquet_levels(table.field(place).type) > PARQUET_LEVELS_MAX:
            raise ValueError(
                f"the column {field.name!r} is nested too deeply to be read back from Parquet. "
                f"{PARQUET_LIMIT}. Write JSON instead, or convert the column to a string"
            )
    return with_pandas_metadata(table)


def _without_empty_structs(kind: pa.DataType) -> pa.DataType:
    if kind == pa.struct([]):
        return NO_KEYS
    return with_inner_types(kind, list(map(_without_empty_structs, inner_types(kind))))


def pairs_table(batch: Batch) -> pa.Table:
    """Convert a batch of pairs to a table with the columns `key` and `value`. Raises BadRecord."""
    keys, values = columns(list(expand(batch)))
    try:
        return pa.table({"key": array_of(keys), "value": array_of(values)})
    except ValueError as error:
        raise BadRecord(f"these pairs do not fit into a table: {error}") from error
