"""Estimates when a running stage will finish. This module is pure, and only used for display."""

from __future__ import annotations

from peerdisco.node.coordination.state.messages import Estimate
from peerdisco.node.coordination.state.state import JobState

MEASURED_MIN = 3
OBSERVED_S_MIN = 3.0
"""With fewer finished tasks or less elapsed time, worker startup would dominate the estimate."""
LONG_TASK_S = 2.0
"""For shorter tasks, the number of running attempts overstates the real parallelism."""
SILENT_TASKS = 3
SILENT_S_MIN = 10.0
"""An estimate expires when no task has ended for this many mean durations and this many seconds."""


def estimate(state: JobState, number: int) -> Estimate | None:
    """Estimate when a stage will finish, from the durations of its finished tasks.

    Returns None unless the stage is running, its size is known, and enough tasks have finished.
    """
    totals = state.totals(number)
    observed_s = totals.until - totals.since
    if totals.measured < MEASURED_MIN or observed_s < OBSERVED_S_MIN or totals.work_s <= 0:
        return None
    tasks_left = _tasks_left(state, number)
    if not tasks_left:
        return None
    mean_s = totals.work_s / totals.measured
    rests_s = [
        max(one.at + mean_s - totals.until, 0.0)
        for one in state.attempts.values()
        if one.stage == number and not one.backup
    ]
    # The fastest tasks finish first, so the mean is too low while more are running than finished.
    if not rests_s or totals.measured < len(rests_s):
        return None
    not_begun = max(tasks_left - len(rests_s), 0)
    at_once = len(rests_s) if mean_s >= LONG_TASK_S else totals.work_s / observed_s
    left_s = max((sum(rests_s) + not_begun * mean_s) / at_once, *rests_s, mean_s * bool(not_begun))
    return Estimate(totals.until + left_s, totals.until + max(SILENT_TASKS * mean_s, SILENT_S_MIN))


def _tasks_left(state: JobState, number: int) -> float | None:
    """Return the number of unfinished tasks, or None if that is not known yet.

    For a job over items, the remaining items are counted as batches of the mean size so far.
    """
    stage, items = state.stages[number], state.items
    if items is None:
        return None if stage.is_growing else len(stage.tasks) - stage.done
    done = state.totals(number).records_in
    return None if items.is_open or not done else (items.total - done) * stage.done / done
