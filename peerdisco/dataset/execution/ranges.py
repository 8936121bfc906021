"""Range partitioning for a distributed sort.

Each task publishes a sample of its sort keys. The next stage computes range boundaries from all the
samples, and sends each row to the task that sorts its range.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise
from random import Random
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.hashing import group_rows
from peerdisco.dataflow.columns.ranges import table_labels
from peerdisco.dataset.execution.spool import deserialize_table, serialize_table
from peerdisco.dataset.plan.exchanges import Ranges
from peerdisco.dataset.plan.sql_steps import KEY
from peerdisco.functions.contributions import contribute, contributions, total

SAMPLE_KEYS = 512
SAMPLE_BYTES = 256 << 10
KEY_BYTES = 8 << 10
"""Limits on a task's sample: the number of keys, their total size, and the size of each key."""
RANGE_BYTES = 4 << 20
RANGES_MIN = 16
"""The target size and the minimum number of ranges, if the job has enough partitions."""
GATHERED_BYTES = 16 << 20
"""Tables are concatenated to this size before they are split, to avoid tiny pieces."""
PADDED_BYTES_MAX = 64
"""Ranges are found by binary search if no boundary is longer than this, and else by sorting."""
WEIGHT = "weight"


def sample_sort_keys(step: Ranges, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Pass non-empty tables through, and publish a sample of their sort keys.

    The sample has one random row of each stride, because evenly spaced rows of periodic data would
    all be alike. The data seeds the choice, so that a repeated task chooses the same rows. Each
    sampled key is weighted by the number of bytes that it represents.
    """
    random = None
    keys: list[bytes] = []
    stride = 1
    rows = 0
    size = 0
    for table in tables:
        random = random or Random(table[KEY][-1].as_py())
        keys_max = min(SAMPLE_KEYS, SAMPLE_BYTES / min(KEY_BYTES, table[KEY].nbytes / len(table)))
        while (rows + len(table)) // stride > keys_max:
            keys = [random.choice(keys[start : start + 2]) for start in range(0, len(keys), 2)]
            stride = 2 * stride
        starts = range(-rows % stride, len(table), stride)
        places = [(start + random.randrange(stride)) % len(table) for start in starts]
        picked = table[KEY].take(np.array(places, np.int64))
        keys += compute.binary_slice(picked, 0, KEY_BYTES).to_pylist()
        rows += len(table)
        size += table.nbytes
        yield table
    if keys:
        sample = pa.table({KEY: keys, WEIGHT: [size / len(keys)] * len(keys)})
        contribute(step.name, size, serialize_table(sample))


def compute_boundaries(step: Ranges, partitions: int) -> pa.Table:
    """Return the sort keys that divide the data into ranges of approximately equal size."""
    samples = list(map(deserialize_table, contributions(step.name)))
    if not samples:
        return pa.table({KEY: pa.array([], pa.binary())})
    sample = pa.concat_tables(samples).sort_by([(KEY, "ascending"), (WEIGHT, "ascending")])
    count = min(partitions, max(RANGES_MIN, total(step.name) // RANGE_BYTES))
    below = np.cumsum(sample[WEIGHT].to_numpy())
    return sample.select([KEY]).take(
        np.searchsorted(below, below[-1] * np.arange(1, count) / count)
    )


def split_into_ranges(
    tables: Iterable[pa.Table], bounds: pa.Table
) -> Iterator[tuple[int, pa.Table]]:
    """Split tables at the range boundaries, and yield `(range number, rows)` pairs."""
    for table in _coalesce(tables):
        if not len(table):
            yield 0, table
            continue
        order, ends = group_rows(_find_ranges(bounds, table.select([KEY])), len(bounds) + 1)
        ordered = table.take(order)
        for label, (start, end) in enumerate(pairwise([0, *ends])):
            if start < end:
                yield label, ordered[start:end]


def _find_ranges(bounds: pa.Table, keys: pa.Table) -> Any:
    """Return a NumPy array with the number of each key's range."""
    width = compute.max(compute.binary_length(bounds[KEY])).as_py()
    if not width or width > PADDED_BYTES_MAX:
        return table_labels(bounds, keys)
    return np.searchsorted(_pad(bounds[KEY], width), _pad(keys[KEY], width), side="right")


def _pad(keys: pa.ChunkedArray, width: int) -> Any:
    """Cut or pad sort keys to one width. No key is a prefix of another, so their order stays."""
    prefixes = compute.binary_slice(keys, 0, width).cast(pa.binary()).combine_chunks()
    padded = compute.ascii_rpad(prefixes.view(pa.string()), width, "\0")
    return np.frombuffer(padded.buffers()[2], f"S{width}", len(keys))


def _coalesce(tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    pending = []
    size = 0
    for table in tables:
        pending.append(table)
        size += table.nbytes
        if size >= GATHERED_BYTES:
            yield pa.concat_tables(pending)
            pending = []
            size = 0
    if pending:
        yield pa.concat_tables(pending)
