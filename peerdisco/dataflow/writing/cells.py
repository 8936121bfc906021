"""Converts records to table rows, and values to text or JSON cells.

`texts.py` and `parquet.py` write the results.
"""

import dataclasses
import math
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from operator import is_
from typing import Any

from peerdisco.dataflow.collect import CHUNK_BYTES, CHUNK_RECORDS, entry_bytes
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.snapshot_records import PairColumns

COLUMNS = ("key", "value")
"""The columns of pairs, unless the user names others."""
NUMBERS = frozenset({int, float, bool})
_SIMPLE = NUMBERS | {str, bytes, type(None)}


class NotFinite(ValueError):
    """A number is NaN or infinite, which JSON cannot hold."""


def chunks_of(records: Iterable[Any]) -> Iterator[list[Any]]:
    """Split records into lists of limited memory."""
    rest = iter(records)
    count = 1
    while chunk := list(islice(rest, count)):
        yield chunk
        count = max(1, min(2 * count, CHUNK_BYTES // entry_bytes(chunk, chunk), CHUNK_RECORDS))


def row_of(record: Any, columns: Sequence[str]) -> tuple[Any, ...]:
    """Convert a record to a row with one field for each column. Raises BadRecord."""
    if isinstance(record, str):
        fields = record.removesuffix("\n").split("\t", len(columns) - 1)
        return (*fields, *[None] * (len(columns) - len(fields)))
    row = record if len(columns) == len(record) else tuple(chain(*map(_spread, record)))
    if len(row) != len(columns):
        raise BadRecord(
            f"the record {record!r:.100} has {len(row)} fields, but there are "
            f"{len(columns)} columns: {', '.join(columns)}"
        )
    return row


def columns_of(records: Sequence[Any], columns: Sequence[str]) -> Sequence[Sequence[Any]]:
    """Convert records to rows as `row_of` does, and return the values by column.

    Raises BadRecord.
    """
    if isinstance(records, PairColumns):
        if len(columns) == len(COLUMNS):
            return records.keys, records.values
        records = list(zip(records.keys, records.values, strict=True))
    if set(map(type, records)) != {tuple} or set(map(len, records)) != {len(columns)}:
        records = [row_of(record, columns) for record in records]
    return list(zip(*records, strict=True)) or [()] * len(columns)


def _spread(part: Any) -> Sequence[Any]:
    return part if isinstance(part, tuple | list) else (part,)


def selects(columns: Sequence[str], own: Sequence[str]) -> bool:
    """Return True if `columns` selects some of a table's `own` columns instead of renaming all."""
    return columns == COLUMNS or set(columns) <= set(own)


def with_columns(table: Any, columns: Sequence[str]) -> Any:
    """Select the named columns of a table, or else rename all its columns. Raises BadRecord."""
    if selects(columns, table.column_names):
        return table if columns == COLUMNS else table.select(list(columns))
    if len(columns) != table.num_columns:
        raise BadRecord(
            f"the result has {table.num_columns} columns: {', '.join(table.column_names)}; got "
            f"{len(columns)} names: {', '.join(columns)}"
        )
    own = table.column_names
    for old, new in zip(own, columns, strict=True):
        if new != old and new in own:
            unknown = next(name for name in columns if name not in own)
            raise BadRecord(
                f"the result has no column {unknown!r}, and renaming its columns "
                f"({', '.join(own)}) in order would call {old!r} {new!r}, which is already the "
                "name of another column. Correct the name to select columns, or rename them where "
                "the table is created"
            )
    return table.rename_columns(list(columns))


def texts_of(values: Sequence[Any], missing: str) -> Sequence[str]:
    """Format a column with `as_text`, and None as `missing`; common types take a fast path."""
    kinds = set(map(type, values))
    if kinds == {str}:
        return values
    if kinds <= NUMBERS:
        return list(map(str, values))
    if kinds == {bytes}:
        with suppress(UnicodeDecodeError):
            return list(map(bytes.decode, values))
    return [missing if value is None else as_text(value) for value in values]


def as_text(value: Any) -> str:
    """Format a value as a field of a text or CSV file. Raises BadRecord."""
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    return str(_without_arrays(value))


def _without_arrays(value: Any) -> Any:
    """Replace arrays with lists at any depth, since an array's text is shortened and rounded.

    A value without arrays is returned as it is. Raises BadRecord.
    """
    if type(value) in _SIMPLE:
        return value
    if isinstance(value, list | tuple | deque):
        items = list(map(_without_arrays, value))
        if all(map(is_, items, value)):
            return value
        return tuple(items) if isinstance(value, tuple) else items
    if (fields := _fields(value)) is not None:
        plain = {name: _without_arrays(item) for name, item in fields.items()}
        return value if all(map(is_, plain.values(), fields.values())) else plain
    return _without_arrays(_elements(value)) if _is_array(value) else value


def _fields(value: Any) -> dict[Any, Any] | None:
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return value if isinstance(value, dict) else None


def _is_array(value: Any) -> bool:
    """Return True for an array, column or table of any library, but not for a NumPy scalar."""
    if hasattr(type(value), "to_pylist"):  # arrays of Arrow have no shape
        return True
    shape = getattr(value, "shape", None)
    return isinstance(shape, tuple) and bool(shape) and hasattr(type(value), "__getitem__")


def _elements(array: Any) -> Any:
    """Convert an array to a list, or a labelled Series to a dict. Raises BadRecord for a table."""
    kind = type(array)  # pandas objects have an attribute for each label
    method = next(
        (name for name in ("tolist", "to_list", "to_pylist") if hasattr(kind, name)), None
    )
    if method is None or hasattr(kind, "columns"):
        raise BadRecord(
            f"a {kind.__name__} cannot be saved as one field: yield its content as lists or "
            "dictionaries, or yield a table as Columns(table)"
        )
    elements = getattr(array, method)()
    if not hasattr(kind, "to_dict"):
        return elements
    labels = array.index.tolist()
    if array.index.name is None and labels == list(range(len(labels))):
        return elements
    if len(set(map(str, labels))) < len(labels) or not array.index.is_unique:
        raise BadRecord(
            f"a {kind.__name__} whose labels repeat cannot be saved: yield list(series.items())"
        )
    return dict(zip(labels, elements, strict=True))


def as_json(value: Any) -> Any:
    """Convert a value to JSON-compatible types.

    Unknown types become strings. Raises NotFinite.
    """
    if (fields := _fields(value)) is not None:
        value = fields
    elif _is_array(value):
        value = _elements(value)
    elif hasattr(value, "tolist"):  # numbers of numpy
        value = value.tolist()
    match value:
        case dict():
            return {_as_name(key): as_json(item) for key, item in value.items()}
        case list() | tuple() | set() | frozenset():
            return [as_json(item) for item in value]
        case float() if not math.isfinite(value):
            raise NotFinite(value)
        case None | int() | float() | str():
            return value
        case _:
            return as_text(value)


def _as_name(key: object) -> object:
    return key if key is None or isinstance(key, str | int) else as_text(key)
