"""Lossless conversion between Python values and Arrow arrays.

Arrow infers an array's type from its first values and converts the others to that type. For
example, a datetime that follows a date would lose its time. This module rejects such mixtures.
"""

import datetime as dt
from collections.abc import Iterator, Sequence
from decimal import Decimal
from itertools import chain
from numbers import Real
from typing import Any
from uuid import UUID

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.categories import decode_dictionary
from peerdisco.dataflow.values.models import MISSING_TYPES
from peerdisco.native import types_of

PANDAS_TYPES = ("pandas.period", "pandas.interval")
"""The names of the types that pandas adds to Arrow."""

_CHECKED_BY_ARROW = ({int, float, bool, Decimal}, {str, float}, {bytes}, {dt.date})
"""Sets of types that Arrow itself converts safely, so their values need no check."""
_LISTS = (list, tuple, set, np.ndarray)
_KINDS = (
    (str, "text"),
    (bytes | bytearray, "bytes"),
    (dt.date, "dates"),
    (dt.timedelta, "durations"),
    (_LISTS, "lists"),
    (dict, "dictionaries"),
    (UUID, "UUIDs"),
)


def array_of(values: Sequence[Any]) -> pa.Array:
    """Build an Arrow array that preserves these values exactly.

    Raises ValueError if no type can.
    """
    values = list(values)
    if float in (classes := types_of(values)) and not classes <= {float, int, type(None)}:
        present = [None if is_missing(value) else value for value in values]
        # pandas writes NaN for a missing value of any type, but among numbers it is a value.
        is_number = (isinstance(value, Real) and not isinstance(value, bool) for value in present)
        values = values if any(is_number) else present
    first = next((value for value in values if value is not None), None)
    try:
        check_values(values)
        if type(first).__name__ in ("Period", "Interval") and "pandas" in type(first).__module__:
            import pandas as pd

            return pa.array(pd.array(values))
        array = pa.array(values)
        if pa.types.is_timestamp(array.type) and any(map(_has_nanoseconds, values)):
            return pa.array(values, pa.timestamp("ns", array.type.tz))
        if pa.types.is_duration(array.type) and any(map(_has_nanoseconds, values)):
            return pa.array(values, pa.duration("ns"))
    except (pa.ArrowException, OverflowError, TypeError) as error:
        if set(map(type, values)) - {type(None)} == {bool, int}:  # sums of booleans mix both types
            return array_of([None if value is None else int(value) for value in values])
        raise ValueError(str(error)) from error
    return array


def check_values(values: Sequence[Any], *, nanoseconds: bool = True) -> None:
    """Raise ValueError if Arrow would change any of these values to fit them into one array."""
    types = set(map(type, values)) - {type(None)}
    if any(types <= safe_types for safe_types in _CHECKED_BY_ARROW):
        return
    present = [value for value in values if not is_missing(value)]
    kinds = sorted(set(map(_kind, present)))
    if len(kinds) > 1:
        raise ValueError(
            f"it has both {kinds[0]} and {kinds[1]}, but a column can have only one type"
        )
    if kinds == ["times of day with a zone"]:
        raise ValueError("a time of day would lose its zone when converted to Arrow")
    if kinds == ["dates"] and any(value_type.__name__ == "NaTType" for value_type in types):
        raise ValueError("NaT among dates would become the year 1: use None for missing dates")
    if not nanoseconds and any(map(_has_nanoseconds, present)):
        raise ValueError("a time would lose its nanoseconds when converted to Arrow")
    for inner in _inner_values(kinds, present):
        check_values(inner, nanoseconds=False)


def values_of(column: Any) -> list[Any]:
    """Convert a column to Python values. Arrow alone would return a pandas period as a number."""
    if pa.types.is_dictionary(column.type):
        column = decode_dictionary(column)
    if getattr(column.type, "extension_name", "") in PANDAS_TYPES:
        values = column.type.to_pandas_dtype().__from_arrow__(column)
        missing = column.is_null().to_pylist()
        return [None if is_null else value for value, is_null in zip(values, missing, strict=True)]
    if column.type == pa.time64("ns"):
        column = column.cast(pa.time64("us"))  # raises, where `to_pylist` cuts nanoseconds off
    return column.to_pylist()  # type: ignore[no-any-return]  # pyarrow has no types


def _inner_values(kinds: list[str], values: list[Any]) -> Iterator[list[Any]]:
    """Yield the values of each child array of an array of lists or dictionaries."""
    if kinds == ["lists"]:
        yield list(chain.from_iterable(value for value in values if _holds_objects(value)))
    elif kinds == ["dictionaries"]:
        for name in dict.fromkeys(chain.from_iterable(values)):
            yield [value.get(name) for value in values]


def _holds_objects(items: Any) -> bool:
    return not isinstance(items, np.ndarray) or items.dtype.hasobject


def _kind(value: Any) -> str:
    if isinstance(value, dt.datetime | dt.time):
        name = "dates with a time" if isinstance(value, dt.datetime) else "times of day"
        return name if value.tzinfo is None else f"{name} with a zone"
    return next((name for kind, name in _KINDS if isinstance(value, kind)), "numbers")


def is_missing(value: Any) -> bool:
    """Return True if a value is None, NaN, `pandas.NA` or `pandas.NaT`."""
    if isinstance(value, float):
        return value != value
    return value is None or type(value).__name__ in MISSING_TYPES


def _has_nanoseconds(value: Any) -> bool:
    return bool(getattr(value, "nanosecond", 0) or getattr(value, "nanoseconds", 0))
