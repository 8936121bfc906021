"""`partitions="auto"`: how the labels of the maps (`auto_labels.py`) are joined to tasks. Pure.

The maps cannot know how much all of them will write, so they cut finely. When they are done,
adjacent labels are joined by their real bytes and records. Both count: equal pairs are stored as
one with their number, so a frequent key takes few bytes.

A stage with `tasks_min` gets more tasks than its data call for. One that `divides` gets several for
a heavy label, each with a *share*: all read the whole label, and their function divides the work.
With both, a label is also heavy in comparison with an even part of `tasks_min`.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from peerdisco.messages import StageSpec
from peerdisco.spec.bundle_messages import Sums

TASK_BYTES, TASK_RECORDS = 64 << 20, 4_000_000
"""The target size of a task. A single label may exceed it."""
SMALLEST_SHARE = 1 / 16
"""A job with little data has as many reduces as maps, to use the same slots, unless they would get
less than this share of the target."""
HEAVY_FACTOR = 2
"""A label is divided if it has more than this multiple of the target."""
SHARES_MAX = 16
"""The most tasks for one label, since each of them reads all of it."""


def label_ranges(
    sums: Sums, maps: int, step: StageSpec
) -> Iterator[tuple[int, int, tuple[int, int]]]:
    """The first and last label and the share of each task, by `tasks_min` and `divides`."""
    weights = _weights(sums)
    target = _target(weights, maps)
    parts = list(_by_target(weights, target))
    # Tables without rows take bytes too, but a task that has only those has nothing to do.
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
    """Cut into so many ranges, each with some weight. There must be enough labels that have any."""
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
