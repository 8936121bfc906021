"""The forms in which functions get and give batches.

pandas and numpy have no place for some things that a table holds: a null beside NaN, a zone, a map.
So values that a function gives back as it got them are taken from the table again.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterator, Mapping, Sequence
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
from peerdisco.dataset.tables.json_shapes import shape_of
from peerdisco.dataset.tables.rows import (
    Chunk,
    chunk_of,
    column_name,
    exact_array,
    guessed_array,
    is_never_guessed,
    rows_of,
    table_of,
)
from peerdisco.dataset.tables.schemas import VALUE
from peerdisco.errors import BadQuery

_NULL, _NAN = np.array([0x7FFD_1500_0000_0000, 0x7FFD_2A00_0000_0000], "u8").view("f8")
"""Stand for null and for NaN. Both are NaN, with a payload that survives in 32 bits, too."""


def _marked(table: pa.Table) -> pa.Table:
    for place, (field, column) in enumerate(zip(table.schema, table.columns, strict=True)):
        if types.is_floating(field.type) and (column.null_count or _has_nan(column)):
            null, nan = (pa.scalar(mark).cast(field.type) for mark in (_NULL, _NAN))
            marked = compute.if_else(compute.is_nan(column), nan, column).fill_null(null)
            table = table.set_column(place, field, marked)
    return table


def _has_mark(values: Any, mark: float) -> Any:
    return np.abs(np.asarray(values, "f8")).view("u8") == np.float64(mark).view("u8")


def _numpy(column: Any) -> Any:
    if types.is_fixed_size_list(column.type) and not column.null_count:
        inner = _numpy(pa.chunked_array([column.combine_chunks().flatten()]))
        return inner.reshape(len(column), column.type.list_size, *inner.shape[1:])
    if (types.is_integer(column.type) and column.null_count) or has_json(column.type):
        return np.fromiter(column.to_pylist(), object, len(column))  # floats would round integers
    return np.array(column.to_numpy())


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
    "pandas": lambda table: to_frame(_marked(table)),
    "polars": _polars,
    "numpy": lambda table: dict(
        zip(table.column_names, map(_numpy, _marked(table).columns), strict=True)
    ),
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
        self._with_nan = [n for n in table.column_names if form == "pandas" and _has_nan(table[n])]

    def returned(self, result: Any) -> Iterator[pa.Table]:
        """Copy what the function has made: a table, columns, rows, or a generator of such."""
        if isinstance(result, Iterator) and not is_table(result):
            yield from chain.from_iterable(map(self.returned, result))
        elif isinstance(result, list):
            chunk = chunk_of(result)
            table = table_of(Chunk(chunk.columns | self._unchanged(chunk.columns), len(chunk)))
            yield self._unmarked(table)
        elif isinstance(result, Mapping | np.ndarray):
            named = dict(result) if isinstance(result, Mapping) else {VALUE: result}
            renamed = {n: own for n in named for own, a in self._arrays.items() if named[n] is a}
            named |= self._unchanged(named)
            table = pa.table({column_name(n): guessed_array(n, v) for n, v in named.items()})
            yield copied(self._unmarked(table, renamed))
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
            yield copied(self._unmarked(self._of_frame(result)))

    def _of_frame(self, frame: Any) -> pa.Table:
        is_frame = type(frame).__name__ == "DataFrame" and (self._fragile or self._with_nan)
        if not is_frame or len(set(frame.columns)) < len(frame.columns):
            return as_table(frame)
        columns = {name: frame[name] for name in frame.columns if isinstance(name, str)}
        unchanged = self._unchanged(columns)
        for name in filter(columns.__contains__, self._with_nan):  # pandas makes null of any NaN
            if (values := columns[name].to_numpy()).dtype in ("f4", "f8"):
                unchanged[name] = pa.array(values, mask=np.isnan(values) & ~_has_mark(values, _NAN))
        if unchanged and hasattr(frame, "assign"):  # pandas might not convert them at all
            frame = frame.copy(deep=False)
            frame[list(unchanged)] = None
        table = as_table(frame)
        for name, column in unchanged.items():
            table = table.set_column(table.column_names.index(name), name, column)
        return table

    def _unmarked(self, table: pa.Table, renamed: Mapping[str, str] | None = None) -> pa.Table:
        """Give the columns that the function has got their nulls and their zones again."""
        for place, (name, column) in enumerate(zip(table.schema.names, table.columns, strict=True)):
            own = (renamed or {}).get(name, name)
            if own not in self._table.schema.names or self._form not in ("numpy", "pandas"):
                continue
            zone = self._form == "numpy" and getattr(self._table[own].type, "tz", None)
            if zone and types.is_timestamp(column.type) and not column.type.tz:
                zoned = column.cast(pa.timestamp(column.type.unit, zone))
                table = table.set_column(place, name, zoned)
            elif self._table[own].null_count and _has_nan(column):
                is_null = _has_mark(column.to_numpy(), _NULL)
                table = table.set_column(place, name, compute.if_else(is_null, None, column))
        return table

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
        if any(
            has_json(self._table[name].type) for name in self._fragile
        ):  # it may have been renamed
            others = (name for name in returned if name not in self._table.schema.names)
            found |= {n: a for n in others if (a := _as_json(n, returned[n], JSON)) is not None}
        return found


def _as_json(name: str, values: Any, kind: pa.DataType) -> Any:
    """Changed values in the type of their column, if that is one for JSON and they need it."""
    has_objects = isinstance(values, list) or str(getattr(values, "dtype", "")) == "object"
    if not (has_json(kind) and has_objects):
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
        else bool(getattr(items.type, "tz", None))
        or (types.is_primitive(items.type) and items.null_count > 0)
        or _has_nan(items)
        for items in inner_arrays(array)
    )
