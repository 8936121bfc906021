"""Sorting columns together. `ordering.py` sorts what does not fit into memory."""

from __future__ import annotations

from typing import Any

from peerdisco import native


def sorted_columns(*columns: list[Any]) -> tuple[list[Any], ...]:
    """Columns in the order of the first, equal parts as they came. Raises TypeError without one."""
    if native.loops is not None and (done := native.loops.sort(*columns)) is not None:
        return done
    first = columns[0]
    order = sorted(range(len(first)), key=first.__getitem__)
    return tuple(list(map(column.__getitem__, order)) for column in columns)
