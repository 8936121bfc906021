"""`partitions="auto"`: how the labels of the maps (`auto_labels.py`) are joined to tasks. Pure.

The maps cannot know how much all of them will write, so they cut finely. When they are done,
adjacent labels are joined by their real bytes and records. Both count: equal pairs are stored as
one with their number, so a frequent key takes few bytes.
"""

from __future__ import annotations

from collections.abc import Iterator

from peerdisco.messages import Sums

TASK_BYTES, TASK_RECORDS = 64 << 20, 4_000_000
"""The target size of a task. A single label may exceed it."""
SMALLEST_SHARE = 1 / 16
"""A job with little data has as many reduces as maps, to use the same slots, unless they would get
less than this share of the target."""


def label_ranges(sums: Sums, maps: int) -> Iterator[tuple[int, int]]:
    """The first and last label of each reduce task."""
    weights = [
        max(size / TASK_BYTES, records / TASK_RECORDS)
        for size, records in zip(sums.sizes, sums.records, strict=True)
    ]
    target = max(SMALLEST_SHARE, min(1.0, sum(weights) / max(1, maps)))
    first, held = 0, 0.0
    for position, weight in enumerate(weights):
        # Cut at the label that is nearest to the target.
        if position > first and held + weight / 2 > target:
            yield sums.labels[first], sums.labels[position - 1]
            first, held = position, 0.0
        held += weight
    if weights:
        yield sums.labels[first], sums.labels[-1]
