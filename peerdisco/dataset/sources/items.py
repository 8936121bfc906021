"""The source behind `from_items`, whose rows travel in the job's pack."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Any

import pyarrow as pa

from peerdisco.client.jobs.records import Records
from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.columns.arrays import values_of
from peerdisco.dataflow.columns.casts import is_text
from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.tables import as_table, copy_table
from peerdisco.dataflow.snapshot_records import deep_copy as snapshot
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import Columns, declared_schema
from peerdisco.dataset.sources.json_files import SAMPLE_ROWS
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sources.statistics import ROW_BYTES, statistics_from_size
from peerdisco.dataset.tables.data_frames import (
    copy_document_columns,
    encode_columns,
    from_traced_frame,
    is_pandas_frame,
)
from peerdisco.dataset.tables.rows import chunk_to_table, column_name, infer_array, rows_to_chunk
from peerdisco.dataset.tables.schemas import VALUE, unify_schemas
from peerdisco.errors import BadQuery

_SCALAR_COLUMNS: tuple[set[type], ...] = (set(), {bool}, {int}, {float}, {str})
"""The sets of Python types that an Arrow column holds exactly."""


def items_source(items: Iterable[Any], schema: Columns | None, tasks: int) -> Source:
    """Copy rows or a table into a source. Raises TypeError for an object that is neither."""
    if isinstance(items, Mapping) and items and all(map(_is_column, items.values())):
        items = _combine_columns(items)
    elif isinstance(items, str | bytes | Mapping):
        raise TypeError(
            "from_items takes a list of rows, a dictionary of columns, or a table; got "
            f"{items!r:.100}"
        )
    if type(items).__module__ == "pyiceberg.table":
        raise TypeError("an Iceberg table or scan is not a list of rows: call read(table) first")
    if type(items).__module__.startswith("polars.") and hasattr(items, "collect"):
        items = items.collect()
    if isinstance(items, pa.Array | pa.ChunkedArray) and not pa.types.is_struct(items.type):
        items = pa.table({VALUE: items})
    # The rows of a result have always been items, whose types are inferred again.
    if is_table(items) and not isinstance(items, Records):
        if is_pandas_frame(items):
            return _source_from_frame(items, schema, tasks)
        return _build_source(copy_table(as_table(items)), tasks)
    # Iterating over a data frame yields its column names. `dir` does not make a lazy frame compute.
    if {"columns", "dtypes"}.issubset(dir(items)):
        raise TypeError(
            f"from_items cannot take the rows of a {type(items).__qualname__}. Call its method "
            "compute() or collect() first, or convert it to a PyArrow table"
        )
    return _build_source(list(map(snapshot, items)), tasks)


def _is_column(values: object) -> bool:
    is_array = hasattr(values, "__array__") and getattr(values, "ndim", 1) > 0
    return is_array or isinstance(values, list | tuple | range)


def _combine_columns(columns: Mapping[str, Any]) -> Any:
    """Turn a dictionary of columns into a table, or into rows if it contains Python objects."""
    (first_name, first), *others = columns.items()
    for name, values in others:
        if len(values) != len(first):
            raise ValueError(
                f"all columns must have the same length, but {first_name!r} has {len(first)} "
                f"values and {name!r} has {len(values)}"
            )
    indexes = [values.index for values in columns.values() if hasattr(values, "reset_index")]
    if not all(index.equals(indexes[0]) for index in indexes):
        raise ValueError("the Series have different indexes. Align them in a DataFrame first")
    objects = {name: values for name, values in columns.items() if _has_objects(values)}
    arrays = {
        column_name(name): infer_array(name, values)
        for name, values in columns.items()
        if name not in objects
    }
    if not objects:
        return pa.table(arrays)
    # As rows, the objects are treated like any other items. For example, documents stay intact.
    lists = [objects[name] if name in objects else values_of(arrays[name]) for name in columns]
    return [dict(zip(columns, row, strict=True)) for row in zip(*lists, strict=True)]


def _has_objects(values: Any) -> bool:
    """Return True for a column that contains Python objects which Arrow might change."""
    is_typed = hasattr(values, "__array__") and str(getattr(values, "dtype", "")) != "object"
    return not is_typed and set(map(type, values)) - {type(None)} not in _SCALAR_COLUMNS


def _source_from_frame(frame: Any, schema: Columns | None, tasks: int) -> Source:
    declared = () if schema is None else declared_schema(schema)
    json_columns = [field.name for field in declared if field.type in (JSON, pa.string())]
    table = from_traced_frame(frame, json_columns)
    for index, (field, column) in enumerate(zip(table.schema, table.columns, strict=True)):
        # pandas never changes strings in place, but a slice of them would be sent with the rest.
        if not is_text(field.type) or column.get_total_buffer_size() > 2 * column.nbytes:
            table = table.set_column(index, field, copy_table(table.select([index]))[0])
    documents = copy_document_columns(frame, table)

    def with_documents(names: Collection[str]) -> Source:
        chosen = {name: values for name, values in documents.items() if name.lower() in names}
        encoded = table
        for name, array in encode_columns(chosen).items():
            encoded = encoded.set_column(table.column_names.index(name), name, array)
        return _build_source(encoded, tasks)

    return replace(
        _build_source(table, tasks), with_documents=with_documents if documents else None
    )


def _build_source(data: list[Any] | pa.Table, tasks: int) -> Source:
    has_rows = isinstance(data, list)
    inferred = sample_column = None
    size = ROW_BYTES * len(data)
    with suppress(BadQuery):  # Items that Arrow cannot store can still be passed to a function.
        table = chunk_to_table(rows_to_chunk(data)) if isinstance(data, list) else data
        inferred = unify_schemas([table.schema] if data or not has_rows else [])
        size = table.nbytes
        sample_column = partial(_sample_column, table[:SAMPLE_ROWS])
    count = max(1, min(tasks, len(data)))
    ends = pairwise(len(data) * number // count for number in range(count + 1))
    step = Read(partial(decoding.items, data), has_rows, None if has_rows else inferred)
    inputs = [f"raw://{start}-{end}" for start, end in ends]
    statistics = statistics_from_size(size, len(data))
    return Source(
        "items",
        inputs,
        step,
        schema=inferred,
        is_files=False,
        statistics=statistics,
        sample_column=sample_column,
    )


def _sample_column(table: pa.Table, name: str) -> list[Any]:
    has_text = name in table.column_names and is_text(table[name].type)
    return values_of(table[name]) if has_text else []
