"""How many labels the maps of a job with `partitions="auto"` write. Pure.

Clients need it too, to resume such a job. Next: `coordination/state/partitions.py`.
"""

from __future__ import annotations

from peerdisco.messages import AUTO_LABELS_MIN

LABELS_PER_INPUT = 4
"""Enough labels for reduces of the target size, even if maps write four times what they read."""
LABELS_MAX = 32_768


def label_count(inputs: int) -> int:
    """How many labels each map may write."""
    return max(AUTO_LABELS_MIN, min(LABELS_PER_INPUT * inputs, LABELS_MAX))
