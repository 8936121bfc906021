"""Settings under which tiny inputs take the paths that are meant for many files or many rows."""

from contextlib import contextmanager
from unittest.mock import patch

from peerdisco.client.jobs import inline, small_files
from peerdisco.dataset.execution import direct_scans, planning, ways
from peerdisco.dataset.plan.rules import duplicates, early_aggregation, optimizer, semi_joins
from peerdisco.dataset.plan.stages import shortcuts


@contextmanager
def eager_shortcuts():
    with (
        patch.multiple(inline, TASKS_MIN=1),  # Only a task that is alone can hand over.
        patch.multiple(shortcuts, HANDED_STAGES_MIN=2),
        patch.multiple(small_files, FILES_MIN=2, TASKS_PER_SLOT=1),
        patch.multiple(direct_scans, ROWS_MIN=0),
        patch.multiple(semi_joins, REDUCED_ROWS_MIN=0, KEPT_FRACTION_MAX=1),
        patch.multiple(early_aggregation, ROWS_MIN=0, ROWS_PER_GROUP_MIN=0),
        patch.multiple(duplicates, ROWS_MIN=0, GROWTH_MIN=0),
    ):
        yield


@contextmanager
def without_pruning():
    """Turn off what skips rows for the sake of later joins, or of several consumers."""
    others = [rule for rule in optimizer.RULES if rule is not optimizer.push_shared_filters]
    with (
        patch.object(planning, "add_pruning", lambda _: None),
        patch.object(optimizer, "RULES", others),
    ):
        yield


def without_single_task():
    """Let a small query keep its stages, with all their other shortcuts."""
    return patch.object(ways.SINGLE_TASK, "rules", [ways.Rule("of the test", lambda _: True)])
