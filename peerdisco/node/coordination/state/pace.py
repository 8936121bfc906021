"""Estimates when a running stage will finish. This module is pure, and only used for display."""

from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import Estimate
from peerdisco.node.coordination.state.tasks import Totals

MEASURED_MIN = 3
OBSERVED_S_MIN = 3.0
"""With fewer finished tasks or less elapsed time, worker startup would dominate the estimate."""
LONG_TASK_S = 2.0
"""For shorter tasks, the number of running attempts overstates the real parallelism."""
SILENT_TASKS = 3
SILENT_S_MIN = 10.0
"""An estimate expires when no task has ended for this many mean durations and this many seconds."""


def estimate_end(state: JobState, number: int) -> Estimate | None:
    """Estimate when a stage will finish, from the durations of its finished tasks.

    Returns None unless the stage is running, its size is known, and enough tasks have finished.
    """
    totals = state.totals(number)
    observed_s = totals.until - totals.since
    if totals.measured < MEASURED_MIN or observed_s < OBSERVED_S_MIN or totals.work_s <= 0:
        return None
    tasks_left = _count_tasks_left(state, number)
    if not tasks_left:
        return None
    mean_s = totals.work_s / totals.measured
    # How much longer each running task should take, counted from the end of the last finished task.
    remaining_s = [
        max(attempt.at + mean_s - totals.until, 0.0)
        for attempt in state.attempts.values()
        if attempt.stage == number and not attempt.backup
    ]
    running = len(remaining_s)
    # The fastest tasks finish first, so the mean is too low while more are running than finished.
    if not running or totals.measured < running:
        return None
    unstarted = max(tasks_left - running, 0)
    parallelism = running if mean_s >= LONG_TASK_S else totals.work_s / observed_s
    work_left_s = sum(remaining_s) + unstarted * mean_s
    longest_task_s = mean_s if unstarted else 0.0
    time_left_s = max(work_left_s / parallelism, *remaining_s, longest_task_s)
    return Estimate(
        ends_at=totals.until + time_left_s,
        expires_at=totals.until + max(SILENT_TASKS * mean_s, SILENT_S_MIN),
    )


def estimate_rate(totals: Totals, rows_done: int) -> float:
    """Estimate the rows per second of a stage's finished tasks, without those that were reused."""
    observed_s = totals.until - totals.since
    if observed_s <= 0 or not totals.tasks:
        return 0.0
    return rows_done * totals.measured / totals.tasks / observed_s


def _count_tasks_left(state: JobState, number: int) -> float | None:
    """Return the number of unfinished tasks, or None if that is not known yet.

    For a map over items, the remaining items are divided by the mean batch size so far.
    """
    stage = state.stages[number]
    if state.items is None:
        return None if stage.is_growing else len(stage.tasks) - stage.done
    items_done = state.totals(number).records_in
    if state.items.is_open or not items_done:
        return None
    return (state.items.total - items_done) * stage.done / items_done
