"""The source behind `from_items`, whose rows travel in the job's pack."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.tables import as_table, copied
from peerdisco.dataflow.snapshot_records import copied as snapshot
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import Columns, declared_schema
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sources.statistics import ROW_BYTES, statistics_from_size
from peerdisco.dataset.tables.data_frames import (
    copy_document_columns,
    encode_columns,
    from_traced_frame,
    is_pandas_frame,
)
from peerdisco.dataset.tables.rows import chunk_to_table, rows_to_chunk
from peerdisco.dataset.tables.schemas import unify_schemas
from peerdisco.errors import BadQuery


def items_source(items: Iterable[Any], schema: Columns | None, tasks: int) -> Source:
    """Copy rows or a table into a source. Raises TypeError for an object that is neither."""
    if isinstance(items, str | bytes | Mapping):
        raise TypeError(f"from_items takes a list of rows, or a table; got {items!r:.100}")
    if is_table(items):
        if is_pandas_frame(items):
            return _source_from_frame(items, schema, tasks)
        return _build_source(copied(as_table(items)), tasks)
    # Iterating over a data frame yields its column names. `dir` does not make a lazy frame compute.
    if {"columns", "dtypes"}.issubset(dir(items)):
        raise TypeError(
            f"from_items cannot take the rows of a {type(items).__qualname__}. Call its method "
            "compute() or collect() first, or convert it to a PyArrow table"
        )
    return _build_source(list(map(snapshot, items)), tasks)


def _source_from_frame(frame: Any, schema: Columns | None, tasks: int) -> Source:
    declared = () if schema is None else declared_schema(schema)
    json_columns = [field.name for field in declared if field.type in (JSON, pa.string())]
    table = copied(from_traced_frame(frame, json_columns))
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
    inferred = None
    size = ROW_BYTES * len(data)
    with suppress(BadQuery):  # Items that Arrow cannot store can still be passed to a function.
        table = chunk_to_table(rows_to_chunk(data)) if isinstance(data, list) else data
        inferred = unify_schemas([table.schema] if data or not has_rows else [])
        size = table.nbytes
    count = max(1, min(tasks, len(data)))
    ends = pairwise(len(data) * number // count for number in range(count + 1))
    step = Read(partial(decoding.items, data), has_rows, None if has_rows else inferred)
    inputs = [f"raw://{start}-{end}" for start, end in ends]
    statistics = statistics_from_size(size, len(data))
    return Source("items", inputs, step, schema=inferred, is_files=False, statistics=statistics)
