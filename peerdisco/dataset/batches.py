"""The forms in which functions get and give batches.

pandas and numpy have no place for some things that a table holds: a null beside NaN, a zone, a map.
So values that a function gives back as it got them are taken from the table again.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from importlib import import_module
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.columns.frames import to_frame
from peerdisco.dataflow.columns.json_types import JSON, has_json
from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, types_within
from peerdisco.dataflow.columns.tables import as_table, copied
from peerdisco.dataflow.errors import shown
from peerdisco.dataset.json_shapes import shape_of
from peerdisco.dataset.rows import (
    Chunk,
    chunk_of,
    column_name,
    exact_array,
    guessed_array,
    is_never_guessed,
    rows_of,
    table_of,
)
from peerdisco.dataset.schemas import VALUE
from peerdisco.errors import BadQuery

_MARK_BITS = 0x7FFD_1500_0000_0000
_MARK = np.array([_MARK_BITS], "u8").view("f8")
"""A NaN whose payload tells it from others, also in 32 bits.

In numpy, where NaN stays NaN, it stands for null; in pandas, where NaN becomes null, for NaN.
"""


def _numpy(column: Any) -> Any:
    if types.is_fixed_size_list(column.type) and not column.null_count:
        inner = _numpy(pa.chunked_array([column.combine_chunks().flatten()]))
        return inner.reshape(len(column), column.type.list_size, *inner.shape[1:])
    if (types.is_integer(column.type) and column.null_count) or has_json(column.type):
        return np.fromiter(column.to_pylist(), object, len(column))  # floats would round integers
    array = np.array(column.to_numpy())
    if types.is_floating(column.type) and column.null_count:
        array[column.is_null().to_numpy()] = _MARK.astype(array.dtype)
    return array


def _pandas(table: pa.Table) -> Any:
    for place, (field, column) in enumerate(zip(table.schema, table.columns, strict=True)):
        if _has_nan(column):
            mark = pa.scalar(_MARK[0]).cast(field.type)
            marked = compute.if_else(compute.is_nan(column), mark, column)
            table = table.set_column(place, field, marked)
    return to_frame(table)


def _polars(table: pa.Table) -> Any:
    for field in table.schema:
        if any(map(types.is_decimal256, types_within(field.type))):  # it would panic
            raise BadQuery(
                f"polars has no type for the column {field.name!r}, which is {field.type}: leave "
                "it out with select, or pass another format="
            )
    return import_module("polars").from_arrow(table)


FORMATS: dict[str, Callable[[pa.Table], Any]] = {
    "arrow": lambda table: table,
    "pandas": _pandas,
    "polars": _polars,
    "numpy": lambda table: {name: _numpy(table[name]) for name in table.column_names},
    "rows": lambda table: list(rows_of(table)),
}
"""How a function gets a batch."""


class Batch:
    """A table, as one call of a function gets it.

    Attributes:
        given: The table in the function's format.
    """

    def __init__(self, table: pa.Table, form: str) -> None:
        self._table, self._form = table, form
        self.given = FORMATS[form](table)
        self._arrays = dict(self.given) if form == "numpy" else {}
        fragile = (name for name in table.column_names if _is_fragile(table[name], form))
        self._fragile = {name: _values(self.given, name) for name in fragile}

    def returned(self, result: Any) -> Iterator[pa.Table]:
        """Copy what the function has made: a table, columns, rows, or a generator of such."""
        if isinstance(result, Iterator) and not is_table(result):
            yield from chain.from_iterable(map(self.returned, result))
        elif isinstance(result, list):
            chunk = chunk_of(result)
            yield table_of(Chunk(chunk.columns | self._unchanged(chunk.columns), len(chunk)))
        elif isinstance(result, Mapping | np.ndarray):
            named = dict(result) if isinstance(result, Mapping) else {VALUE: result}
            named |= self._unchanged(named)
            yield copied(pa.table({column_name(n): self._array(n, v) for n, v in named.items()}))
        elif hasattr(result, "to_frame"):
            raise BadQuery(
                "a Series may be a row or a column: return [series.to_dict()] for one row, with "
                "the keys of its group among its values, or {'name': series} for a column"
            )
        elif not is_table(result):
            raise BadQuery(
                "a function of batches returns a table, a dictionary of columns or a list of rows; "
                f"got {shown(result)}"
            )
        elif getattr(result, "shape", None) != (0, 0):
            yield copied(self._of_frame(result))

    def _of_frame(self, frame: Any) -> pa.Table:
        is_frame = type(frame).__name__ == "DataFrame"
        names = [name for name in self._fragile if is_frame and name in frame.columns]
        unchanged = self._unchanged({name: frame[name] for name in names})
        if unchanged and hasattr(frame, "assign"):  # pandas might not convert them at all
            frame = frame.copy(deep=False)
            frame[list(unchanged)] = None
        table = as_table(frame)
        for name, column in unchanged.items():
            table = table.set_column(table.column_names.index(name), name, column)
        return table

    def _array(self, name: str, values: Any) -> Any:
        names = [one for one, array in self._arrays.items() if values is array or one == name]
        if not (names and isinstance(values, np.ndarray)):
            return guessed_array(name, values)
        if values.dtype in ("f4", "f8"):
            is_null = np.abs(values.astype("f8")).view("u8") == _MARK_BITS
            values = np.ma.masked_array(values, is_null) if is_null.any() else values
        array, zone = guessed_array(name, values), getattr(self._table[names[0]].type, "tz", None)
        is_in_utc = zone and values.dtype.kind == "M" and types.is_timestamp(array.type)
        return array.cast(pa.timestamp(array.type.unit, zone)) if is_in_utc else array

    def _unchanged(self, returned: Mapping[str, Any]) -> dict[str, Any]:
        """An array for each fragile column that has only values which it had, or is still JSON."""
        found = {}
        for name in filter(returned.__contains__, self._fragile):
            fresh = FORMATS[self._form](self._table.select([name]))  # the given may have changed
            rows = _rows_within(returned[name], self._fragile[name], _values(fresh, name))
            if rows is not None:
                found[name] = self._table[name].take(pa.array(rows, pa.int64()))
            elif (array := _as_json(name, returned[name], self._table[name].type)) is not None:
                found[name] = array
        return found


def _as_json(name: str, values: Any, kind: pa.DataType) -> Any:
    """Changed values in the type of their column, if that is one for JSON and they need it."""
    if not has_json(kind) or not isinstance(values, Iterable):
        return None
    values = list(values)
    is_regular = kind == JSON and not has_json(shape_of(name, values).type(name))
    return None if is_regular else exact_array(values, kind)


def _values(batch: Any, name: str) -> list[Any]:
    return list(chunk_of(batch).columns[name] if isinstance(batch, list) else batch[name])


def _rows_within(values: Any, given: list[Any], fresh: list[Any]) -> Sequence[int] | None:
    """The row of each of some values among those `given`, and made again; None if one has none."""
    try:
        own, keys = list(map(_key, values)), list(map(_key, fresh))
    except (TypeError, AttributeError, pickle.PicklingError):
        return None
    by_key = {key: row for row, key in enumerate(keys)}
    if not by_key.keys() >= set(own):
        return None
    # Different values may look alike, as lists with NaN and with null do.
    by_object = {(id(given[row]), key): row for row, key in enumerate(keys)}
    rows = range(len(own)) if own == keys else map(by_key.__getitem__, own)
    found = zip(values, own, rows, strict=True)
    return [by_object.get((id(value), key), row) for value, key, row in found]


def _key(value: Any) -> bytes:
    return pickle.dumps(value.to_list() if hasattr(value, "to_list") else value)


def _is_fragile(column: Any, form: str) -> bool:
    """Whether a column would not come back from a format as it went."""
    kind = column.type
    if form == "arrow" or (form == "polars" and not kind.num_fields):
        return False
    if form == "pandas" and types.is_floating(kind):
        return _has_nan(column)
    if types.is_integer(kind) and (form == "pandas" or (form == "numpy" and not column.null_count)):
        return False
    if is_never_guessed(kind):
        return True
    is_vague = form in ("pandas", "numpy") and bool(kind.num_fields)
    return is_vague and any(map(_has_vague_items, column.chunks))


def _has_nan(column: Any) -> bool:
    return bool(types.is_floating(column.type) and compute.any(compute.is_nan(column)).as_py())


def _has_vague_items(array: Any) -> bool:
    """Whether arrays of numpy, which hold the items of lists, blur some of these."""
    return any(
        _has_vague_items(items)
        if inner_types(items.type)
        else types.is_temporal(items.type)
        or (types.is_primitive(items.type) and items.null_count > 0)
        or _has_nan(items)
        for items in inner_arrays(array)
    )
