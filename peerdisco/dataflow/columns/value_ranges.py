"""Derives facts about column values from the statistics in a Parquet footer."""

from collections.abc import Iterator
from typing import Any

from peerdisco.dataflow.columns.statistics import trusted_statistics

EXACT_FLOAT_MAX = 1 << 53
"""A double holds every integer up to this magnitude."""
_NANOSECONDS_MAX = (1 << 63) - 1
_NANOSECONDS_PER_UNIT = {"milliseconds": 10**6, "microseconds": 10**3}


def empty_columns(metadata: Any) -> set[str]:
    """Return the lower-case names of the flat columns that contain nothing but nulls."""
    return {
        column.name.lower()
        for number, column in enumerate(metadata.schema)
        if column.path == column.name and all(map(_is_all_null, _chunks(metadata, number)))
    }


def columns_with_large_values(metadata: Any) -> set[str]:
    """Find the columns whose values might not survive a conversion to a wider type.

    Returns their paths, such as `home.zip`.

    These contain integers that a double would round, or timestamps beyond the range of
    nanoseconds. List items have the path of their list.
    """
    paths = set()
    for number, column in enumerate(metadata.schema):
        if column.physical_type != "INT64":
            continue
        least, most = _safe_range(str(column.logical_type))
        chunks = _chunks(metadata, number)
        if not all(_is_within(metadata, chunk, least, most) for chunk in chunks):
            paths.add(column.path.replace(".list.element", ""))
    return paths


def _safe_range(logical_type: str) -> tuple[int, int]:
    most = EXACT_FLOAT_MAX
    for unit, nanoseconds in _NANOSECONDS_PER_UNIT.items():
        if unit in logical_type:
            most = _NANOSECONDS_MAX // nanoseconds
    # The largest unsigned integers are stored as negative ones.
    return (0 if "isSigned=false" in logical_type else -most), most


def _is_within(metadata: Any, chunk: Any, least: int, most: int) -> bool:
    statistics = trusted_statistics(metadata, chunk)
    if statistics is None:
        return _is_all_null(chunk)
    return all(least <= value <= most for value in (statistics.min_raw, statistics.max_raw))


def has_trusted_bounds(metadata: Any, chunk: Any) -> bool:
    """Return True if a column chunk's minimum and maximum are trusted, or it has only nulls."""
    if trusted_statistics(metadata, chunk) is not None:
        return True
    return chunk.statistics is not None and _is_all_null(chunk)


def _is_all_null(chunk: Any) -> bool:
    statistics = chunk.statistics
    nulls = 0 if statistics is None else statistics.null_count
    return bool(nulls == chunk.num_values)


def _chunks(metadata: Any, column: int) -> Iterator[Any]:
    for group in range(metadata.num_row_groups):
        yield metadata.row_group(group).column(column)
