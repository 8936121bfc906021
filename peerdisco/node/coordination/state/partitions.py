"""Merges small map partitions (labels) into reduce tasks, for `partitions="auto"`.

The maps cannot know their total output size, so they write many small labels (`auto_labels.py`).
When they are done, adjacent labels are merged according to their actual bytes and records. Both
measures matter, because equal pairs are stored once with a count, so a frequent key can have many
records in few bytes.

A stage with `tasks_min` may receive more tasks than its data size requires. A stage with `divides`
receives several tasks for a skewed label. Each of them reads the whole label, and its *share* tells
its function which part to process. With both options, a label is also considered skewed if it is
large compared with the total divided by `tasks_min`.

The tasks that divide a partition of `sides` read only their own shares (`divided_sides.py`). This
module is pure.
"""

import math
from collections.abc import Iterator, Sequence

from peerdisco.node.coordination.state.divided_sides import (
    divide_partitions,
    list_tasks,
    sum_partitions,
)
from peerdisco.spec.messages.bundle_messages import Sums
from peerdisco.spec.messages.stage_messages import StageSpec
from peerdisco.spec.shuffle.sides import JOIN_LABELS

TASK_BYTES = 64 << 20
TASK_RECORDS = 4_000_000
"""The target size of a task, in bytes and in records. A single label may exceed it."""
DECODED_BYTES_MAX = 256 << 20
DECODED_FRACTION = 1 / 10
"""The target size of a query task's decoded rows: in bytes, and as a fraction of its `memory`."""
SMALLEST_SHARE = 1 / 16
"""The lower bound for a task's target size, as a fraction of the normal target.

Above this bound, a job with little data has about as many reduce tasks as map tasks, so that both
stages use the same number of slots.
"""
SMALLEST_SLOT_SHARE = 1 / 48
"""The same bound for a stage that would leave some of its `slots` idle."""
HEAVY_FACTOR = 2
"""A label is split among several tasks if it exceeds the target size by this factor."""
SHARES_MAX = 16
"""The maximum number of tasks for one label. It is limited because each reads the whole label."""


def compute_inflation(stored_bytes: int, decoded_bytes: int, memory_bytes: int) -> int:
    """Return a factor for the stored sizes of labels, so that a task's decoded rows fit in memory.

    `memory_bytes` is the memory of each reading task, or 0 if it has no limit.
    """
    limit = min(DECODED_BYTES_MAX, memory_bytes * DECODED_FRACTION or math.inf)
    return max(1, math.ceil(decoded_bytes / limit * TASK_BYTES / max(1, stored_bytes)))


def plan_label_ranges(
    sums: Sums, map_tasks: int, spec: StageSpec, *, fills_waves: bool = False
) -> Iterator[tuple[int, int, tuple[int, int]]]:
    """Divide the previous stage's partitions (labels) among the tasks of the stage `spec`.

    Yields (first label, last label, share) for each task. `share` identifies the task's part if
    several tasks divide the same labels. With `fills_waves`, a stage that follows its `slots` gets
    the fewest whole waves of tasks that keep each task within the target size.
    """
    pieces = sums
    has_sides = bool(spec.sides and sums.labels) and sums.labels[-1] >= JOIN_LABELS
    if has_sides:
        sums = sum_partitions(pieces)
    weights = _weigh_labels(sums)
    target = max(SMALLEST_SHARE, min(1.0, sum(weights) / max(1, map_tasks)))
    ranges = list(_split_by_target(weights, target))
    slots = min(spec.slots, int(sum(weights) / SMALLEST_SLOT_SHARE))
    if len(ranges) < slots or (slots and fills_waves):
        waves = math.ceil(sum(weights) / slots) if fills_waves else 1
        target = sum(weights) / (waves * slots)
        # An oversized label is one range, which leaves slots for the tasks that may divide it.
        count = round(sum(min(1.0, weight / target) for weight in weights))
        ranges = list(_split_evenly(weights, count))
    # An empty table still takes bytes, but a task with only empty tables would have nothing to do.
    useful_weights = [
        weight if records else 0.0 for weight, records in zip(weights, sums.records, strict=True)
    ]
    tasks_wanted = min(spec.tasks_min, sum(map(bool, useful_weights)))
    useful_tasks = sum(any(useful_weights[index] for index in indexes) for indexes in ranges)
    if useful_tasks < tasks_wanted:
        ranges = list(_split_evenly(useful_weights, tasks_wanted))
    if tasks_wanted:
        target = min(target, sum(weights) / spec.tasks_min)
    divided = divide_partitions(pieces.labels, _weigh_labels(pieces), target) if has_sides else {}
    for indexes in ranges:
        if has_sides and sums.labels[indexes[-1]] >= JOIN_LABELS:
            yield from list_tasks(sums.labels[indexes.start : indexes.stop], divided)
            continue
        skew = max(weights[index] for index in indexes) / target
        is_divided = spec.divides and skew > HEAVY_FACTOR
        shares = min(SHARES_MAX, math.ceil(skew)) if is_divided else 1
        for share in range(shares):
            yield sums.labels[indexes[0]], sums.labels[indexes[-1]], (share, shares)


def _weigh_labels(sums: Sums) -> list[float]:
    """Return the size of each partition (label), as a fraction of a task's normal input size."""
    return [
        max(size / TASK_BYTES, records / TASK_RECORDS)
        for size, records in zip(sums.sizes, sums.records, strict=True)
    ]


def _split_by_target(weights: Sequence[float], target: float) -> Iterator[range]:
    """Split a list of weights into index ranges whose sums are each about `target`."""
    first = 0
    range_weight = 0.0
    for index, weight in enumerate(weights):
        # Cut at the label that is nearest to the target.
        if index > first and range_weight + weight / 2 > target:
            yield range(first, index)
            first = index
            range_weight = 0.0
        range_weight += weight
    if weights:
        yield range(first, len(weights))


def _split_evenly(weights: Sequence[float], count: int) -> Iterator[range]:
    """Split a list of weights into `count` index ranges with similar, nonzero sums.

    At least `count` of the weights must be nonzero.
    """
    cap = _compute_weight_cap(weights, count)
    capped = [(index, min(weight, cap)) for index, weight in enumerate(weights) if weight]
    first = 0
    range_weight = 0.0
    weight_left = sum(weight for _, weight in capped)
    ranges_left = count
    for labels_passed, (index, weight) in enumerate(capped):
        is_full = range_weight + weight / 2 > weight_left / ranges_left
        # Each remaining range needs at least one label.
        is_forced = len(capped) - labels_passed < ranges_left
        if range_weight and ranges_left > 1 and (is_full or is_forced):
            yield range(first, index)
            first = index
            weight_left -= range_weight
            range_weight = 0.0
            ranges_left -= 1
        range_weight += weight
    yield range(first, len(weights))


def _compute_weight_cap(weights: Sequence[float], count: int) -> float:
    """Return the mean size per task if partitions are divided among `count` tasks.

    `weights` contains the sizes of the partitions. Oversized partitions are left out of the mean.

    A partition is oversized if it fills a range alone. Without this rule, one huge partition would
    raise the target size of all other ranges.
    """
    weight_left = sum(weights)
    ranges_left = count
    for weight in sorted(weights, reverse=True)[: count - 1]:
        if weight > weight_left / ranges_left:
            weight_left -= weight
            ranges_left -= 1
    return weight_left / ranges_left
