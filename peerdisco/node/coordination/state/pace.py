"""When a running stage will be done, judged by its tasks so far. Pure; only for display."""

from __future__ import annotations

from peerdisco.node.coordination.state.messages import Estimate
from peerdisco.node.coordination.state.state import JobState

MEASURED_MIN = 3
OBSERVED_S_MIN = 3.0
"""With fewer tasks or less time behind it, a stage's pace is mostly that of starting workers."""
LONG_TASK_S = 2.0
"""Shorter tasks spend much time outside a worker, so counting the running ones misleads."""
SILENT_TASKS = 3
SILENT_S_MIN = 10.0
"""An estimate expires when no task ends for this many mean durations, and this many seconds."""


def estimate(state: JobState, number: int) -> Estimate | None:
    """When a stage will be done; None unless it runs, its size is known, and enough is done."""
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
    # The first tasks to end are the quickest, so they say little while more still run.
    if not rests_s or totals.measured < len(rests_s):
        return None
    not_begun = max(tasks_left - len(rests_s), 0)
    at_once = len(rests_s) if mean_s >= LONG_TASK_S else totals.work_s / observed_s
    left_s = max((sum(rests_s) + not_begun * mean_s) / at_once, *rests_s, mean_s * bool(not_begun))
    return Estimate(totals.until + left_s, totals.until + max(SILENT_TASKS * mean_s, SILENT_S_MIN))


def _tasks_left(state: JobState, number: int) -> float | None:
    """How many tasks are left; None while more may come. Items count as batches of mean size."""
    stage, items = state.stages[number], state.items
    if items is None:
        return None if stage.is_growing else len(stage.tasks) - stage.done
    done = state.totals(number).records_in
    return None if items.is_open or not done else (items.total - done) * stage.done / done
