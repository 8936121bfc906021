"""The ranges of a sort: tasks contribute samples of their keys, and the next stage cuts by all."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise

import numpy as np
import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.hashing import grouped
from peerdisco.dataflow.columns.ranges import table_labels
from peerdisco.dataset.execution.spool import deserialized, serialized
from peerdisco.dataset.plan.exchanges import Ranges
from peerdisco.dataset.plan.sql_steps import KEY
from peerdisco.functions.contributions import contribute, contributions, total

SAMPLE_KEYS, SAMPLE_BYTES, KEY_BYTES = 512, 256 << 10, 8 << 10
"""The most that a task samples, and how much of each key counts."""
RANGE_BYTES, RANGES_MIN = 4 << 20, 16
"""The size of a range, and their least number, as far as the job has partitions."""
GATHERED_BYTES = 16 << 20
"""Rows are cut when they have this size, so that the pieces are not tiny."""
WEIGHT = "weight"


def sampling(step: Ranges, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Pass on tables with rows, and contribute keys at equal distances that weigh as all do."""
    keys: list[bytes] = []
    distance, rows, size = 1, 0, 0
    for table in tables:
        most = min(SAMPLE_KEYS, SAMPLE_BYTES / min(KEY_BYTES, table[KEY].nbytes / len(table)))
        while (rows + len(table)) // distance > most:
            keys, distance = keys[::2], 2 * distance
        picked = table[KEY].take(np.arange(-rows % distance, len(table), distance))
        keys += compute.binary_slice(picked, 0, KEY_BYTES).to_pylist()
        rows, size = rows + len(table), size + table.nbytes
        yield table
    if keys:
        sample = pa.table({KEY: keys, WEIGHT: [size / len(keys)] * len(keys)})
        contribute(step.name, size, serialized(sample))


def bounds_of(step: Ranges, partitions: int) -> pa.Table:
    """The keys between which all sampled tasks have about equally many bytes."""
    samples = list(map(deserialized, contributions(step.name)))
    if not samples:
        return pa.table({KEY: pa.array([], pa.binary())})
    sample = pa.concat_tables(samples).sort_by([(KEY, "ascending"), (WEIGHT, "ascending")])
    count = min(partitions, max(RANGES_MIN, total(step.name) // RANGE_BYTES))
    below = np.cumsum(sample[WEIGHT].to_numpy())
    return sample.select([KEY]).take(
        np.searchsorted(below, below[-1] * np.arange(1, count) / count)
    )


def cut(tables: Iterable[pa.Table], bounds: pa.Table) -> Iterator[tuple[int, pa.Table]]:
    """Yield pieces of tables with the number of their range."""
    for table in _gathered(tables):
        if not len(table):
            yield 0, table
            continue
        order, ends = grouped(table_labels(bounds, table.select([KEY])), len(bounds) + 1)
        ordered = table.take(order)
        for label, (start, end) in enumerate(pairwise([0, *ends])):
            if start < end:
                yield label, ordered[start:end]


def _gathered(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    held, size = [], 0
    for table in tables:
        held.append(table)
        if (size := size + table.nbytes) >= GATHERED_BYTES:
            yield pa.concat_tables(held)
            held, size = [], 0
    if held:
        yield pa.concat_tables(held)
