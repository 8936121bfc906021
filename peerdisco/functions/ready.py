"""Maps, reduces, combiners and partition functions that many jobs need."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from peerdisco.dataflow.sums import BOOL_WARNING, add_one, add_up
from peerdisco.functions.task import Task


def noop(*_: Any) -> None:
    """Do nothing."""


def nop_map(entry: Any, params: Any) -> Iterator[Any]:
    """A map that passes its entries on, which must be pairs."""
    del params
    yield entry


def nop_reduce(records: Iterable[Any], out: Any, params: Any) -> None:
    """A reduce that passes its records on."""
    del params
    for key, value in records:
        out.add(key, value)


def sum_combiner(
    key: Any, value: Any, buffer: dict[Any, Any], done: bool, params: Any
) -> Iterable[tuple[Any, Any]] | None:
    """A combiner that adds up the values of each key."""
    del params
    if done:
        return buffer.items()
    if type(value) is int or type(value) is float:  # saves a call for the commonest types
        buffer[key] = buffer.get(key, 0) + value
    else:
        add_one(buffer, key, value)
    return None


def sum_reduce(records: Iterable[tuple[Any, Any]], params: Any) -> Iterable[tuple[Any, Any]]:
    """A reduce that adds up the values of each key."""
    del params
    sums: dict[Any, Any] = {}
    add_up(sums, records)
    if Task.unasked and bool in map(type, sums.values()):
        Task.unasked.warn(BOOL_WARNING)
    return sums.items()


def make_range_partition(low: float, high: float) -> Callable[[Any, int, Any], int]:
    """A partition function for numbers between two limits: all parts are equally wide.

    The keys of each part come before those of the next one. So with `sort=True` the results,
    one after the other, are sorted. NaN is in the last part.
    """
    if not low < high:
        raise ValueError(f"the lower limit must be below the upper one; got {low!r} and {high!r}")

    def partition(key: Any, partitions: int, params: Any) -> int:
        del params
        number = float(key) if isinstance(key, str | bytes) else key
        if number != number or number >= high:
            return partitions - 1
        if number <= low:
            return 0
        part = int((number - low) * partitions / (high - low))
        return min(part, partitions - 1)

    return partition
