"""Applies job-wide events: submission, elections, restart and end. This module is pure."""

from itertools import takewhile

from peerdisco.messages import JobSpec, Reuse
from peerdisco.node.coordination.state.history import REUSED
from peerdisco.node.coordination.state.log_events import (
    CacheOpened,
    CallsCounted,
    CoordinatorElected,
    JobEnded,
    JobPhase,
    JobRestarted,
    JobSubmitted,
    LogEvent,
    ResultsWithheld,
)
from peerdisco.node.coordination.state.overlap import is_provisional
from peerdisco.node.coordination.state.results import list_results
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import AttemptState
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.node.coordination.state.transitions.losses import close_reopened
from peerdisco.node.coordination.state.transitions.mutations import discard_all_work, retire_attempt
from peerdisco.spec.bad_records import COUNTER, Tally, add_to, over_count, over_share
from peerdisco.spec.calls.timed_calls import explain_lack_of_success, list_success_counters
from peerdisco.spec.left_files import BYTES_COUNTER, FILES_COUNTER, TOO_MANY
from peerdisco.spec.messages.task_messages import ErrorKind, TaskError
from peerdisco.spec.reports.counters import ROWS_TAKEN, name_counters, sum_counters, unpack_counters
from peerdisco.spec.reports.run_logs import FILES_BYTES_MAX, FILES_LIMIT, FILES_MAX
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.rest.bad_records import NO_SUCCESS

COORDINATORS_MAX = 100
"""The number of coordinator changes that are kept for display."""
ALL_PAUSED = "WARNING: all nodes that can run this job are paused; it waits until one is resumed"
RESTARTED = (
    "WARNING: no node of the job's release is left to run it; all tasks run again on the newer "
    "release, so that the result does not mix the two releases"
)


def on_submitted(state: JobState, event: JobSubmitted) -> None:
    if state.spec is not None:
        return
    spec = event.spec
    state.pack = event.pack
    state.logged_pack = event.logged_pack
    state.submitted_at = event.at
    state.begin(spec, event.wire)
    state.history.add_event(event.at, "", "New job initialized!")
    if spec.rerun_by and supports(state.wire, Feature.AUTHORS):
        state.history.add_event(event.at, "", "Rerun of %s by %s", spec.rerun_of, spec.rerun_by)
    reuse = "" if state.items is None else state.items.describe_reuse()
    if reuse:
        state.history.add_event(event.at, "", reuse)


def on_elected(state: JobState, event: CoordinatorElected) -> None:
    if state.coordinator == event.node:
        return
    if state.coordinator:
        state.history.add_incident(event.at, event.node, "Took over from %s", state.coordinator)
    state.coordinators = [*state.coordinators, (event.at, event.node)][-COORDINATORS_MAX:]
    state.coordinator = event.node


def on_cache_opened(state: JobState, event: CacheOpened) -> None:
    state.recipe_changes = event.changes
    for text in event.changes:
        state.history.add_event(event.at, "", text)


def on_calls_counted(state: JobState, event: CallsCounted) -> None:
    state.calls[event.counts.step] = event.counts
    if event.warning:
        state.history.warn(event.at, (event.warning,), "")


def on_restarted(state: JobState, event: JobRestarted) -> None:
    if event.wire > state.wire:
        # Results must not mix the work of two releases. Items are exempt, because their results are
        # independent of each other.
        if state.items is None:
            discard_all_work(state)
        state.wire = event.wire
        state.logged_results = ()
        state.results = ()
        state.temporary.start_over()
        state.history.add_incident(event.at, "", RESTARTED)


def check_left_files(state: JobState) -> None:
    """Set the job's fatal error if its tasks together have left too many files."""
    totals = sum_counters(
        (stage.counter_names[index], count)
        for number, stage in enumerate(state.stages)
        for index, count in state.totals(number).counts.items()
    )
    if totals.get(FILES_COUNTER, 0) > FILES_MAX or totals.get(BYTES_COUNTER, 0) > FILES_BYTES_MAX:
        error = TaskError(ErrorKind.USER, TOO_MANY.format(problem=FILES_LIMIT))
        state.fatal_error = state.fatal_error or error


def check_bad_records(state: JobState) -> None:
    """Set the job's fatal error if it exceeds `max_bad_records`.

    An absolute limit applies to the total of all stages so far. A fractional limit applies to each
    stage separately, once that stage is complete. No limit allows a step to lose all its rows.
    """
    if state.spec is None:
        return
    limit = state.spec.options.max_bad_records
    if not limit or state.fatal_error:
        return
    # A sampling run or a first round will be discarded, so its bad records do not count.
    if state.sampling.is_active or any(stage.has_findings for stage in state.stages):
        return
    total = sum(
        stage.read_counter(state.totals(number).counts, COUNTER)
        for number, stage in enumerate(state.stages)
        if not is_provisional(state, number)
    )
    problem = over_count(limit, total)
    if total and limit < 1:
        complete = takewhile(lambda number: state.stages[number].complete, range(len(state.stages)))
        tallies = [_tally_bad_records(state, number) for number in complete]
        problem = over_share(state.spec, tallies, state.wire)
    if problem:
        message = f"{problem}; `peerdisco job bad-records {state.spec.name}` lists them"
        state.fatal_error = TaskError(ErrorKind.USER, message)
    elif total and (message := _judge_steps(state, state.spec)):
        if message.startswith(NO_SUCCESS):
            message += f". `peerdisco job bad-records {state.spec.name}` lists the errors"
        state.fatal_error = TaskError(ErrorKind.USER, message)


def _judge_steps(state: JobState, spec: JobSpec) -> str:
    """Return an error message if a step has skipped rows without any success, or else "".

    A step whose rows were divided runs in one stage. It is judged before later stages can fail for
    lack of rows. Other steps may span stages, so their verdict waits until only the commit is left.
    """
    complete = list(takewhile(lambda stage: stage.complete, state.stages))
    is_last_chance = len(complete) >= (state.commit.stage or len(spec.stages))
    reuse = spec.reuse or Reuse()
    has_uncounted_calls = reuse.resumes and not supports(reuse.resumed_wire, Feature.TIMED_CALLS)
    counters: list[tuple[str, int]] = []
    reusing: list[StageState] = []
    for number, stage in enumerate(complete):
        totals = state.totals(number)
        is_due = is_last_chance or ROWS_TAKEN in stage.counter_names
        # The tasks of an earlier release do not count their calls, which may have succeeded.
        if is_due and not (has_uncounted_calls and totals.reused):
            counters += name_counters(stage.counter_names, totals.counts)
            reusing += [stage] if totals.reused else []
    message = explain_lack_of_success(counters)
    if not message.startswith(NO_SUCCESS):
        return message
    for stage in filter(_has_uncounted_success, reusing):
        counters += ((name, 1) for name in list_success_counters(stage.counter_names))
    return explain_lack_of_success(counters)


def _has_uncounted_success(stage: StageState) -> bool:
    """Return True if a stage reuses rows from a job that did not count its calls.

    That job had no `max_bad_records`, or ran on an earlier release.
    """
    return any(
        not list_success_counters(
            stage.counter_names[index] for index in unpack_counters(task.counters)
        )
        for task in stage.tasks
        if task.done and task.made_by and task.records_in
    )


def _tally_bad_records(state: JobState, number: int) -> Tally:
    """Return a stage's numbers of bad records and of records read, by the name of the input."""
    stage = state.stages[number]
    totals = state.totals(number)
    if totals.tally is None:
        totals.tally = {}
        finished = [task for task in stage.tasks if task.done]
        for task in (*finished, *totals.reopened.values()):
            inputs = task.input_numbers if task.is_scan or number == 0 else ()
            name = state.inputs[inputs[0]].name if inputs and state.inputs else None
            bad_records = stage.read_counter(unpack_counters(task.counters), COUNTER)
            add_to(totals.tally, name, bad_records, task.records_in)
    return totals.tally


def offer_temporary_results(state: JobState, at: float) -> None:
    """Mark a complete job's temporary results as ready to read, without ending the job."""
    if state.temporary.is_awaited and not (state.fatal_error or state.ended) and state.complete:
        state.temporary.ready_at = at
        state.results = list_results(state)
        _announce_ready(state, at)


def on_ended(state: JobState, event: JobEnded) -> None:
    # A job that served temporary results stays ready when it is killed. It only fails if it ends
    # with an error, such as being unable to recompute them.
    has_failed = event.error is not None and supports(state.wire, Feature.CHECKSUMS)
    was_ready = state.keeps_results and not has_failed
    state.phase = JobPhase.DEAD if event.phase is JobPhase.ACTIVE else event.phase
    state.error = event.error
    state.ended_at = event.at
    for number in list(state.attempts):
        retire_attempt(state, number, event.at, AttemptState.STOPPED, "the job ended")
    state.lost_attempts.clear()
    if was_ready or state.phase is JobPhase.READY:
        close_reopened(state)
    if event.cause and supports(state.wire, Feature.AUTHORS):
        state.history.add_event(event.at, "", "Killed %s", event.cause)
    if was_ready:  # Clients have seen the job ready, so it stays ready.
        state.phase = JobPhase.READY
        state.ended_at = state.temporary.ready_at
        cause = f": {event.error.message}" if event.error else ""
        state.history.add_event(event.at, "", "The temporary results are deleted%s", cause)
        return
    state.results = event.results
    if state.phase is not JobPhase.READY:
        _announce_reuse(state, event.at)
    match state.phase:
        case JobPhase.READY:
            _announce_ready(state, event.at)
        case JobPhase.KILLED:
            state.history.add_event(event.at, "", "WARN: Job killed")
        case _:
            reason = event.error.message if event.error else "Job died"
            state.history.add_event(event.at, "", "ERROR: %s", reason)


def apply_after_end(state: JobState, event: LogEvent) -> None:
    """Apply an event to a job that has already ended.

    All events are ignored, except for `ResultsWithheld` and the `JobEnded` that follows it.
    """
    if state.is_withheld and isinstance(event, JobEnded):
        state.version += 1
        state.is_withheld = False
        on_ended(state, event)
    elif state.phase is JobPhase.READY and isinstance(event, ResultsWithheld):
        state.version += 1
        if not state.is_withheld:
            state.history.withdraw_event()  # Remove the READY event.
        state.is_withheld = True
        state.history.add_event(event.at, "", "WARNING: %s", event.why)


def _announce_ready(state: JobState, at: float) -> None:
    """Add the READY event to the job's history."""
    _announce_reuse(state, at)
    state.history.add_event(at, "", "READY: Job done in %.3f s", at - state.submitted_at)


def _announce_reuse(state: JobState, at: float) -> None:
    """Add an event that reports how many tasks were reused.

    It is added at the end of the job, so that later events cannot push it out of the history.
    """
    if state.reuse is None or state.items is not None or state.is_draft or not state.stages:
        return
    counts = []
    for number, stage in enumerate(state.stages):
        totals = state.totals(number)
        void = sum(task.is_void for task in stage.tasks)
        run = totals.tasks - void - totals.reused
        counts.append(f"{state.stage_name(number)} {totals.reused} reused, {run} run")
    text = ". ".join(("; ".join(counts), *(state.recipe_changes or ())))
    state.history.add_event(at, "", REUSED + text)
