"""Uses the statistics of a Parquet row group to decide whether it can contain matching rows.

`trusted_statistics` decides which minimums and maximums are believed. Any code that skips rows or
files because of a footer, or lets DuckDB do so, must obtain the bounds from that function.
"""

import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

type Bound = tuple[str, str, Any]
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
    metadata: Any,
    number: int,
    columns: Iterable[int] | None = None,
) -> bool:
    """Return False if no row of a file's row group `number` can satisfy all bounds.

    `constants` are partition values. `columns` saves time for a wide table: only the columns with
    these indexes are inspected.
    """
    group = metadata.row_group(number)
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
                statistics = trusted_statistics(metadata, by_path[column])
                if statistics is None:
                    continue
                least, most = statistics.min, statistics.max
            else:
                least = most = constants[column]
            if excludes(least, most, value):
                return False
    return True


def _excludes_all(least: Any, most: Any, keys: Any) -> bool:
    position = bisect_left(keys, least)
    return position == len(keys) or bool(most < keys[position])


def trusted_statistics(metadata: Any, chunk: Any) -> Any | None:
    """Return the statistics of a file's column chunk, or None unless their bounds can be trusted.

    Arrow itself hides the bounds whose sort order is undefined. A minimum above the maximum shows
    that the writer used the wrong order, as Polars 0.20 did for unsigned integers, or that it left
    out a long maximum.
    """
    with suppress(*_UNKNOWN):
        statistics = chunk.statistics
        if statistics.has_min_max and not _is_from_faulty_writer(metadata, statistics):
            least, most = _comparable_bounds(statistics)
            return statistics if least <= most else None
    return None


def _comparable_bounds(statistics: Any) -> tuple[Any, Any]:
    """Return the bounds in a form that has the column's order, and that Python can always hold."""
    kind = statistics.logical_type.type
    if kind in ("INT", "DECIMAL"):  # Raw unsigned integers and decimals have another order.
        return statistics.min, statistics.max
    return statistics.min_raw, statistics.max_raw


def _is_from_faulty_writer(metadata: Any, statistics: Any) -> bool:
    """Return True if the bounds may be wrong even though they are in order.

    Before version 1.10, parquet-mr compared the bytes of decimals as signed numbers. fastparquet
    stores the first and the last category of a categorical column, whatever their values are.
    """
    writer = metadata.created_by or ""
    if writer.startswith("fastparquet"):
        return b'"categorical"' in (metadata.metadata or {}).get(b"pandas", b"")
    is_bytes = statistics.physical_type.endswith("BYTE_ARRAY")
    is_decimal = is_bytes and statistics.logical_type.type == "DECIMAL"
    return is_decimal and bool(re.match(r"parquet-mr($| \(| version 1\.\d\.)", writer))
