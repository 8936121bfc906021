"""What users are told of whole stages, and of a job's end. Pure; part of `transitions.py`."""

from __future__ import annotations

from collections.abc import Sequence

from peerdisco.coordination.state.history import REUSED
from peerdisco.coordination.state.state import JobState


def add_opened(state: JobState, stage: int, at: float) -> None:
    """A stage has its tasks."""
    tasks = len(state.stages[stage].tasks)
    message = "Stage %s scheduled with %d tasks"
    if state.stages[stage].is_growing:
        message += "; more follow"
    state.history.add_event(at, "", message, state.stage_name(stage), tasks)


def add_ready(state: JobState, at: float) -> None:
    """The job has its results."""
    add_reused(state, at)
    state.history.add_event(at, "", "READY: Job done in %.3f s", at - state.submitted_at)


def add_reused(state: JobState, at: float) -> None:
    """How much a job has reused, and why not more. At its end, when no later event displaces it."""
    if state.reuse is None or state.items is not None or state.is_draft or not state.stages:
        return
    counts = []
    for number, stage in enumerate(state.stages):
        reused, void = state.totals(number).reused, sum(task.is_void for task in stage.tasks)
        run = stage.done - void - reused
        counts.append(f"{state.stage_name(number)} {reused} reused, {run} run")
    text = ". ".join(("; ".join(counts), *(state.recipe_changes or ())))
    state.history.add_event(at, "", REUSED + text)


def why_again(state: JobState, stage: int, changed: Sequence[int], begun: int) -> str:
    """The warning that tasks of a stage are outdated, since some of the one before have changed."""
    what = "side results of an earlier stage"
    if changed:
        others = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        what = f"the outputs of {state.task_name(stage - 1, changed[0])}{others}"
    tasks = "1 task" if begun == 1 else f"{begun} tasks"
    return (
        f"{what} were recomputed and differ from the first version, so the work of {tasks} of "
        f"{state.stage_name(stage)} is discarded and done again"
    )
