"""The events that announce whole stages and a job's end. Pure; part of `transitions.py`."""

from __future__ import annotations

import zlib
from collections.abc import Sequence

from peerdisco.coordination.state.history import REUSED
from peerdisco.coordination.state.messages import DoneBatch
from peerdisco.coordination.state.state import JobState
from peerdisco.coordination.state.tasks import Attempt
from peerdisco.messages import FIRST_FAILED, FIRST_ITEMS, ErrorKind, Finished, TaskError
from peerdisco.spec.error_groups import Example, Failing, single
from peerdisco_common.urls import SEGMENT


def add_opened(state: JobState, stage: int, at: float) -> None:
    """Announce that a stage has its tasks."""
    tasks = len(state.stages[stage].tasks)
    message = "Stage %s scheduled with %d tasks"
    if state.stages[stage].is_growing:
        message += "; more follow"
    state.history.add_event(at, "", message, state.stage_name(stage), tasks)


def add_ready(state: JobState, at: float) -> None:
    """Announce that the job has its results."""
    add_reused(state, at)
    state.history.add_event(at, "", "READY: Job done in %.3f s", at - state.submitted_at)


def add_reused(state: JobState, at: float) -> None:
    """Record how much a job has reused; at its end, so that no other event displaces it."""
    if state.reuse is None or state.items is not None or state.is_draft or not state.stages:
        return
    counts = []
    for number, stage in enumerate(state.stages):
        totals, void = state.totals(number), sum(task.is_void for task in stage.tasks)
        run = totals.tasks - void - totals.reused
        counts.append(f"{state.stage_name(number)} {totals.reused} reused, {run} run")
    text = ". ".join(("; ".join(counts), *(state.recipe_changes or ())))
    state.history.add_event(at, "", REUSED + text)


def why_again(state: JobState, stage: int, changed: Sequence[int], begun: int) -> str:
    """The warning that a stage's tasks run again, since their inputs have changed."""
    what = "side results of an earlier stage"
    if changed:
        others = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        what = f"the outputs of {state.task_name(stage - 1, changed[0])}{others}"
    tasks = "1 task" if begun == 1 else f"{begun} tasks"
    return (
        f"{what} were recomputed and differ from the first version, so the work of {tasks} of "
        f"{state.stage_name(stage)} is discarded and done again"
    )


def add_item_errors(state: JobState, attempt: Attempt, outcome: Finished, at: float) -> None:
    """Record the errors of the latest batch; warn if a map's first items all fail alike."""
    history, items = state.history, state.items
    assert items is not None
    assert state.spec is not None
    history.add_errors(at, attempt.node, state.stage_name(attempt.stage), outcome.item_errors)
    if state.spec.is_open or not outcome.item_errors or items.done[-1].first >= FIRST_ITEMS:
        return
    groups = [one for one in history.errors if one.failing is Failing.ITEM and one.examples]
    early = [one for one in groups if any(each.number < FIRST_ITEMS for each in one.examples)]
    ways = early or groups  # later items may have ended first, and taken the places of examples
    is_one_way = len(ways) == 1 and ways[0].signature and ways[0].count >= FIRST_ITEMS
    if is_one_way and sum(map(_failed_early, items.done)) == FIRST_ITEMS:
        history.warn(at, (f"{FIRST_FAILED}: {ways[0].examples[0].message}",), "")


def _failed_early(batch: DoneBatch) -> int:
    """How many of the job's first items have failed in a batch."""
    if batch.first >= FIRST_ITEMS:
        return 0
    try:
        return zlib.decompressobj().decompress(batch.failed, FIRST_ITEMS - batch.first).count(1)
    except zlib.error:
        return 0


def add_failure(state: JobState, attempt: Attempt, error: TaskError, at: float) -> None:
    """Record that an attempt has failed."""
    name = state.task_name(attempt.stage, attempt.task)
    origin = f" (in {error.origin})" if error.origin not in error.message else ""
    origin = f" (at {error.place})" if error.place else origin
    assert state.spec is not None
    word = "FATAL" if state.spec.worker and error.kind is ErrorKind.USER else "WARNING"
    state.history.add_event(at, attempt.node, "%s: [%s] %s%s", word, name, error.message, origin)
    read = error.origin or ("" if error.input.startswith(SEGMENT) else error.input)
    example = Example(
        attempt.task, error.message, input=read, record=error.record, place=error.place
    )
    group = single(Failing.ATTEMPT, example, error.traceback)
    state.history.add_errors(at, attempt.node, state.stage_name(attempt.stage), [group])


def add_loss(state: JobState, attempt: Attempt, why: str, at: float) -> None:
    """Record that an attempt was lost."""
    name = state.task_name(attempt.stage, attempt.task)
    state.history.add_event(at, attempt.node, "WARNING: [%s] lost: %s", name, why)
    group = single(Failing.LOST, Example(attempt.task, why))
    state.history.add_errors(at, attempt.node, state.stage_name(attempt.stage), [group])
