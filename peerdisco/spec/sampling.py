"""How a job with `sort="total"` gets the ranges of keys that are its partitions. Pure.

Such a job runs its two stages twice. First the map has tasks for only some of the inputs, which
write samples of their keys, and one reduce makes the ranges of these, as a side result. These are
ordinary tasks, with retries and backups. Then `RangesFixed` names that blob, all tasks are
forgotten, and the job begins in earnest. Next: `peerdisco/worker/sampling.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

T = TypeVar("T")

STAGE_NAMES = ("sample", "ranges")
"""The names of the two stages in events and errors while the job samples."""

INPUTS_MIN, INPUTS_MAX = 64, 4096
INPUTS_STEP = 8
"""Between these limits, one input in INPUTS_STEP is sampled. If the inputs are sorted already,
those between two sampled ones go to one partition."""

KEYS_PER_PARTITION = 256
"""The keys sampled per partition; partition sizes then vary by about 1/sqrt of this."""
KEYS_MIN = 1 << 14
"""The fewest keys that all tasks together sample."""
TASK_KEYS_MIN, TASK_KEYS_MAX = 256, 1 << 14
KEYS_MAX = INPUTS_MAX * TASK_KEYS_MIN


def sampled(inputs: Sequence[T]) -> list[T]:
    """The inputs that are sampled: the middle ones of equally long stretches."""
    count = min(len(inputs), max(INPUTS_MIN, len(inputs) // INPUTS_STEP), INPUTS_MAX)
    return [inputs[(2 * number + 1) * len(inputs) // (2 * count)] for number in range(count)]


def keys_per_task(partitions: int, tasks: int) -> int:
    """How many keys each of the sampling tasks may write."""
    total = min(max(KEYS_MIN, KEYS_PER_PARTITION * partitions), KEYS_MAX)
    return min(max(TASK_KEYS_MIN, total // max(1, tasks)), TASK_KEYS_MAX)
