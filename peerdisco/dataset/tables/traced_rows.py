"""Keeps each row's original JSON while row functions process the row.

See `json_originals.py`.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import repeat
from typing import Any, NamedTuple

import pyarrow as pa

from peerdisco.dataflow.columns.json_types import verbatim_values
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.tables.json_originals import (
    Original,
    ReturnedJson,
    compare_with_original,
    encode_document,
    is_document,
    list_json_columns,
)
from peerdisco.dataset.tables.rows import OBJECTS_MAX, as_mapping
from peerdisco.dataset.tables.schemas import VALUE, visible_names


class TracedRow(NamedTuple):
    """A row, and the JSON values of the input row that it was computed from, by column name."""

    row: Any
    originals: Mapping[str, Original]


def trace_rows(table: pa.Table, rows: Iterator[Any]) -> Iterator[TracedRow]:
    """Attach the original JSON values to the rows of a table, which are given as Python objects."""
    types = {name: table.field(name).type for name in list_json_columns(table.schema)}
    is_bare = visible_names(table.schema) == [VALUE]
    for start in range(0, len(table), OBJECTS_MAX):
        part = table.slice(start, OBJECTS_MAX)
        columns = [verbatim_values(part[name]) for name in types]
        cells_by_row = zip(*columns, strict=True) if columns else repeat((), len(part))
        for cells, row in zip(cells_by_row, rows, strict=False):
            originals = {
                name: Original(data_type, verbatim, repr(row if is_bare else row[name]))
                for (name, data_type), verbatim in zip(types.items(), cells, strict=True)
            }
            yield TracedRow(row, originals)


def apply_to_traced(
    apply_each: Callable[[Iterable[Any]], Iterable[Iterable[Any]]], traced: Iterable[TracedRow]
) -> Iterator[TracedRow]:
    """Apply a row function, and attach each input row's original JSON to its results.

    `apply_each` yields the results of each row in turn, and may read ahead.
    """
    pending: deque[Mapping[str, Original]] = deque()

    def plain_rows() -> Iterator[Any]:
        for row, originals in traced:
            pending.append(originals)
            yield row

    for results in apply_each(plain_rows()):
        originals = pending.popleft()
        for result in results:
            yield TracedRow(result, originals)


def compare_row(traced: TracedRow) -> Any:
    """Return the row, with a `ReturnedJson` in place of each value that has an original."""
    row = as_mapping(traced.row)
    compared = {}
    for name, value in row.items():
        original = traced.originals.get(name)
        if original is None and is_document(value):  # The column may have been renamed.
            printed = repr(value)
            candidates = traced.originals.values()
            original = next((other for other in candidates if other.printed == printed), None)
        if original is not None:
            compared[name] = compare_with_original(value, original)
    return {**row, **compared} if compared else traced.row


def encode_row(row: Any, documents: Collection[str], input_fields: Iterable[pa.Field]) -> Any:
    """Encode the dictionaries and lists in some of a row's columns as JSON.

    `documents` contains the lowercase names of these columns.

    A column of `input_fields` that contains maps is left to type inference. A function receives a
    map as a list of pairs, which would be encoded as an array instead of an object.
    """
    map_columns = [
        field.name
        for field in input_fields
        if field.name.lower() in documents and any(map(pa.types.is_map, types_within(field.type)))
    ]
    columns = as_mapping(row)
    encoded = {
        name: encode_document(value)
        for name, value in columns.items()
        if isinstance(name, str) and name.lower() in documents and name not in map_columns
    }
    return {**columns, **encoded} if encoded else row


def as_returned(record: Any) -> Any:
    """Undo `compare_row`, so that a bad record is reported as the function has returned it."""
    if type(record) is not dict or ReturnedJson not in map(type, record.values()):
        return record
    return {
        name: value.value if isinstance(value, ReturnedJson) else value
        for name, value in record.items()
    }
