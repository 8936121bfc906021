"""Chooses how many partitions (labels) map tasks write, for `partitions="auto"`.

Pure: it does no I/O and reads no clock.

Clients also need this number to resume such a job. `coordination/state/partitions.py` assigns the
labels to reduce tasks.
"""

from __future__ import annotations

from collections.abc import Iterable

from peerdisco.messages import AUTO_LABELS_MIN, FileGroups

LABELS_PER_INPUT = 4
"""Enough labels for reduces of the target size, even if maps write four times what they read."""
LABELS_MAX = 32_768


def label_count(inputs: int, groups: Iterable[FileGroups] = ()) -> int:
    """Return how many partitions (labels) each map task may write.

    A group of small files counts as one input.
    """
    inputs -= sum(rule.files - rule.files // max(1, rule.length) for rule in groups)
    return max(AUTO_LABELS_MIN, min(LABELS_PER_INPUT * inputs, LABELS_MAX))
