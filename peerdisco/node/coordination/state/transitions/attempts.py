"""Applies the start, success, failure or loss of an attempt to its task. This module is pure."""

from __future__ import annotations

from typing import assert_never

import msgspec

from peerdisco.messages import (
    RECOMPUTING,
    RETURNED,
    YIELDED,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    SideResults,
    TaskError,
)
from peerdisco.node.coordination.state.giving_up import MEMORY_FAILURES, is_permanent
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    LinesPrinted,
    NodeLost,
)
from peerdisco.node.coordination.state.messages import AttemptState
from peerdisco.node.coordination.state.parts.items import Items, may_be_of_item
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import (
    Attempt,
    end_state_of,
    holds_segments,
)
from peerdisco.node.coordination.state.transitions.inputs import check_failed_inputs
from peerdisco.node.coordination.state.transitions.losses import lose, lose_node, reopen_lost
from peerdisco.node.coordination.state.transitions.revising import compare, note_outputs
from peerdisco.node.coordination.state.transitions.stages import pass_on, settle
from peerdisco.spec.bad_records import TOO_MANY
from peerdisco.spec.counters import packed
from peerdisco.spec.error_groups import Example, Failing, single
from peerdisco.spec.output_index import NO_OUTPUTS
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.urls import SEGMENT

LOST_ATTEMPTS_MAX = 1000
"""How many lost attempts are remembered, in case their node returns and reports a success."""


def on_assigned(state: JobState, event: Assigned) -> None:
    # Attempt numbers only grow, so a number that is not new marks a repeated event.
    if event.attempt <= state.attempts_given or not state.has_task(event.stage, event.task):
        return
    state.attempts_given = event.attempt
    task = state.task((event.stage, event.task))
    if task.done:
        return
    state.attempts[event.attempt] = Attempt(
        event.stage, event.task, event.node, event.at, state.version, event.backup
    )
    state.attempts_on.setdefault(event.node, {})[event.attempt] = None
    running = (*task.running, event.attempt)
    state.change_task(event.stage, event.task, running=running, attempts=task.attempts + 1)
    state.idle[event.stage].take(event.task)
    message = "Backup of %s:%d assigned" if event.backup else "%s:%d assigned"
    state.history.add_event(
        event.at, event.node, message, state.stage_name(event.stage), event.task
    )


def on_printed(state: JobState, event: LinesPrinted) -> None:
    for one in filter(state.has_new_lines, event.printed):
        where = state.attempts if one.attempt in state.attempts else state.lost_attempts
        attempt = where[one.attempt]
        state.history.omit(max(0, one.first - attempt.printed))
        lines = one.lines[max(0, attempt.printed - one.first) :]
        state.history.add_printed(
            event.at, state.task_name(attempt.stage, attempt.task), lines, attempt.node
        )
        end = one.first + len(one.lines)
        where[one.attempt] = msgspec.structs.replace(attempt, printed=end)


def on_ended(state: JobState, event: AttemptEnded) -> None:
    end_state, reason = end_state_of(event.outcome)
    until = event.until or event.at
    since, timing = event.since, getattr(event.outcome, "timing", None)
    attempt = state.retire(event.attempt, until, end_state, reason, since=since, timing=timing)
    lost = state.lost_attempts.pop(event.attempt, None)
    if attempt is None:
        # The attempt is no longer running. A late success of a lost attempt is still useful, but a
        # late failure is ignored, because the loss has already been counted.
        if lost is None or not isinstance(event.outcome, Finished):
            return
        attempt = lost
        if not state.task((lost.stage, lost.task)).done:
            ended = lost.ended(event.attempt, until, end_state, since=since, timing=timing)
            state.change_task(lost.stage, lost.task, past=state.past_with(lost, ended))
    if isinstance(event.outcome, Finished | Failed):
        if event.outcome.log:
            name = state.task_name(attempt.stage, attempt.task)
            state.history.add_printed(event.at, name, event.outcome.log, attempt.node)
        state.history.warn(event.at, event.outcome.warnings, attempt.node)
    match event.outcome:
        case Finished():
            state.history.compare_orders(event.at, event.outcome.column_orders, attempt.node)
            _finished(state, attempt, event.outcome, event.at)
        case Failed(error):
            _failed(state, attempt, error, event.at)
        case InputsLost():
            if event.outcome != RETURNED:  # A returned attempt never started, so it is not counted.
                _inputs_lost(state, attempt, event.outcome, event.at)
        case _:
            assert_never(event.outcome)


def _finished(state: JobState, attempt: Attempt, outcome: Finished, at: float) -> None:
    """Record a successful attempt. If the task is already done, the earlier success wins."""
    task = state.task((attempt.stage, attempt.task))
    if task.done:
        return
    name, seconds = state.stage_name(attempt.stage), at - attempt.at
    message = "DONE: [%s:%d] Task finished in %.3f s%s"
    how = outcome.made_by and f", with the outputs of job {outcome.made_by}"
    state.history.add_event(at, attempt.node, message, name, attempt.task, seconds, how)
    state.logged_results += outcome.logged_results
    state.history.add_keys(attempt.stage, () if task.finished_version else outcome.heavy_keys)
    if state.items is not None:
        state.items.finish(state.item_range(attempt.task)[0], outcome)
        state.history.add_errors(at, attempt.node, name, outcome.item_errors)
        assert state.spec is not None
        may_warn = outcome.item_errors and not state.spec.is_open
        if may_warn and (warning := state.items.about_first_failures(state.history.errors)):
            state.history.warn(at, (warning,), "")
    # If the task only reproduced its lost outputs, keep its old side results, because other tasks
    # may have read them. Keep its counters too, which count the bad records that those side results
    # list.
    is_repeated = outcome.digest == task.digest != "" and not task.is_outdated
    side_results = task.side_results if is_repeated else outcome.side_results
    if side_results:
        state.with_side_results[attempt.stage, attempt.task] = None
    stage = state.stages[attempt.stage]
    stage.counter_names, counters = packed(stage.counter_names, outcome.counters)
    stage.has_findings |= bool(outcome.findings) and not stage.findings
    _complete(
        state,
        attempt,
        at,
        outcome.digest,
        side_results,
        outputs=tuple(sorted(outcome.outputs, key=lambda output: output.label)),
        holder=attempt.node,
        records_in=outcome.records_in,
        records_out=outcome.records_out,
        cpu_s=outcome.cpu_s,
        bytes_in=outcome.bytes_in,
        stamp=outcome.stamp,
        made_by=outcome.made_by,
        counters=task.counters if is_repeated else counters,
        findings=outcome.findings or task.findings,
    )


def _complete(
    state: JobState,
    attempt: Attempt,
    at: float,
    digest: str,
    side_results: SideResults | None,
    **changes: object,
) -> None:
    """Mark a task as done, stop its other attempts, and update the stages that follow."""
    for other in state.task((attempt.stage, attempt.task)).running:
        state.retire(other, at, AttemptState.STOPPED, "another attempt was first")
    state.idle[attempt.stage].take(attempt.task)
    changes |= {"done": True, "available": True, "finished_version": state.version}
    changes |= {"digest": digest, "side_results": side_results, "is_outdated": False}
    changes["lost_bytes"] = 0
    if side_results != state.task((attempt.stage, attempt.task)).side_results:
        changes["put_version"] = state.version
    earlier = state.task((attempt.stage, attempt.task))
    compare(state, (attempt.stage, attempt.task), digest, side_results, at)
    task = state.change_task(attempt.stage, attempt.task, **changes)
    if digest != earlier.digest:
        note_outputs(state, attempt.stage, task)
    pass_on(state, attempt.stage, attempt.task)
    if holds_segments(task):
        state.segments_on[attempt.node] = None
    state.count_done(attempt.stage, attempt.task)
    stage = state.stages[attempt.stage]
    # Only do this for a first success. Otherwise each rerun would encode a whole block again.
    if not state.is_draft and not earlier.finished_version:
        state.blocks.finished(attempt.stage, attempt.task, stage.tasks)
    if stage.complete:
        settle(state, attempt.stage, at)


def _failed(state: JobState, attempt: Attempt, error: TaskError, at: float) -> None:
    """Count a failed attempt, and give up on its task if the failure is permanent."""
    before = state.task((attempt.stage, attempt.task))
    count = before.failures.get(error.kind, 0) + 1
    task = state.change_task(
        attempt.stage, attempt.task, failures={**before.failures, error.kind: count}
    )
    _avoid(state, attempt)
    state.stages[attempt.stage].failed += 1
    _record_failure(state, attempt, error, at)
    assert state.spec is not None
    if supports(state.wire, Feature.EVICTIONS) and not state.spec.options.is_nested:
        name = state.stage_name(attempt.stage)  # `resources_of` explains nested jobs.
        if warning := state.reservations.grow(attempt.stage, name, error.reserve_bytes):
            state.history.add_event(at, "", warning)
    is_of_item = state.items is not None and may_be_of_item(error)
    # It is unknown which item caused the failure. Completing the task without results makes the
    # coordinator cut its items into smaller batches.
    if is_of_item and state.item_range(attempt.task)[1] > 1:
        _complete(state, attempt, at, "", None)
        return
    # Whether this ends the job is decided by the coordinator, because the replicated state does not
    # know how many nodes there are to try.
    if error.out_of_memory:
        places = (*task.out_of_memory, (attempt.node, error.node or attempt.node))
        state.change_task(attempt.stage, attempt.task, out_of_memory=places)
        if (is_of_item or state.may_lack(attempt)) and len(places) >= MEMORY_FAILURES:
            _give_up(state, attempt, error, at)
        return
    if error.kind is ErrorKind.USER and not supports(state.wire, Feature.RETRIES):
        errors = (*task.user_errors, error.message)
        state.change_task(attempt.stage, attempt.task, user_errors=errors)
    if is_permanent(task, error, state.spec, state.wire):
        _give_up(state, attempt, error, at)


def _record_failure(state: JobState, attempt: Attempt, error: TaskError, at: float) -> None:
    """Add a failed attempt to the job's event history and to its error summary."""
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
    errors = single(Failing.ATTEMPT, example, error.traceback)
    state.history.add_errors(at, attempt.node, state.stage_name(attempt.stage), [errors])


def _give_up(state: JobState, attempt: Attempt, error: TaskError, at: float) -> None:
    """Handle a permanent failure: fail the task's item, skip its input, or fail the job."""
    if state.items is not None and may_be_of_item(error):
        _crash(state, state.items, attempt, state.attributed(attempt, error), at)
        return
    if not state.may_lack(attempt) or error.message.startswith(TOO_MANY):
        state.fatal_error = state.fatal_error or state.attributed(attempt, error)
        return
    name = state.task_name(attempt.stage, attempt.task)
    warning = f"the results lack the input of {name}, which failed: {error.message}"
    state.history.warn(at, (warning,), attempt.node)
    state.failed_inputs.add(state.attributed(attempt, error))
    digest = NO_OUTPUTS if supports(state.wire, Feature.CHECKSUMS) else ""
    nothing = {"records_in": 0, "records_out": 0, "bytes_in": 0, "counters": b""}
    if supports(state.wire, Feature.STAGE_INPUTS):
        state.change_task(attempt.stage, attempt.task, is_skipped=True)
        state.stages[attempt.stage].skipped += attempt.stage > 0
    _complete(state, attempt, at, digest, None, outputs=(), holder="", made_by="", **nothing)
    check_failed_inputs(state)


def _crash(state: JobState, items: Items, attempt: Attempt, error: TaskError, at: float) -> None:
    """Complete a single-item task, and record its error as the item's result."""
    item, _ = state.item_range(attempt.task)
    state.history.warn(at, (f"item {item} has no value: {error.message}",), attempt.node)
    _complete(state, attempt, at, "", None, records_in=1)
    too_many = items.crash(item, error, state.totals(0).records_in)
    state.fatal_error = state.fatal_error or too_many


def _avoid(state: JobState, attempt: Attempt) -> None:
    """Record that the task should be retried on a different node if possible."""
    task = state.task((attempt.stage, attempt.task))
    if attempt.node not in task.failed_on:
        failed_on = (*task.failed_on, attempt.node)
        state.change_task(attempt.stage, attempt.task, failed_on=failed_on)


def _inputs_lost(state: JobState, attempt: Attempt, lost: InputsLost, at: float) -> None:
    """Handle an attempt that could not read its inputs, and rerun their producers if needed."""
    name, producers = state.task_name(attempt.stage, attempt.task), lost.producers
    # This job cannot recompute its own inputs, so their loss counts as a failure of the task.
    if state.reads_job_inputs((attempt.stage, attempt.task)) and lost != RECOMPUTING:
        error = TaskError(ErrorKind.INPUT, f"no replica of an input of {name} can be read")
        _failed(state, attempt, error, at)
        return
    if lost == YIELDED:
        state.history.add_event(at, attempt.node, "[%s] waits until all its inputs are there", name)
        _count_loss(state, attempt, "others needed its slot", at, starved=True)
        return
    state.history.add_event(at, attempt.node, "WARNING: [%s] inputs lost", name)
    _count_loss(state, attempt, "its inputs were lost", at, starved=True)
    if not producers:  # Nothing is known to be lost, but this node cannot reach it.
        _avoid(state, attempt)
    before = state.stages[attempt.stage - 1].tasks
    for number in producers:
        # If the producer has finished again since this attempt was assigned, the report is about
        # its old outputs, and must not discard the new ones.
        if 0 <= number < len(before) and before[number].finished_version <= attempt.version:
            lose(state, (attempt.stage - 1, number))
    # Skip the scan of all tasks if nothing was lost. In a bundled stage, thousands of attempts may
    # report the same unreachable node.
    if producers or not state.reads_bundles(attempt.stage):
        reopen_lost(state, at)


def on_lost(state: JobState, event: AttemptLost) -> None:
    attempt = state.retire(event.attempt, event.at, AttemptState.LOST, event.why)
    if attempt is None:
        return
    state.lost_attempts[event.attempt] = attempt
    if len(state.lost_attempts) > LOST_ATTEMPTS_MAX:
        del state.lost_attempts[next(iter(state.lost_attempts))]
    name = state.task_name(attempt.stage, attempt.task)
    state.history.add_event(event.at, attempt.node, "WARNING: [%s] lost: %s", name, event.why)
    errors = single(Failing.LOST, Example(attempt.task, event.why))
    state.history.add_errors(event.at, attempt.node, state.stage_name(attempt.stage), [errors])
    _count_loss(state, attempt, event.why, event.at)


def on_node_lost(state: JobState, event: NodeLost) -> None:
    state.history.add_event(event.at, event.node, "WARNING: node lost")
    for number in list(state.attempts_on.get(event.node, ())):
        on_lost(state, AttemptLost(number, "node lost", event.at))
    lose_node(state, event.node, event.at)


def _count_loss(
    state: JobState, attempt: Attempt, why: str, at: float, *, starved: bool = False
) -> None:
    before = state.task((attempt.stage, attempt.task))
    losses, times_starved = before.losses + (not starved), before.starved + starved
    task = state.change_task(attempt.stage, attempt.task, losses=losses, starved=times_starved)
    if task.lost_too_often:
        times = task.losses + task.starved
        name = state.task_name(attempt.stage, attempt.task)
        message = f"{name} was lost {times} times, the last time because {why}"
        _give_up(state, attempt, TaskError(ErrorKind.NODE, message, node=attempt.node), at)
