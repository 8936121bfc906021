"""Moves a job from one stage to the next, and ends it. This module is pure."""

from peerdisco.node.coordination.scheduling.context import Context
from peerdisco.node.coordination.state.dependencies import can_gain_inputs, find_next_stage
from peerdisco.node.coordination.state.log_events import (
    JobEnded,
    JobPhase,
    RangesFixed,
    StageOpened,
    StageRepeated,
)
from peerdisco.node.coordination.state.repetition import find_stage_to_repeat
from peerdisco.node.coordination.state.results import list_results


def advance_job(context: Context, now: float) -> None:
    """Start the stages that can begin, and end the job if it is complete or has failed."""
    draft = context.draft
    _time_attempts_with_all_inputs(context, now)
    if draft.ended:
        return
    if draft.inputs is None:  # A job over items needs a list of batches before its stage can open.
        cut_batches(context, now)
    _repeat_stage(context, now)
    _open_stages(context)
    cut_batches(context, now)
    if draft.fatal_error is not None:
        context.fail_job(draft.fatal_error)
        return
    ranges = draft.sampling.find_ranges(draft.stages)
    if ranges is not None:
        # Sampling is finished. The job discards its stages, and opens them again for the real run.
        context.record(RangesFixed(url=ranges, at=context.wall))
        context.reset_trackers()
        advance_job(context, now)
    elif draft.complete and not draft.keeps_results:
        context.record(
            JobEnded(JobPhase.READY, results=list_results(draft), error=None, at=context.wall)
        )


def cut_batches(context: Context, now: float) -> None:
    """Group the next items (calls) of a map job into tasks, if more tasks are due."""
    if context.cutter is not None and context.draft.fatal_error is None:
        event = context.cutter.next_event(context.eligible_nodes, now, context.wall)
        if event is not None:
            context.record(event)


def _time_attempts_with_all_inputs(context: Context, now: float) -> None:
    """Start timing the attempts that began early and now have all their inputs."""
    trackers = context.trackers
    for stage in list(trackers.stages_awaiting_inputs):
        if not can_gain_inputs(context.draft, stage):
            del trackers.stages_awaiting_inputs[stage]
            trackers.scheduler.speculator.start_timing_stage(context.draft, stage, now)


def _repeat_stage(context: Context, now: float) -> None:
    """Restart a stage if its tasks found that the data's schema differs from the assumed one."""
    if context.draft.fatal_error is not None:
        return
    stage = find_stage_to_repeat(context.draft)
    if stage is not None:
        context.record(StageRepeated(at=context.wall, stage=stage))
        context.reset_trackers()
        context.time_running_attempts(now)


def _open_stages(context: Context) -> None:
    while context.draft.fatal_error is None:
        stage = find_next_stage(context.draft)
        if stage is None:
            return
        context.record(StageOpened(stage=stage, at=context.wall))
