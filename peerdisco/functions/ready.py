"""Maps, reduces, combiners and partition functions that many jobs need."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from peerdisco.dataflow.sums import BOOL_WARNING, add_one, add_up
from peerdisco.functions.task import Task


def noop(*_: Any) -> None:
    """Do nothing."""


def nop_map(entry: Any, params: Any) -> Iterator[Any]:
    """Yield each (key, value) pair unchanged. Pass this function as a job's `map`."""
    del params
    yield entry


def nop_reduce(records: Iterable[Any], out: Any, params: Any) -> None:
    """Write each record unchanged. Pass this function as a job's `reduce`."""
    del params
    for key, value in records:
        out.add(key, value)


def sum_combiner(
    key: Any, value: Any, buffer: dict[Any, Any], done: bool, params: Any
) -> Iterable[tuple[Any, Any]] | None:
    """Sum the values of each key within a map task. Pass this function as a job's `combiner`."""
    del params
    if done:
        return buffer.items()
    if type(value) is int or type(value) is float:  # saves a call for the commonest types
        buffer[key] = buffer.get(key, 0) + value
    else:
        add_one(buffer, key, value)
    return None


def sum_reduce(records: Iterable[tuple[Any, Any]], params: Any) -> Iterable[tuple[Any, Any]]:
    """Sum the values of each key. Pass this function as a job's `reduce`."""
    del params
    sums: dict[Any, Any] = {}
    add_up(sums, records)
    if Task.unasked and bool in map(type, sums.values()):
        Task.unasked.warn(BOOL_WARNING)
    return sums.items()


def make_range_partition(low: float, high: float) -> Callable[[Any, int, Any], int]:
    """Return a partition function that splits numeric keys into equally wide ranges.

    The ranges cover `low` to `high` in ascending order, so with `sort=True` the job's results are
    sorted as a whole. Smaller keys go to the first partition. Larger keys and NaN go to the last.

    Example:
        >>> from peerdisco.functions import make_range_partition
        >>> partition = make_range_partition(0, 100)
        >>> [partition(key, 4, None) for key in (10, 60, 500)]
        [0, 2, 3]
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
