"""Rows as Python objects and as tables, and the forms in which functions get and give batches."""

from __future__ import annotations

import dataclasses
import pickle
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from importlib import import_module
from itertools import chain, repeat
from typing import Any

import cloudpickle
import numpy as np
import pyarrow as pa

from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.columns import is_table
from peerdisco.dataflow.columns.arrays import array_of, values_of
from peerdisco.dataflow.columns.frames import to_frame
from peerdisco.dataflow.columns.tables import as_table, copied
from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.snapshot_records import take_chunk
from peerdisco.dataset.engine import batch_rows
from peerdisco.dataset.schemas import FILLER, VALUE, Wanted, conformed, is_wanted, names_of, unified
from peerdisco.errors import BadQuery
from peerdisco.native import types_of

OBJECTS_MAX = 1 << 14
"""The most rows that are Python objects at a time, so that they stay in the processor's cache."""
PICKLES = pa.schema([("peerdisco: pickles", pa.large_binary())])
"""Objects on their way from one function to another."""


def rows_of(table: pa.Table) -> Iterator[Any]:
    """Yield each row as a dictionary, or bare if the only column is `value`."""
    names = names_of(table.schema)
    for start in range(0, len(table), OBJECTS_MAX):
        part = table.slice(start, OBJECTS_MAX)
        values = [values_of(part[name]) for name in names]
        rows = zip(*values, strict=True) if names else repeat((), len(part))
        yield from values[0] if names == [VALUE] else map(dict, map(zip, repeat(names), rows))


def in_tables(rows: Iterable[Any], convert: Callable[[list[Any]], pa.Table]) -> Iterator[pa.Table]:
    """Convert rows a chunk at a time, each as it was when its function gave it."""
    pairs, count = zip(rows, repeat(None)), 1
    while chunk := take_chunk(pairs, count):
        table = convert(columns(chunk)[0])
        yield table
        count = min(8 * count, batch_rows(table), OBJECTS_MAX)  # later rows may be larger


def table_of(
    rows: Sequence[Any], wanted: Wanted = None, declared: Iterable[pa.Field] = ()
) -> pa.Table:
    """Make a table of the wanted columns of rows. Raises BadQuery."""
    kinds = types_of(rows)
    if kinds == {str} and is_wanted(VALUE, wanted):
        return pa.Table.from_arrays([pa.array(rows, pa.string())], [VALUE])
    if kinds != {dict}:
        rows = list(map(_as_mapping, rows))
    names = dict.fromkeys(chain.from_iterable(rows))
    types = {one.name: one.type for one in declared if _is_never_guessed(one.type)}
    arrays = {
        name: _array(name, [row.get(name) for row in rows], types.get(name))
        for name in map(_name, names)
        if is_wanted(name, wanted)
    }
    return pa.table(arrays or {FILLER: pa.nulls(len(rows))})


def _is_never_guessed(kind: pa.DataType) -> bool:
    inner = (kind.field(number).type for number in range(kind.num_fields))
    return kind == pa.uint64() or pa.types.is_map(kind) or any(map(_is_never_guessed, inner))


def _as_mapping(row: Any) -> Mapping[str, Any]:
    if isinstance(row, Mapping):
        return row
    if dataclasses.is_dataclass(row) and not isinstance(row, type):
        return dataclasses.asdict(row)
    return row._asdict() if hasattr(row, "_fields") else {VALUE: row}


def _name(key: object) -> str:
    if not isinstance(key, str):
        raise BadQuery(f"the keys of a row name its columns, so they are strings; got {shown(key)}")
    return key


def _array(name: str, values: Any, kind: pa.DataType | None = None) -> Any:
    if kind is not None:
        with suppress(pa.ArrowException, OverflowError, TypeError, KeyError):
            array = pa.array(values, kind)  # it would cut 1.5 to 1
            if any(array.to_pylist(maps_as_pydicts=how) == values for how in (None, "strict")):
                return array
    if isinstance(values, pa.Array | pa.ChunkedArray):
        return values
    if isinstance(values, np.ndarray) and values.ndim > 1:
        inner = _array(name, values.reshape(-1, *values.shape[2:]))
        return pa.FixedSizeListArray.from_arrays(inner, values.shape[1])
    if isinstance(values, np.ndarray) and not values.dtype.hasobject:
        return pa.array(values)
    if hasattr(values, "to_frame"):  # a Series
        return as_table(values.to_frame(VALUE))[VALUE]
    if isinstance(values, str | bytes | Mapping) or not isinstance(values, Iterable):
        raise BadQuery(
            f"the column {name!r} needs a value for each row; got {shown(values)}. To give one "
            "row, return it in a list"
        )
    try:
        return array_of(values := list(values))
    except ValueError as error:
        kinds = " and ".join(sorted({type(one).__name__ for one in values if one is not None}))
        raise BadQuery(
            f"the column {name!r} has {kinds}, which fit no one type: {error}. Convert its values "
            "with map; a dictionary gives a row several columns"
        ) from None


def pickled(rows: Iterable[Any]) -> Iterator[pa.Table]:
    """Pack any objects into tables of the schema `PICKLES`."""

    def convert(some: list[Any]) -> pa.Table:
        return pa.table([[cloudpickle.dumps(some), *repeat(None, len(some) - 1)]], schema=PICKLES)

    return in_tables(rows, convert)


def unpickled(tables: Iterable[pa.Table]) -> Iterator[Any]:
    """The objects that `pickled` has packed, in a task of the same query."""
    for table in filter(len, tables):
        for data in table[0].drop_null():
            yield from pickle.loads(data.as_py())  # noqa: S301 - of the user's own functions


def concatenated(tables: Sequence[pa.Table]) -> pa.Table:
    """One table of several, whose types may differ. Raises BadQuery."""
    if len(tables) == 1:
        return tables[0]
    schema = unified(table.schema for table in tables)
    return pa.concat_tables(conformed(table, schema) for table in tables)


def _numpy(column: Any) -> Any:
    if pa.types.is_fixed_size_list(column.type) and not column.null_count:
        inner = _numpy(pa.chunked_array([column.combine_chunks().flatten()]))
        return inner.reshape(len(column), column.type.list_size, *inner.shape[1:])
    if pa.types.is_integer(column.type) and column.null_count:  # floats would round them
        return np.array(column.to_pylist(), object)
    return np.array(column.to_numpy())


FORMATS: dict[str, Callable[[pa.Table], Any]] = {
    "arrow": lambda table: table,
    "pandas": to_frame,
    "polars": lambda table: import_module("polars").from_arrow(table),
    "numpy": lambda table: {name: _numpy(table[name]) for name in table.column_names},
    "rows": lambda table: list(rows_of(table)),
}
"""How a function gets a batch."""


def returned_tables(result: Any) -> Iterator[pa.Table]:
    """Copy what a function has made of a batch: a table, columns, rows, or a generator of such."""
    if isinstance(result, Iterator) and not is_table(result):
        yield from chain.from_iterable(map(returned_tables, result))
    elif isinstance(result, list):
        yield table_of(result)
    elif isinstance(result, Mapping | np.ndarray):
        named = result if isinstance(result, Mapping) else {VALUE: result}
        yield copied(pa.table({_name(name): _array(name, one) for name, one in named.items()}))
    elif hasattr(result, "to_frame"):
        raise BadQuery(
            "a Series may be a row or a column: return [series.to_dict()] for one row, with the "
            "keys of its group among its values, or {'name': series} for a column"
        )
    elif not is_table(result):
        raise BadQuery(
            "a function of batches returns a table, a dictionary of columns or a list of rows; "
            f"got {shown(result)}"
        )
    elif getattr(result, "shape", None) != (0, 0):
        yield copied(as_table(result))
