"""Conversion of Arrow tables to and from the batch formats of users' functions.

NumPy and pandas cannot represent everything that Arrow can, such as null as distinct from NaN, a
time zone, or a map. A column that could lose information this way is called *fragile*. If a
function returns such values unchanged, they are taken from the original table.
"""

import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from importlib import import_module
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.columns.arrays import is_missing
from peerdisco.dataflow.columns.conversion import converted
from peerdisco.dataflow.columns.frames import to_frame
from peerdisco.dataflow.columns.json_types import JSON, has_json
from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, types_within
from peerdisco.dataflow.columns.selecting import take_rows, without_offsets
from peerdisco.dataflow.columns.tables import as_table, copy_table
from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.values.tensors import is_tensor, may_be_tensor, to_numpy
from peerdisco.dataset.tables.former_json import mark_former_json
from peerdisco.dataset.tables.rows import (
    Chunk,
    chunk_to_table,
    column_name,
    exact_array,
    infer_array,
    is_never_inferred,
    iter_rows,
    rows_to_chunk,
)
from peerdisco.dataset.tables.schemas import VALUE, common_column_type
from peerdisco.dataset.tables.traced_columns import TracedColumns
from peerdisco.errors import BadQuery
from peerdisco.native import types_of

_NULL, _NAN = np.array([0x7FFD_1500_0000_0000, 0x7FFD_2A00_0000_0000], "u8").view("f8")
"""Two NaN bit patterns that distinguish null from a real NaN, even after a cast to float32."""


def mark_nulls(table: pa.Table) -> pa.Table:
    """Replace the nulls and NaNs in float columns with two distinguishable kinds of NaN."""
    for index, (field, column) in enumerate(zip(table.schema, table.columns, strict=True)):
        if types.is_floating(field.type) and (column.null_count or _has_nan(column)):
            null, nan = (pa.scalar(mark).cast(field.type) for mark in (_NULL, _NAN))
            marked = compute.if_else(compute.is_nan(column), nan, column).fill_null(null)
            table = table.set_column(index, field, marked)
    return table


def _has_mark(values: Any, mark: float) -> Any:
    return np.abs(np.asarray(values, "f8")).view("u8") == np.float64(mark).view("u8")


def recover_marked_nans(frame: Any, names: Iterable[str]) -> dict[str, pa.Array]:
    """Convert the named float columns to Arrow, keeping real NaNs distinct from nulls.

    Only columns that contain a real NaN are returned. The usual conversion from pandas would turn
    those into nulls.
    """
    arrays = {}
    for name in names:
        if str(frame[name].dtype) in ("float32", "float64"):
            values = frame[name].to_numpy()
            is_real = _has_mark(values, _NAN)
            if is_real.any():
                arrays[name] = pa.array(values, mask=np.isnan(values) & ~is_real)
    return arrays


def _to_numpy(column: Any) -> Any:
    if types.is_fixed_size_list(column.type) and not column.null_count:
        items = [chunk.flatten() for chunk in column.chunks]
        inner = _to_numpy(pa.chunked_array(items, column.type.value_type))
        return inner.reshape(len(column), column.type.list_size, *inner.shape[1:])
    if types.is_fixed_size_list(column.type):  # The items behind a null would turn all into floats.
        arrays = iter(_to_numpy(without_offsets(column).drop_null()))
        is_valid = column.is_valid().to_pylist()
        return np.fromiter((next(arrays) if valid else None for valid in is_valid), object)
    if (types.is_integer(column.type) and column.null_count) or has_json(column.type):
        return np.fromiter(column.to_pylist(), object, len(column))  # floats would round integers
    return np.require(column.to_numpy(), requirements="W")  # Arrow's own memory is read-only.


def _to_polars(table: pa.Table) -> Any:
    for field in table.schema:
        if any(map(types.is_decimal256, types_within(field.type))):  # Polars would panic.
            raise BadQuery(
                f"polars has no type for the column {field.name!r}, which is {field.type}: leave "
                "it out with select, or pass another format="
            )
    return import_module("polars").from_arrow(table)


FORMATS: dict[str, Callable[[pa.Table], Any]] = {
    "arrow": without_offsets,  # The function may select rows itself.
    "pandas": lambda table: to_frame(mark_nulls(table)),
    "polars": _to_polars,
    "numpy": lambda table: dict(
        zip(table.column_names, map(_to_numpy, mark_nulls(table).columns), strict=True)
    ),
    "rows": lambda table: list(iter_rows(table)),
}
"""For each batch format, the function that converts an Arrow table to that format."""


class BatchOriginals:
    """Converts a batch function's results to Arrow, using the original batch as a reference.

    It restores the values that a round trip through the batch format would change.

    Args:
        received: The table in the given format, before any function has changed it.
    """

    def __init__(self, table: pa.Table, batch_format: str, received: Any) -> None:
        self._table = table
        self._form = batch_format
        self._arrays = dict(received) if batch_format == "numpy" else {}
        fragile = (name for name in table.column_names if _is_fragile(table[name], batch_format))
        self._fragile = {name: _values(received, name) for name in fragile}
        self._json_names = [name for name in self._fragile if table[name].type == JSON]
        self._json = TracedColumns(table, {name: self._fragile[name] for name in self._json_names})
        self._with_nan = [
            name
            for name in table.column_names
            if batch_format == "pandas" and _has_nan(table[name])
        ]

    def convert_result(self, result: Any) -> Iterator[pa.Table]:
        """Copy a function's result into Arrow tables.

        The result may be a table, a dictionary of columns, a list of rows, or an iterator of these.
        """
        for table in self._convert(result):
            yield mark_former_json(_with_canonical_json(table), self._json_names)

    def _convert(self, result: Any) -> Iterator[pa.Table]:
        if is_tensor(result):
            result = to_numpy(result)
        if isinstance(result, Iterator) and not is_table(result):
            yield from chain.from_iterable(map(self._convert, result))
        elif isinstance(result, list):
            chunk = rows_to_chunk(result)
            table = chunk_to_table(
                Chunk(chunk.columns | self._recover_columns(chunk.columns), len(chunk))
            )
            yield self._restore_nulls_and_zones(table)
        elif isinstance(result, Mapping | np.ndarray):
            named = dict(result) if isinstance(result, Mapping) else {VALUE: result}
            named |= {name: to_numpy(item) for name, item in named.items() if is_tensor(item)}
            renamed = {
                name: original
                for name in named
                for original, array in self._arrays.items()
                if named[name] is array
            }
            named |= self._recover_columns(named)
            table = pa.table(
                {column_name(name): infer_array(name, values) for name, values in named.items()}
            )
            yield copy_table(self._restore_nulls_and_zones(table, renamed))
        elif hasattr(result, "to_frame"):
            raise BadQuery(
                "the function's result is ambiguous, because a Series may be a row or a column: "
                "return [series.to_dict()] for one row (include the group's keys), or {'name': "
                "series} for a column"
            )
        elif not is_table(result):
            raise BadQuery(
                "a batch function must return a table, a dictionary of columns or a list of rows; "
                f"got {shown(result)}"
            )
        elif getattr(result, "shape", None) != (0, 0):
            is_frame = type(result).__name__ == "DataFrame"
            arrays = self.recover_frame(result) | _convert_tensor_cells(result) if is_frame else {}
            table = convert_frame(result, arrays)
            yield copy_table(self._restore_nulls_and_zones(table))

    def recover_frame(self, frame: Any) -> dict[str, Any]:
        """Return exact Arrow arrays for the columns that the usual conversion would change."""
        if not (self._fragile or self._with_nan) or len(set(frame.columns)) < len(frame.columns):
            return {}
        columns = {name: frame[name] for name in frame.columns if isinstance(name, str)}
        unchanged = self._recover_columns(columns)
        return unchanged | recover_marked_nans(frame, filter(columns.__contains__, self._with_nan))

    def _restore_nulls_and_zones(
        self, table: pa.Table, renamed: Mapping[str, str] | None = None
    ) -> pa.Table:
        """Restore the nulls and time zones that input columns lost in pandas or NumPy."""
        for index, (name, column) in enumerate(zip(table.schema.names, table.columns, strict=True)):
            original = (renamed or {}).get(name, name)
            if original not in self._table.schema.names or self._form not in ("numpy", "pandas"):
                continue
            zone = self._form == "numpy" and getattr(self._table[original].type, "tz", None)
            if zone and types.is_timestamp(column.type) and not column.type.tz:
                zoned = column.cast(pa.timestamp(column.type.unit, zone))
                table = table.set_column(index, name, zoned)
            elif self._table[original].null_count and _has_nan(column):
                is_null = _has_mark(column.to_numpy(), _NULL)
                table = table.set_column(index, name, compute.if_else(is_null, None, column))
        return table

    def _recover_columns(self, returned: Mapping[str, Any]) -> dict[str, Any]:
        """Restore the result columns that lost information in pandas, Polars or NumPy.

        Returns exact Arrow arrays by column name.

        This works if a column contains only values from the input, or still contains JSON.
        """
        arrays = {}
        may_be_renamed = any(has_json(self._table[name].type) for name in self._fragile)
        for name, values in returned.items():
            is_new = name not in self._table.schema.names
            if name in self._json_names or (is_new and may_be_renamed):
                # pandas gives a column of scalars a native type after almost any operation.
                is_series = not is_new and hasattr(values, "to_frame")
                objects = self._list_objects(list(values) if is_series else values)
                array = self._json.restore(name, objects, returned) if objects else None
            else:
                array = self._recover_fragile(name, values) if name in self._fragile else None
            if array is not None:
                arrays[name] = array
        return arrays

    def _recover_fragile(self, name: str, values: Any) -> Any:
        column = self._table[name]
        # Convert again, because the function may have mutated its argument.
        fresh = FORMATS[self._form](self._table.select([name]))
        rows = _find_original_rows(values, self._fragile[name], _values(fresh, name))
        if rows is not None:
            return take_rows(column, pa.array(rows, pa.int64()))
        objects = self._list_objects(values) if has_json(column.type) else None
        return exact_array(objects, column.type) if objects else None

    def _list_objects(self, values: Any) -> list[Any]:
        """Return the Python objects in a column, or nothing if the column has a native type."""
        if not (isinstance(values, list) or str(getattr(values, "dtype", "")) == "object"):
            return []
        if self._form == "pandas":
            return [None if is_missing(value) else value for value in values]
        return list(values)


class Batch(BatchOriginals):
    """Converts the input and the result of one call of a user's batch function.

    Attributes:
        argument: The input table, converted to the function's format.
    """

    def __init__(self, table: pa.Table, batch_format: str) -> None:
        self.argument = FORMATS[batch_format](table)
        super().__init__(table, batch_format, self.argument)


def convert_frame(frame: Any, arrays: Mapping[str, Any]) -> pa.Table:
    """Convert a data frame to a table, using the given Arrow arrays for some of its columns."""
    if arrays and hasattr(frame, "assign"):  # pandas might not convert those columns at all.
        frame = frame.copy(deep=False)
        frame[list(arrays)] = None
    table = as_table(frame)
    for name, array in arrays.items():
        table = table.set_column(table.column_names.index(name), name, array)
    return table


def _convert_tensor_cells(frame: Any) -> dict[str, Any]:
    """Return Arrow arrays for the columns of a pandas frame that have a tensor in each cell."""
    columns = frame.items() if hasattr(frame, "items") else ()
    return {
        name: infer_array(name, [None if is_missing(cell) else cell for cell in cells])
        for name, cells in columns
        if isinstance(name, str) and cells.dtype == object and _has_tensor(cells.tolist())
    }


def _has_tensor(cells: list[Any]) -> bool:
    return any(map(may_be_tensor, types_of(cells))) and any(map(is_tensor, cells))


def _with_canonical_json(table: pa.Table) -> pa.Table:
    """Restore the usual JSON type of columns that Polars has converted to large strings.

    Otherwise a later function would not recognize them as JSON.
    """
    for index, field in enumerate(table.schema):
        if has_json(field.type):
            canonical = common_column_type(field.name, [field.type])
            table = table.set_column(index, field.name, converted(table[index], canonical))
    return table


def list_fragile_columns(table: pa.Table) -> list[str]:
    """Return the names of the columns that a round trip through pandas could change."""
    columns = zip(table.column_names, table.columns, strict=True)
    return [name for name, column in columns if _is_fragile(column, "pandas") or _has_nan(column)]


def _values(batch: Any, name: str) -> list[Any]:
    return list(rows_to_chunk(batch).columns[name] if isinstance(batch, list) else batch[name])


def _find_original_rows(
    values: Any, originals: list[Any], fresh: list[Any]
) -> Sequence[int] | None:
    """Return the input row index of each returned value, or None if any value is new.

    `originals` are the objects that the function received, and `fresh` are unmodified copies.
    """
    try:
        value_keys = list(map(_key, values))
        keys = list(map(_key, fresh))
    except TypeError, AttributeError, pickle.PicklingError:
        return None
    by_key = {key: row for row, key in enumerate(keys)}
    if not by_key.keys() >= set(value_keys):
        return None
    # Prefer object identity, because a list with NaN and a list with null look the same.
    by_object = {(id(originals[row]), key): row for row, key in enumerate(keys)}
    rows = range(len(value_keys)) if value_keys == keys else map(by_key.__getitem__, value_keys)
    matches = zip(values, value_keys, rows, strict=True)
    return [by_object.get((id(value), key), row) for value, key, row in matches]


def _key(value: Any) -> bytes:
    return pickle.dumps(value.to_list() if hasattr(value, "to_list") else value)


def _is_fragile(column: Any, batch_format: str) -> bool:
    """Return True if a round trip through the batch format could change the column."""
    kind = column.type
    if batch_format == "arrow" or (batch_format == "polars" and not kind.num_fields):
        return False
    if types.is_integer(kind) and (
        batch_format == "pandas" or (batch_format == "numpy" and not column.null_count)
    ):
        return False
    if is_never_inferred(kind):
        return True
    may_lose_items = batch_format in ("pandas", "numpy") and bool(kind.num_fields)
    return may_lose_items and any(map(_has_lossy_items, column.chunks))


def _has_nan(column: Any) -> bool:
    return bool(types.is_floating(column.type) and compute.any(compute.is_nan(column)).as_py())


def _has_lossy_items(array: Any) -> bool:
    """Return True if nested values contain what NumPy would lose: nulls, NaNs, zones, dates."""
    return any(
        _has_lossy_items(items)
        if inner_types(items.type)
        else bool(getattr(items.type, "tz", None))
        or (types.is_primitive(items.type) and items.null_count > 0)
        or _has_nan(items)
        or types.is_date(items.type)
        for items in inner_arrays(array)
    )
