"""Builds the status messages that clients see from a job's state. This module is pure."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from msgspec.structs import replace

from peerdisco.messages import JobSpec, TaskError
from peerdisco.node.coordination.state.contributions import decisions_of
from peerdisco.node.coordination.state.history import urgent_in
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import (
    DoneBatch,
    DoneBatches,
    Event,
    JobStatus,
    ListedJob,
    ResultSource,
    RunningAttempt,
    StageStatus,
)
from peerdisco.node.coordination.state.pace import estimate
from peerdisco.node.coordination.state.side_results import side_results
from peerdisco.node.coordination.state.state import JobState
from peerdisco.spec.call_limits import CallCounts
from peerdisco.spec.counters import INTERNAL, STEP, named
from peerdisco.spec.error_groups import commands_failed
from peerdisco.spec.sampling import STAGE_NAMES
from peerdisco.spec.table_changes import APPEND

RUNNING_SHOWN_MAX = 100
BATCHES_SHOWN_MAX = 1000
REASON_CHARACTERS_MAX = 200


def job_status(
    name: str, state: JobState, *, coordinator: str, term: int, voters: tuple[str, ...]
) -> JobStatus:
    """Build a job's status from its state. The archive stores the last such status."""
    stages = _stages(state)
    is_ready = state.keeps_results
    scanned = sum(state.totals(number).scanned for number in range(1, len(state.stages)))
    status = JobStatus(
        name=name,
        owner=state.spec.owner if state.spec else "",
        status=JobPhase.READY if is_ready else state.phase,
        version=state.version,
        stages=stages,
        records=stages[0].records_in + scanned if stages else 0,
        coordinator=coordinator,
        term=term,
        voters=voters,
        submitted=state.submitted_at,
        ended=state.temporary.ready_at if is_ready else state.ended_at,
        error=state.error,
        results=state.results,
        events=state.history.merged(),
        events_total=state.history.events_total,
        running=_running(state),
        inputs=len(state.inputs or ()),
        side_results=side_results(state),
        pack=state.pack,
        saved=bool(state.spec and state.spec.save_results),
        sources=_sources(state),
        sampling=_sampling(state),
        ranges=state.sampling.ranges or "",
        items=-1 if state.items is None else state.items.total,
        lacks=state.lacks,
        wire=state.wire,
        resumable_until=state.resumable_until,
        resumes=state.reuse.resumes if state.reuse else "",
        cache_changes=state.recipe_changes,
        function=state.spec.function if state.spec and state.items is not None else "",
        commands_failed=commands_failed(state.history.errors),
        findings=state.findings_for(len(state.stages)),
        subject=state.spec.stages[0].subject if state.spec and state.spec.stages else "",
        run=state.spec.run if state.spec else None,
        parent_run=state.spec.parent_run if state.spec else "",
        run_need=state.need(0) if state.spec and state.spec.run else None,
        appends=_appends(state),
        calls=tuple(
            (limits, state.calls.get(step) or CallCounts(step, spent=limits.spent))
            for step, limits in (state.spec.calls.items() if state.spec else ())
        ),
    )
    return _active(status) if state.is_withheld else status


def done_batches(
    items: int,
    done: Sequence[DoneBatch],
    after: int,
    phase: JobPhase,
    error: TaskError | None,
    events: Sequence[Event],
) -> DoneBatches:
    """Return the next page of a job's finished batches, skipping the first `after` batches."""
    end = after + BATCHES_SHOWN_MAX
    warnings = urgent_in(events, is_active=phase is JobPhase.ACTIVE)
    return DoneBatches(items, tuple(done[after:end]), end < len(done), phase, error, warnings)


def without_items(spec: JobSpec | None, phase: JobPhase, error: TaskError | None) -> DoneBatches:
    """Return the empty page for a job that has no items.

    The item count is -1 for an ordinary job. It is 0 if the specification is unknown, because an
    abandoned or lost job may have been a job over items.
    """
    return DoneBatches(0 if spec is None else -1, (), False, phase, error)


def before_ready(status: JobStatus) -> JobStatus:
    """Return a ready job's status as if it were active, for use until its results are readable."""
    if status.status is not JobPhase.READY:
        return status
    events = status.events[:-1]  # the last one says READY
    return replace(_active(status), events=events, events_total=status.events_total - 1)


def _active(status: JobStatus) -> JobStatus:
    return replace(status, status=JobPhase.ACTIVE, ended=0.0, results=(), sources=())


def job_summary(status: JobStatus) -> ListedJob:
    """Summarize a job's status for a job listing."""
    counts = [stage.pending + stage.waiting + stage.running for stage in status.stages]
    done = sum(stage.done for stage in status.stages)
    has_items = status.items > 0
    return ListedJob(
        name=status.name,
        owner=status.owner,
        status=status.status,
        submitted=status.submitted,
        ended=status.ended,
        coordinator=status.coordinator,
        tasks_done=done,
        tasks=done + sum(counts),
        items=status.items if has_items else 0,
        items_done=status.records if has_items else 0,
        items_failed=status.records - status.stages[0].records_out if has_items else 0,
        reason=status.error.message[:REASON_CHARACTERS_MAX] if status.error else "",
        stages=tuple(map(_brief, status.stages)),
        function=status.function,
        subject=status.subject,
        commands_failed=status.commands_failed,
    )


def _brief(stage: StageStatus) -> StageStatus:
    """Return a stage's status without the details that job listings do not show."""
    own = tuple(one for one in stage.counters if one[0].startswith(INTERNAL))
    own = tuple(counter for counter in own if not counter[0].startswith(STEP))
    return replace(stage, counters=own, timing=None, description="", decided=())


def _sources(state: JobState) -> tuple[ResultSource, ...]:
    if not state.results or state.spec is None or not state.spec.worker:
        return ()
    return tuple(
        ResultSource(number, output.label, output.size, output.by_url)
        for number in state.stages[-1].numbers
        for output in state.stages[-1].tasks[number].outputs
    )


def _stages(state: JobState) -> tuple[StageStatus, ...]:
    if state.spec is None:
        return ()
    shown = []
    for number, step in enumerate(state.spec.stages):
        if number < len(state.stages) and not state.sampling.is_active:
            shown.append(_stage(state, number))
        else:
            shown.append(StageStatus(step.name, description=step.description))
    return tuple(shown)


def _sampling(state: JobState) -> tuple[StageStatus, ...]:
    return tuple(
        _stage(state, number) if number < len(state.stages) else StageStatus(name)
        for number, name in enumerate(STAGE_NAMES if state.sampling.is_active else ())
    )


def _stage(state: JobState, number: int) -> StageStatus:
    assert state.spec is not None
    stage, idle, totals = state.stages[number], state.idle[number], state.totals(number)
    if state.ended or state.waits_for_all(number):
        ready = 0  # These tasks are shown as pending, not as waiting for a slot.
    elif state.has_all_inputs(number):
        ready = len(idle)
    else:
        ready = sum(state.may_begin((number, task)) for task in idle)
    tried = (*idle.again, *idle.pausing) if state.ended else ()
    return StageStatus(
        name=state.stage_name(number),
        pending=len(idle) - ready,
        waiting=ready,
        running=len(stage.tasks) - stage.done - len(idle),
        done=stage.done,
        failed=stage.failed,
        records_in=totals.records_in,
        records_out=totals.records_out,
        cpu_s=totals.cpu_s,
        opened=True,
        reused=totals.reused,
        bytes_in=totals.bytes_in,
        bytes_out=totals.bytes_out,
        failed_tasks=sum(state.has_failed((number, task)) for task in tried),
        skipped=state.failed_inputs.of_stage(state.stages, number),
        estimate=estimate(state, number),
        counters=() if state.sampling.is_active else named(stage.counter_names, totals.counts),
        timing=totals.timing if totals.timing.total else None,
        description=state.spec.stages[number].description,
        decided=decisions_of(state, number),
        is_repeated=bool(stage.findings),
    )


def _running(state: JobState) -> tuple[RunningAttempt, ...]:
    if state.spec is None or state.phase is not JobPhase.ACTIVE:
        return ()
    return tuple(
        RunningAttempt(
            state.stage_name(attempt.stage),
            attempt.task,
            number,
            attempt.node,
            attempt.at,
            attempt.backup,
        )
        for number, attempt in islice(state.attempts.items(), RUNNING_SHOWN_MAX)
    )


def _appends(state: JobState) -> bool:
    change = state.spec.output_change if state.spec else None
    return change is not None and change.mode == APPEND
