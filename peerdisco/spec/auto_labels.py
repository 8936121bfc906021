"""How many labels the maps of a job with `partitions="auto"` write. Pure.

Clients need it too, to resume such a job. Next: `coordination/state/partitions.py`.
"""

from __future__ import annotations

from collections.abc import Iterable

from peerdisco.messages import AUTO_LABELS_MIN, FileGroups

LABELS_PER_INPUT = 4
"""Enough labels for reduces of the target size, even if maps write four times what they read."""
LABELS_MAX = 32_768


def label_count(inputs: int, groups: Iterable[FileGroups] = ()) -> int:
    """How many labels each map may write. A group of small files counts as one input."""
    inputs -= sum(rule.files - rule.files // max(1, rule.length) for rule in groups)
    return max(AUTO_LABELS_MIN, min(LABELS_PER_INPUT * inputs, LABELS_MAX))
