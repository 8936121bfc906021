"""Prototypes of a job's functions, for `help`: their arguments and return values."""

from collections.abc import Iterable
from typing import Any

type Records = Iterable[tuple[Any, Any]] | None


def map(entry: Any, params: Any) -> Records:  # noqa: A001 - Disco's name
    """Return or yield the key-value pairs for one input entry."""


def partition(key: Any, nr_partitions: int, params: Any) -> int:  # type: ignore[empty-body]
    """Return the number of a key's partition, from 0 to `nr_partitions - 1`."""


def combiner(key: Any, value: Any, buffer: dict[Any, Any], done: bool, params: Any) -> Records:
    """Accumulate a map task's output for a partition in `buffer`, and return what to write.

    In the last call `done` is true, and there is no key and no value.
    """


def reduce(input_stream: Iterable[Any], output_stream: Any, params: Any) -> None:
    """Reduce a partition's records, and write the result with `output_stream.add(key, value)`."""


def reduce2(input_stream: Iterable[Any], params: Any) -> Records:
    """Reduce a partition's records, and return the resulting keys and values."""
