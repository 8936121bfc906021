"""Chooses the samples from which a job with `sort="total"` computes its key ranges.

Pure: it does no I/O and reads no clock.

Such a job runs its two stages twice. In the first round, map tasks sample the keys of some inputs,
and one reduce task computes the ranges as a side result. These are ordinary tasks, with retries and
speculative execution. `RangesFixed` then records that result, all tasks are discarded, and the real
job starts. The workers' side is in `peerdisco/worker/sampling.py`.
"""

from collections.abc import Sequence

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


def choose_sample_inputs[T](inputs: Sequence[T]) -> list[T]:
    """Return an evenly spaced selection of the inputs, whose keys will be sampled."""
    count = min(len(inputs), max(INPUTS_MIN, len(inputs) // INPUTS_STEP), INPUTS_MAX)
    return [inputs[(2 * number + 1) * len(inputs) // (2 * count)] for number in range(count)]


def keys_per_task(partitions: int, tasks: int) -> int:
    """Return how many keys each sampling task may write."""
    total = min(max(KEYS_MIN, KEYS_PER_PARTITION * partitions), KEYS_MAX)
    return min(max(TASK_KEYS_MIN, total // max(1, tasks)), TASK_KEYS_MAX)
