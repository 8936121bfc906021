"""Builds the status messages that clients see from a job's state. This module is pure."""

import sys
from collections.abc import Sequence
from itertools import islice

from msgspec.structs import replace

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.state.contributions import describe_decisions
from peerdisco.node.coordination.state.dependencies import can_start_task, is_stage_blocked
from peerdisco.node.coordination.state.history import select_urgent
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.pace import estimate_end, estimate_rate
from peerdisco.node.coordination.state.repetition import collect_findings
from peerdisco.node.coordination.state.results import compute_resume_deadline
from peerdisco.node.coordination.state.side_results import list_side_results
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import (
    AttemptState,
    DoneBatch,
    DoneBatches,
    Event,
    JobStatus,
    ListedJob,
    ResultSource,
    RunningAttempt,
    StageStatus,
)
from peerdisco.node.coordination.state.tasks import TaskKey, Totals
from peerdisco.spec.calls.call_limits import CallCounts
from peerdisco.spec.messages.task_messages import TaskError
from peerdisco.spec.reports.counters import INTERNAL, ROWS_DIVIDED, ROWS_TAKEN, STEP, name_counters
from peerdisco.spec.reports.error_groups import commands_failed
from peerdisco.spec.reports.query_labels import label_query
from peerdisco.spec.shuffle.sampling import STAGE_NAMES
from peerdisco.spec.table_changes import APPEND

RUNNING_SHOWN_MAX = 100
BATCHES_SHOWN_MAX = 1000
REASON_CHARACTERS_MAX = 200
SEARCHED_CHARACTERS_MAX = 1 << 16


def job_status(
    name: str, state: JobState, *, coordinator: str, term: int, voters: tuple[str, ...]
) -> JobStatus:
    """Build a job's status from its state. The archive stores the last such status."""
    spec = state.spec
    stages = _describe_stages(state)
    is_ready = state.keeps_results
    scanned = sum(_select_totals(state, number).scanned for number in range(1, len(state.stages)))
    status = JobStatus(
        name=name,
        owner=spec.owner if spec else "",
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
        events=state.history.list_all(),
        events_total=state.history.events_total,
        running=_list_running(state),
        inputs=len(state.inputs or ()),
        side_results=list_side_results(state),
        pack=state.pack,
        saved=bool(spec and spec.save_results),
        sources=_list_result_sources(state),
        sampling=_describe_sampling(state),
        ranges=state.sampling.ranges or "",
        items=-1 if state.items is None else state.items.total,
        lacks=state.lacks,
        wire=state.wire,
        resumable_until=compute_resume_deadline(state),
        resumes=state.reuse.resumes if state.reuse else "",
        cache_changes=state.recipe_changes,
        function=spec.function if spec and state.items is not None else "",
        commands_failed=commands_failed(state.history.errors),
        findings=collect_findings(state, len(state.stages)),
        subject=spec.stages[0].subject if spec and spec.stages else "",
        query=label_query(spec.stages[0].plan) if spec and spec.stages else "",
        run=spec.run if spec else None,
        parent_run=spec.parent_run if spec else "",
        run_need=state.resources(0) if spec and spec.run else None,
        appends=_is_append(state),
        losses=tuple(state.history.losses),
        calls=tuple(
            (limits, state.calls.get(step) or CallCounts(step, spent=limits.spent))
            for step, limits in (spec.calls.items() if spec else ())
        ),
    )
    return _show_as_active(status) if state.is_withheld else status


def build_batch_page(
    items: int,
    done: Sequence[DoneBatch],
    after: int,
    phase: JobPhase,
    error: TaskError | None,
    events: Sequence[Event],
) -> DoneBatches:
    """Return the next page of a job's finished batches, skipping the first `after` batches."""
    end = after + BATCHES_SHOWN_MAX
    return DoneBatches(
        items=items,
        batches=tuple(done[after:end]),
        has_more=end < len(done),
        phase=phase,
        error=error,
        warnings=select_urgent(events, is_active=phase is JobPhase.ACTIVE),
    )


def build_empty_page(spec: JobSpec | None, phase: JobPhase, error: TaskError | None) -> DoneBatches:
    """Return an empty list of finished batches, for a job that has no calls to report.

    The item count in the result is -1 if the job is not a map over items. It is 0 if the job's
    specification is unknown, because such a job may have been a map.
    """
    items = 0 if spec is None else -1
    return DoneBatches(items=items, batches=(), has_more=False, phase=phase, error=error)


def hide_readiness(status: JobStatus) -> JobStatus:
    """Return a successful job's status as if the job were still active.

    Clients see this status until the results are readable.
    """
    if status.status is not JobPhase.READY:
        return status
    events = status.events[:-1]  # the last one says READY
    return replace(_show_as_active(status), events=events, events_total=status.events_total - 1)


def _show_as_active(status: JobStatus) -> JobStatus:
    return replace(status, status=JobPhase.ACTIVE, ended=0.0, results=(), sources=())


def job_summary(status: JobStatus, spec: JobSpec | None = None) -> ListedJob:
    """Summarize a job's status for a job listing. Only with `spec` can its query be searched."""
    steps = (step for stage in (spec.stages if spec else ()) for step in stage.plan)
    unfinished = [stage.pending + stage.waiting + stage.running for stage in status.stages]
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
        tasks=done + sum(unfinished),
        items=status.items if has_items else 0,
        items_done=status.records if has_items else 0,
        items_failed=status.records - status.stages[0].records_out if has_items else 0,
        reason=status.error.message[:REASON_CHARACTERS_MAX] if status.error else "",
        stages=tuple(map(_summarize_stage, status.stages)),
        function=status.function,
        subject=status.subject,
        query=status.query,
        commands_failed=status.commands_failed,
        losses=status.losses,
        # Nodes cache many summaries, and the jobs of a schedule repeat their queries.
        whole_query=sys.intern(
            " ".join(f"{step.text} {step.sql}" for step in steps)[:SEARCHED_CHARACTERS_MAX]
        ),
        whole_reason=f"{status.error.message} {status.error.traceback}"[:SEARCHED_CHARACTERS_MAX]
        if status.error
        else "",
    )


def _summarize_stage(stage: StageStatus) -> StageStatus:
    """Return a stage's status without the details that job listings do not show."""
    counters = tuple(
        (name, count)
        for name, count in stage.counters
        if name.startswith(INTERNAL) and not name.startswith(STEP)
    )
    return replace(stage, counters=counters, timing=None, description="", decided=(), operators=())


def _list_result_sources(state: JobState) -> tuple[ResultSource, ...]:
    if not state.results or state.spec is None or not state.spec.worker:
        return ()
    return tuple(
        ResultSource(number, output.label, output.size, output.by_url)
        for number in state.stages[-1].numbers
        for output in state.stages[-1].tasks[number].outputs
    )


def _describe_stages(state: JobState) -> tuple[StageStatus, ...]:
    opened = 0 if state.sampling.is_active else len(state.stages)
    return tuple(
        _describe_stage(state, number)
        if number < opened
        else StageStatus(spec.name, description=spec.description)
        for number, spec in enumerate(state.stage_specs)
    )


def _describe_sampling(state: JobState) -> tuple[StageStatus, ...]:
    if not state.sampling.is_active:
        return ()
    return tuple(
        _describe_stage(state, number) if number < len(state.stages) else StageStatus(name)
        for number, name in enumerate(STAGE_NAMES)
    )


def _describe_stage(state: JobState, number: int) -> StageStatus:
    stage = state.stages[number]
    idle = state.idle[number]
    totals = _select_totals(state, number)
    every_success = state.totals(number)
    waiting = count_waiting(state, number)
    tried = (*idle.retries, *idle.delayed) if state.ended else ()
    rows = 0
    if number:
        rows = state.stages[number - 1].read_counter(state.totals(number - 1).counts, ROWS_DIVIDED)
    return StageStatus(
        name=state.stage_name(number),
        pending=len(idle) - waiting,
        waiting=waiting,
        running=len(stage.tasks) - stage.done - len(idle),
        done=stage.done,
        failed=stage.failed,
        records_in=totals.records_in,
        records_out=totals.records_out,
        cpu_s=totals.cpu_s,
        opened=True,
        reused=every_success.finished.reused,
        bytes_in=totals.bytes_in,
        bytes_out=totals.bytes_out,
        failed_tasks=sum(has_task_failed(state, (number, task)) for task in tried),
        skipped=state.failed_inputs.count_in_stage(state.stages, number),
        estimate=estimate_end(state, number),
        counters=()
        if state.sampling.is_active
        else name_counters(stage.counter_names, totals.counts),
        timing=totals.timing if totals.timing.total else None,
        description=state.submitted_spec.stages[number].description,
        decided=describe_decisions(state, number),
        is_repeated=bool(stage.findings),
        rows=rows,
        rows_done=stage.read_counter(every_success.finished.counts, ROWS_TAKEN),
        rows_per_s=estimate_rate(
            every_success, stage.read_counter(every_success.counts, ROWS_TAKEN)
        ),
        operators=stage.operators,
    )


def _select_totals(state: JobState, stage: int) -> Totals:
    """Return the totals that users see, which leave out the tasks that must run again.

    Once the results exist, the totals describe the results, and no longer shrink.
    """
    totals = state.totals(stage)
    return totals if state.has_final_totals else totals.finished


def count_waiting(state: JobState, stage: int) -> int:
    """Return how many of a stage's tasks are ready to run, and wait only for a free slot."""
    if state.ended or is_stage_blocked(state, stage):
        return 0
    if state.has_all_inputs(stage):
        return len(state.idle[stage])
    return sum(can_start_task(state, (stage, task)) for task in state.idle[stage])


def has_task_failed(state: JobState, key: TaskKey) -> bool:
    """Return True if an unfinished task of an ended job should be shown as failed.

    That is the case if the task caused the job's error, or if its last attempt failed.
    """
    stage, number = key
    task = state.task(key)
    if not state.ended or task.done:
        return False
    error = state.error
    if error is not None and error.stage == state.stage_name(stage) and error.task == number:
        return bool(task.attempts)
    return bool(task.past) and task.past[-1].state is AttemptState.FAILED


def _list_running(state: JobState) -> tuple[RunningAttempt, ...]:
    if state.spec is None or state.phase is not JobPhase.ACTIVE:
        return ()
    return tuple(
        RunningAttempt(
            stage=state.stage_name(attempt.stage),
            task=attempt.task,
            attempt=number,
            node=attempt.node,
            since=attempt.at,
            backup=attempt.backup,
        )
        for number, attempt in islice(state.attempts.items(), RUNNING_SHOWN_MAX)
    )


def _is_append(state: JobState) -> bool:
    change = state.spec.output_change if state.spec else None
    return change is not None and change.mode == APPEND
