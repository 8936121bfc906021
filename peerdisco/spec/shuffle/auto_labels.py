"""Chooses how many partitions (labels) map tasks write, for `partitions="auto"`.

Pure: it does no I/O and reads no clock.

Clients also need this number to resume such a job. `coordination/state/partitions.py` assigns the
labels to reduce tasks.
"""

from collections.abc import Iterable

from peerdisco.messages import AUTO_LABELS_MIN, FileGroups, JobSpec
from peerdisco.spec.wire_versions import Feature, supports

LABELS_PER_INPUT = 4
"""Enough labels for reduces of the target size, even if maps write four times what they read."""
LABELS_MAX = 32_768


def count_job_labels(spec: JobSpec, inputs: int, wire: int) -> int:
    """Return how many partitions each task of a job may write, given the job's wire version.

    Each pair of a task and a partition has a cost, so small splits do not add partitions. If every
    stage follows the slots, the partitions can be divided evenly among those slots.
    """
    has_groups = supports(wire, Feature.FEWER_TASKS) and not spec.options.max_failed_inputs
    groups = spec.file_groups if has_groups else ()
    slots = spec.stages[0].slots if spec.stages and supports(wire, Feature.SLOT_TASKS) else 0
    if not slots:
        return label_count(inputs, groups)
    labels = label_count(inputs - spec.surplus_splits, groups)
    return min(labels + -labels % min(slots, max(labels, inputs)), LABELS_MAX)


def label_count(inputs: int, groups: Iterable[FileGroups] = ()) -> int:
    """Return how many partitions (labels) each map task may write.

    A group of small files counts as one input.
    """
    inputs -= sum(rule.files - rule.files // max(1, rule.length) for rule in groups)
    return max(AUTO_LABELS_MIN, min(LABELS_PER_INPUT * inputs, LABELS_MAX))
