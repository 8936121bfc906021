"""Converts the coordinator's reports about jobs to the structs of the REST API."""

from collections.abc import Callable, Iterator

from msgspec.structs import asdict

from peerdisco.node.api.jobs.calls import describe_calls
from peerdisco.node.api.masking import Mask, mask_credentials
from peerdisco.node.coordination import (
    JobPhase,
    JobStatus,
    ListedJob,
    StageStatus,
)
from peerdisco.node.coordination.state.history import (
    find_preparation_message,
    select_forecasts,
    select_urgent,
)
from peerdisco.node.coordination.state.status_messages import Loss
from peerdisco.node.coordination.state.view import job_summary
from peerdisco.spec.bad_records import bad_records_in
from peerdisco.spec.messages.task_messages import TaskError
from peerdisco.spec.reports.counters import step_counts, sum_user_counters
from peerdisco.spec.reports.statement_reports import PERCENT, migrate_operators
from peerdisco.spec.reports.timing import MICROSECONDS, Timing
from peerdisco.spec.reports.warning_texts import TASK_WARNING
from peerdisco_common.rest.jobs import (
    AttemptView,
    ErrorView,
    JobState,
    JobSummary,
    JobView,
    LossView,
    Outcome,
    PlanStepView,
    StageView,
)
from peerdisco_common.rest.tasks import TimingView
from peerdisco_common.urls import FILE_VERSION, SEGMENT

STATES = {
    JobPhase.ACTIVE: JobState.ACTIVE,
    JobPhase.READY: JobState.READY,
    JobPhase.DEAD: JobState.DEAD,
    JobPhase.KILLED: JobState.DEAD,
}
OUTCOMES = {
    JobPhase.ACTIVE: Outcome.ACTIVE,
    JobPhase.READY: Outcome.READY,
    JobPhase.DEAD: Outcome.FAILED,
    JobPhase.KILLED: Outcome.KILLED,
}

type NameOf = Callable[[str], str]
"""Returns the display name for a node ID, or "" for an empty ID."""


def summarize_job(job: ListedJob, size: int, name_of: NameOf, *, with_stages: bool) -> JobSummary:
    """Describe a job for a list. `size` is the number of its stored bytes, or -1 if unknown."""
    return JobSummary(
        name=job.name,
        owner=job.owner,
        state=STATES[job.status],
        submitted_at=job.submitted,
        finished_at=job.ended,
        coordinator=name_of(job.coordinator),
        tasks=job.tasks,
        tasks_done=job.tasks_done,
        stages=tuple(_describe_stage(stage, None) for stage in job.stages) if with_stages else (),
        items=job.items,
        items_done=job.items_done,
        items_failed=job.items_failed,
        bad_records=sum(bad_records_in(stage.counters) for stage in job.stages),
        commands_failed=job.commands_failed,
        function=job.function,
        subject=job.subject,
        query=mask_credentials(job.query),
        outcome=OUTCOMES[job.status],
        reason=mask_credentials(job.reason),
        bytes=size,
        losses=tuple(_describe_loss(loss, name_of) for loss in job.losses),
    )


def describe_job(job: JobStatus, mask: Mask, name_of: NameOf, resume_obstacle: str) -> JobView:
    """Describe a job in full, and apply `mask` to the texts that may contain credentials."""
    summary = job_summary(job)
    fields = asdict(summarize_job(summary, -1, name_of, with_stages=False))
    fields["stages"] = tuple(_describe_stage(stage, job.error) for stage in job.stages)
    fields["reason"] = mask(summary.reason)
    return JobView(
        **fields,
        version=job.version,
        inputs=job.inputs,
        voters=tuple(map(name_of, job.voters)),
        term=job.term,
        attempts=tuple(
            AttemptView(
                stage=attempt.stage,
                task=attempt.task,
                attempt=attempt.attempt,
                node=name_of(attempt.node),
                started_at=attempt.since,
            )
            for attempt in job.running
        ),
        results=job.results,
        error=describe_error(job.error, mask) if job.error else None,
        side_results=tuple((key, result.url) for result in job.side_results for key in result.keys),
        files=tuple((side.files.origin, side.files.url) for side in job.side_results if side.files),
        forecasts=tuple(map(mask, select_forecasts(job.events))),
        warnings=tuple(map(mask, _list_warnings(job))),
        preparing=find_preparation_message(job),
        counters=sum_user_counters(pair for stage in job.stages for pair in stage.counters),
        sampling=tuple(_describe_stage(stage, job.error) for stage in job.sampling),
        ranges=job.ranges,
        findings=job.findings,
        contributions=_list_contributions(job),
        wire=job.wire,
        resumable_until=job.resumable_until,
        resume_obstacle=resume_obstacle,
        resumes=job.resumes,
        cache_changes=job.cache_changes,
        calls=tuple(describe_calls(job)),
        program=mask(job.run.command) if job.run else "",
        schedule=job.run.schedule if job.run else "",
        parent_run=job.parent_run,
        appends=job.appends,
        task_warnings=tuple(map(mask, _list_task_warnings(job))),
    )


def _describe_loss(loss: Loss, name_of: NameOf) -> LossView:
    return LossView(
        node=name_of(loss.node),
        lost_at=loss.at,
        interrupted=loss.interrupted,
        tasks=loss.tasks,
        reruns=loss.reruns,
        discarded_s=loss.discarded_s,
        repeats=loss.repeats,
    )


def _list_warnings(job: JobStatus) -> tuple[str, ...]:
    """Return the warnings about a job that clients always show to the user."""
    is_active = job.status is JobPhase.ACTIVE
    lacks = job.lacks if is_active else ()
    return (
        *select_urgent(job.events, is_active=is_active),
        *(f"WARNING: {lack}" for lack in lacks),
    )


def _list_task_warnings(job: JobStatus) -> list[str]:
    """Return the warnings that the tasks of an ended job have reported.

    Including them in the status saves the client a separate request for the job's events.
    """
    events = () if job.status is JobPhase.ACTIVE else job.events
    return [event.message for event in events if event.node and TASK_WARNING.match(event.message)]


def _list_contributions(job: JobStatus) -> tuple[tuple[int, str, int, str], ...]:
    """List the named values that a finished job's tasks have passed to later stages.

    Each is described as (stage, name, size, URL). The list is empty for an active job, so that it
    is not sent repeatedly to a client that is waiting for the job. Only `Job.debug` needs it.
    """
    if job.status is JobPhase.ACTIVE:
        return ()
    ordered = sorted(job.side_results, key=lambda result: (result.stage, result.task))
    return tuple(
        (result.stage, *contribution, result.url)
        for result in ordered
        for contribution in result.contributed
    )


def _describe_stage(stage: StageStatus, error: TaskError | None) -> StageView:
    # Old archived jobs lack `failed_tasks`, so the job's error identifies a failed task.
    has_job_error = error is not None and error.stage == stage.name
    return StageView(
        name=stage.name,
        waiting=stage.waiting,
        pending=stage.pending,
        running=stage.running,
        done=stage.done,
        failed=stage.failed,
        reused=stage.reused,
        failed_tasks=stage.failed_tasks
        or int(has_job_error and min(stage.pending, stage.failed) > 0),
        skipped=stage.skipped,
        records_in=stage.records_in,
        records_out=stage.records_out,
        bytes_in=stage.bytes_in,
        bytes_out=stage.bytes_out,
        ends_at=stage.estimate.ends_at if stage.estimate else 0.0,
        estimate_expires_at=stage.estimate.expires_at if stage.estimate else 0.0,
        counters=sum_user_counters(stage.counters),
        description=mask_credentials(stage.description),
        decided=tuple(map(mask_credentials, stage.decided)),
        step_counts=step_counts(stage.counters),
        repeated=stage.is_repeated,
        rows=stage.rows,
        rows_done=stage.rows_done,
        rows_per_s=stage.rows_per_s,
        percent=dict(stage.counters).get(PERCENT, 0),
        timing=describe_timing(stage.timing),
        operators=tuple(_describe_operators(stage)),
    )


def _describe_operators(stage: StageStatus) -> Iterator[PlanStepView]:
    for operator in stage.operators or migrate_operators(step_counts(stage.counters)):
        yield PlanStepView(
            text=mask_credentials(operator.text),
            inputs=operator.inputs,
            rows=operator.rows,
            stage=stage.name,
            time_s=operator.time_us / MICROSECONDS,
        )


def describe_timing(timing: Timing | None) -> TimingView | None:
    """Convert a task's timing from microseconds into its REST message, which uses seconds."""
    if timing is None:
        return None
    return TimingView(
        loading_s=timing.loading / MICROSECONDS,
        fetching_s=timing.fetching / MICROSECONDS,
        functions_s=timing.functions / MICROSECONDS,
        sorting_s=timing.sorting / MICROSECONDS,
        storing_s=timing.storing / MICROSECONDS,
        cpu_s=timing.cpu / MICROSECONDS,
        peak_bytes=timing.peak_bytes,
    )


def describe_error(error: TaskError, mask: Mask) -> ErrorView:
    """Convert a task's error into its REST message, hiding credentials with `mask`."""
    return ErrorView(
        kind=error.kind.value,
        message=mask(error.message),
        traceback=mask(error.traceback),
        input=mask(_describe_failed_input(error)),
        record=error.record,
        place=mask(error.place),
        node=error.node,
        stage=error.stage,
        task=error.task,
        exception=error.exception,
        steps=error.steps,
        shortage=mask(error.shortage),
    )


def _describe_failed_input(error: TaskError) -> str:
    """Describe the input at which a task failed, in terms that the user knows."""
    if (error.stage, error.input) == ("program", "raw://program"):  # A run has no real input.
        return ""
    # The URL of a segment would mean nothing to the user.
    if error.input.startswith(SEGMENT):
        return error.origin or "the output of an earlier task"
    # The task has read a split of this input, and the origin already names the input.
    if error.input and f" of {error.input}" in error.origin:
        return error.origin
    url = error.input.partition(FILE_VERSION)[0]
    return f"{error.origin} ({url})" if error.origin else url
