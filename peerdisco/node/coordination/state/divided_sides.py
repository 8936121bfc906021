"""Creates the tasks of a stage whose joins have labels for each side (`spec/shuffle/sides.py`).

This module is pure.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby

from peerdisco.messages import AUTO_LABELS_MIN
from peerdisco.spec.messages.bundle_messages import Sums
from peerdisco.spec.messages.task_messages import WHOLE
from peerdisco.spec.shuffle.sides import JOIN_LABELS, PIECES, find_partition_labels, find_side

type LabelRange = tuple[int, int, tuple[int, int]]
"""The first label, the last label and the share of a task."""

COPIES_MAX = 16
"""The maximum number of tasks for a partition, unless each divides more rows than it copies."""


def sum_partitions(sums: Sums) -> Sums:
    """Add up the sides and pieces of each partition, under the partition's first label."""
    ranges = dict.fromkeys(map(find_partition_labels, sums.labels))
    return Sums.of({first: sums.between(first, last) for first, last in ranges})


def divide_partitions(
    labels: Sequence[int], weights: Sequence[float], target: float
) -> dict[int, list[LabelRange]]:
    """Return the tasks of each oversized partition, by the partition's first label."""
    divided = {}
    pieces = (pair for pair in zip(labels, weights, strict=True) if pair[0] >= JOIN_LABELS)
    for _, of_join in groupby(pieces, lambda pair: pair[0] // JOIN_LABELS):
        grouped = groupby(of_join, lambda pair: find_partition_labels(pair[0])[0])
        partitions = {first: dict(pairs) for first, pairs in grouped}
        total = sum(sum(partition.values()) for partition in partitions.values())
        # Even data is never divided, since that would only add copies.
        share_weight = max(target, total / max(len(partitions), AUTO_LABELS_MIN))
        for first, partition in partitions.items():
            tasks = max((_divide_side(partition, side, share_weight) for side in (0, 1)), key=len)
            if len(tasks) > 1:
                divided[first] = tasks
    return divided


def _divide_side(weights: dict[int, float], side: int, share_weight: float) -> list[LabelRange]:
    pieces = [label for label in weights if find_side(label) == side and label % PIECES]
    divisible = sum(weights[label] for label in pieces)
    copied = sum(weight for label, weight in weights.items() if find_side(label) != side)
    tasks = round(divisible / max(share_weight, min(copied, divisible / COPIES_MAX)))
    return [(pieces[0], pieces[-1], (number, tasks)) for number in range(tasks)]


def list_tasks(
    partitions: Iterable[int], divided: dict[int, list[LabelRange]]
) -> Iterator[LabelRange]:
    """Yield the tasks for partitions that one task would read if none of them were divided."""
    for is_divided, run in groupby(partitions, divided.__contains__):
        labels = list(run)
        if is_divided:
            yield from (task for label in labels for task in divided[label])
        else:
            yield labels[0], find_partition_labels(labels[-1])[1], WHOLE
