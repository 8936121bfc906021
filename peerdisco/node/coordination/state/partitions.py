"""Coalesces the labels of the map stage into reduce tasks, for `partitions="auto"`.

The maps cannot know their total output size, so they write many small labels (`auto_labels.py`).
When they are done, adjacent labels are merged according to their actual bytes and records. Both
measures matter, because equal pairs are stored once with a count, so a frequent key can have many
records in few bytes.

A stage with `tasks_min` may receive more tasks than its data size requires. A stage with `divides`
receives several tasks for a skewed label. Each of them reads the whole label, and its *share* tells
its function which part to process. With both options, a label is also considered skewed if it is
large compared with the total divided by `tasks_min`. This module is pure.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from peerdisco.messages import StageSpec
from peerdisco.spec.bundle_messages import Sums

TASK_BYTES, TASK_RECORDS = 64 << 20, 4_000_000
"""The target size of a task. A single label may exceed it."""
SMALLEST_SHARE = 1 / 16
"""The lower bound for a task's target size, as a fraction of the normal target.

Above this bound, a job with little data has about as many reduce tasks as map tasks, so that both
stages use the same number of slots.
"""
HEAVY_FACTOR = 2
"""A label is split among several tasks if it exceeds the target size by this factor."""
SHARES_MAX = 16
"""The maximum number of tasks for one label. It is limited because each reads the whole label."""


def label_ranges(
    sums: Sums, maps: int, step: StageSpec
) -> Iterator[tuple[int, int, tuple[int, int]]]:
    """Yield (first label, last label, share) for each task of the stage `step`."""
    weights = _weights(sums)
    target = _target(weights, maps)
    parts = list(_by_target(weights, target))
    # An empty table still takes bytes, but a task with only empty tables would have nothing to do.
    filled = [one if count else 0.0 for one, count in zip(weights, sums.records, strict=True)]
    wanted = min(step.tasks_min, sum(map(bool, filled)))
    if sum(any(filled[place] for place in part) for part in parts) < wanted:
        parts = list(_evenly(filled, wanted))
    if wanted:
        target = min(target, sum(weights) / step.tasks_min)
    for part in parts:
        heaviest = max(weights[place] for place in part) / target
        is_divided = step.divides and heaviest > HEAVY_FACTOR
        shares = min(SHARES_MAX, math.ceil(heaviest)) if is_divided else 1
        for share in range(shares):
            yield sums.labels[part[0]], sums.labels[part[-1]], (share, shares)


def _weights(sums: Sums) -> list[float]:
    return [
        max(size / TASK_BYTES, records / TASK_RECORDS)
        for size, records in zip(sums.sizes, sums.records, strict=True)
    ]


def _target(weights: Sequence[float], maps: int) -> float:
    return max(SMALLEST_SHARE, min(1.0, sum(weights) / max(1, maps)))


def _by_target(weights: Sequence[float], target: float) -> Iterator[range]:
    first, held = 0, 0.0
    for position, weight in enumerate(weights):
        # Cut at the label that is nearest to the target.
        if position > first and held + weight / 2 > target:
            yield range(first, position)
            first, held = position, 0.0
        held += weight
    if weights:
        yield range(first, len(weights))


def _evenly(weights: Sequence[float], count: int) -> Iterator[range]:
    """Split the positions into `count` ranges of similar, nonzero weight.

    At least `count` of the weights must be nonzero.
    """
    # A label that fills a task alone must not raise the target of the others.
    rest, tasks = sum(weights), count
    for weight in sorted(weights, reverse=True)[: count - 1]:
        if weight > rest / tasks:
            rest, tasks = rest - weight, tasks - 1
    capped = [(place, min(one, rest / tasks)) for place, one in enumerate(weights) if one]
    first, held, left = 0, 0.0, sum(weight for _, weight in capped)
    for passed, (place, weight) in enumerate(capped):
        is_due = held + weight / 2 > left / count or len(capped) - passed < count
        if held and count > 1 and is_due:
            yield range(first, place)
            first, held, left, count = place, 0.0, left - held, count - 1
        held += weight
    yield range(first, len(weights))
