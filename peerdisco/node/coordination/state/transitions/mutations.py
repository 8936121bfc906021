"""The basic changes to tasks, attempts and stages, from which the transitions are built.

Each function also updates the state's indexes and caches. This module is pure.
"""

from msgspec.structs import replace

from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import AttemptState, TaskAttempt
from peerdisco.node.coordination.state.tasks import PAST_MAX, Attempt, JobTask
from peerdisco.spec.reports.timing import Timing
from peerdisco.spec.shuffle.contributions import INFERRED_TYPES

TYPE_KEYS_MAX = 256
"""How many distinct types a stage remembers. Types that it has forgotten count as new."""


def change_task(state: JobState, stage: int, number: int, **changes: object) -> JobTask:
    """Replace a task with a modified copy, and return the copy.

    Tasks are never modified in place, because a state shares them with its working copies.
    """
    cached = state.cached
    tasks = state.stages[stage].tasks
    old = tasks[number]
    new = replace(old, **changes)
    tasks[number] = new
    if new.digest != old.digest:
        cached.equal_tasks.pop(stage + 1, None)
    if new.side_results != old.side_results:
        state.stages[stage].put_version = state.version
        if old.side_results:
            cached.writers = None
        cached.add_writer(stage, number, new)
        if state.has_overlaps:
            _on_side_results_changed(state, stage, old, new)
    state.blocks.invalidate(stage, number)
    if "digest" in changes and (cached.common_inputs or cached.contributions):
        cached.invalidate_inputs_after(stage)
    return new


def _on_side_results_changed(state: JobState, number: int, old: JobTask, new: JobTask) -> None:
    """Make the attempts of later stages early, unless a task has only repeated known types."""
    stage = state.stages[number]
    keys = new.side_results.keys if new.side_results else ()
    if old.side_results and old.side_results.keys:
        stage.type_keys = ()  # No other task may have stored the same types.
    elif all(key in stage.type_keys for key in keys):
        return
    type_keys = (key for key in keys if key.startswith(INFERRED_TYPES))
    stage.type_keys = (*stage.type_keys, *type_keys)[-TYPE_KEYS_MAX:]
    for later in filter(state.overlaps, range(number + 1, len(state.stages))):
        reader = state.stages[later]
        reader.early_until = state.attempts_given
        reader.has_early_tasks = any(task.sources for task in reader.tasks)


def retire_attempt(
    state: JobState,
    number: int,
    at: float,
    end_state: AttemptState,
    reason: str,
    *,
    since: float = 0.0,
    timing: Timing | None = None,
) -> Attempt | None:
    """Move a running attempt to its task's history. Return it, or None if it is not running.

    The task becomes idle unless it is done or has another running attempt.
    """
    attempt = state.attempts.pop(number, None)
    if attempt is None:
        return None
    attempts_on_node = state.attempts_on[attempt.node]
    del attempts_on_node[number]
    if not attempts_on_node:
        del state.attempts_on[attempt.node]
    task = state.task(attempt.task_key)
    record = attempt.make_record(number, at, end_state, reason, since=since, timing=timing)
    task = change_task(
        state,
        attempt.stage,
        attempt.task,
        running=tuple(other for other in task.running if other != number),
        past=extend_past(state, task, record),
    )
    if not task.running and not task.done:
        state.idle[attempt.stage].put_back(attempt.task)
    return attempt


def extend_past(state: JobState, task: JobTask, record: TaskAttempt) -> tuple[TaskAttempt, ...]:
    """Return a task's attempt history with `record` appended.

    If the same attempt was recorded as lost earlier, `record` replaces that entry. Nothing is
    appended in the coordinator's working copy of the state, which keeps no history.
    """
    if state.is_draft:
        return task.past
    others = (earlier for earlier in task.past if earlier.number != record.number)
    return (*others, record)[-PAST_MAX:]


def count_done(state: JobState, stage: int, number: int) -> None:
    """Update the counters and caches for a task that has just been marked as done."""
    state.stages[stage].done += 1
    if stage + 1 in state.cached.bundles:
        _, finished_since = state.cached.bundles[stage + 1]
        finished_since[number] = None
    if stage in state.cached.totals:
        state.cached.totals[stage].count(number, state.task((stage, number)))


def reopen_task(state: JobState, stage: int, number: int) -> None:
    """Make a finished task idle again, so that its lost outputs are recomputed."""
    task = state.task((stage, number))
    if stage in state.cached.totals:
        state.cached.totals[stage].reopen(number, task)
    change_task(
        state,
        stage,
        number,
        done=False,
        outputs=(),
        holder="",
        lost_bytes=task.bytes_out,
        lost_with=state.history.add_loss(task.holder, tasks=1, discarded_s=task.success_s),
    )
    state.stages[stage].done -= 1
    state.idle[stage].put_back(number)


def discard_all_work(state: JobState) -> None:
    """Discard all stages, attempts and outputs. Attempt numbers are not reused afterwards."""
    state.sampling.start_over(state.reuse)
    discard_stages(state, 0)


def discard_stages(state: JobState, first: int) -> None:
    """Discard the stage `first` and all later stages, with their attempts and outputs."""
    for attempts in (state.attempts, state.lost_attempts):
        for number, attempt in list(attempts.items()):
            if attempt.stage >= first:
                del attempts[number]
    state.attempts_on.clear()
    for number, attempt in state.attempts.items():
        state.attempts_on.setdefault(attempt.node, {})[number] = None
    state.failed_inputs.discard_stages(state.stages, first)
    if first == 0:
        state.segments_on = {}
    for stage in range(first, len(state.stages)):
        state.history.heavy_keys.pop(stage, None)
        state.cached.invalidate_stage(stage)
    del state.stages[first:]
    del state.idle[first:]
    state.with_side_results = {key: None for key in state.with_side_results if key[0] < first}
    state.cached.writers = None
    state.cached.invalidate_inputs_after(first - 1)
    state.blocks.discard_stages(first)
