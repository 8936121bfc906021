"""The reduce side without `sort=True`: equal records of all inputs, gathered in ascending order.

A function that sorts its records then has nothing left to do, and a list of them holds each one
only once. Records that hardly repeat pass through as they come. Next: `ordering.py`, for jobs that
ask for an order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from peerdisco.dataflow.collect import entry_bytes
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.runs import REPETITIONS_MIN, expand, new_counts, sorted_runs


def gathered_records(batches: Iterable[Batch], memory_bytes_max: int) -> Iterator[Any]:
    """All records; those that occur often come together and in ascending order.

    When distinct ones take more than that much memory, another run begins.
    """
    return chain.from_iterable(_runs(batches, memory_bytes_max))


def _runs(batches: Iterable[Batch], memory_bytes_max: int) -> Iterator[Iterator[Any]]:
    held, size = new_counts(), 0
    for batch in batches:
        keys, values, counts = batch
        is_worth = counts is not None and batch.records >= REPETITIONS_MIN * len(keys)
        before = len(held)
        if is_worth and held.add(list(keys), list(values), list(counts or ())):
            size += (len(held) - before) * entry_bytes(keys, values)
        else:
            yield expand(batch)
        if size > memory_bytes_max:
            yield from map(expand, sorted_runs(held))
            size = 0
    yield from map(expand, sorted_runs(held))
