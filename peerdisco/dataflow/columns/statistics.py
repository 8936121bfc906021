"""Uses the statistics of a Parquet row group to decide whether it can contain matching rows."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

Bound = tuple[str, str, Any]
"""A column, an operator and a value."""
AMONG = "among sorted keys"
"""An internal operator, whose value is an ascending list."""

_EXCLUDES: dict[str, Callable[[Any, Any, Any], bool]] = {
    "=": lambda least, most, value: value < least or most < value,
    "<": lambda least, _, value: least >= value,
    "<=": lambda least, _, value: least > value,
    # Statistics leave NaN out, which in SQL is above all numbers.
    ">": lambda _, most, value: most <= value and not isinstance(most, float),
    ">=": lambda _, most, value: most < value and not isinstance(most, float),
}
_UNKNOWN = (AttributeError, KeyError, TypeError, ValueError, ArithmeticError, NotImplementedError)
"""Statistics may be missing, of another type, or of one that this pyarrow cannot decode."""


def may_hold(
    bounds: Iterable[Bound],
    constants: Mapping[str, object],
    group: Any,
    columns: Iterable[int] | None = None,
) -> bool:
    """Return False if no row of the group can satisfy all bounds. `constants` are partition values.

    `columns` saves time for a wide table: only the columns with these indexes are inspected.
    """
    chunks = map(group.column, range(group.num_columns) if columns is None else columns)
    by_path: dict[str, Any] = {}
    for chunk in chunks:  # the column "a.b" and the field b of a have the same path
        by_path[chunk.path_in_schema] = None if chunk.path_in_schema in by_path else chunk
    for column, operator, value in bounds:
        excludes = _excludes_all if operator == AMONG else _EXCLUDES.get(operator)
        if excludes is None:
            raise ValueError(f"unknown operator {operator!r}: use one of {', '.join(_EXCLUDES)}")
        with suppress(*_UNKNOWN):
            if column in by_path:
                statistics = by_path[column].statistics
                least, most = statistics.min, statistics.max
            else:
                least = most = constants[column]
            if excludes(least, most, value):
                return False
    return True


def _excludes_all(least: Any, most: Any, keys: Any) -> bool:
    position = bisect_left(keys, least)
    return position == len(keys) or bool(most < keys[position])


def has_misordered_bounds(metadata: Any) -> bool:
    """Return True if a file has columns whose minimum and maximum may be wrong.

    Before version 1.10, parquet-mr compared the bytes of decimals as signed numbers. fastparquet
    stores the first and the last category of a categorical column, whatever their values are.
    """
    if (metadata.created_by or "").startswith("fastparquet"):
        return b'"categorical"' in (metadata.metadata or {}).get(b"pandas", b"")
    if not re.match(r"parquet-mr($| \(| version 1\.\d\.)", metadata.created_by or ""):
        return False
    decimals = (column for column in metadata.schema if column.logical_type.type == "DECIMAL")
    return any(column.physical_type.endswith("BYTE_ARRAY") for column in decimals)
