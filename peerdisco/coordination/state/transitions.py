"""`apply`: how each log event changes the state of a job. Pure.

It reads no clock and draws no random number, so the same events give the same state on every voter.
Repeated and late events are harmless: attempt numbers are used once, the first success of a task
wins, and after `JobEnded` nothing changes any more, unless the results are withheld.

The subtle parts are the loss of outputs, in `losses.py`, and outputs that differ when they are
recomputed, in `revision.py`. Which events happen is decided in `scheduling/core.py`.
"""

from __future__ import annotations

from typing import assert_never

import msgspec

from peerdisco.coordination.state.announcements import (
    add_failure,
    add_item_errors,
    add_loss,
    add_opened,
    add_ready,
    add_reused,
)
from peerdisco.coordination.state.bad_records import check_bad_records
from peerdisco.coordination.state.contributions import scan_groups
from peerdisco.coordination.state.disks import apply_release
from peerdisco.coordination.state.failed_inputs import check_failed_inputs
from peerdisco.coordination.state.giving_up import MEMORY_FAILURES, is_permanent
from peerdisco.coordination.state.grouping import TaskOutput, group, group_bundles, grow
from peerdisco.coordination.state.input_list import InputList
from peerdisco.coordination.state.items import Items, may_be_of_item
from peerdisco.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    CacheOpened,
    CoordinatorElected,
    ForecastMade,
    InputsListed,
    InputsResolved,
    ItemsAdded,
    JobEnded,
    JobPhase,
    JobRestarted,
    JobSubmitted,
    LinesPrinted,
    LogEvent,
    NodeChecked,
    NodeLost,
    NodesLacking,
    NodesPaused,
    OutputsLost,
    OutputsReleased,
    OutputsSummed,
    RangesFixed,
    ResultsWithheld,
    StageOpened,
    StageRepeated,
)
from peerdisco.coordination.state.losses import close_reopened, lose, reopen_lost
from peerdisco.coordination.state.messages import AttemptState
from peerdisco.coordination.state.next_parts import next_parts
from peerdisco.coordination.state.repetition import forget_round, must_start_over
from peerdisco.coordination.state.retiring import past_with, retire
from peerdisco.coordination.state.revising import compare, note_outputs, revise_stage
from peerdisco.coordination.state.state import JobState
from peerdisco.coordination.state.tasks import (
    Attempt,
    Idle,
    JobTask,
    StageState,
    end_state_of,
    holds_segments,
    input_task,
)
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
from peerdisco.spec.bad_records import TOO_MANY
from peerdisco.spec.counters import packed
from peerdisco.spec.output_index import NO_OUTPUTS
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco.spec.written_output import is_commit

LOST_ATTEMPTS_MAX = 1000
"""How many lost attempts stay known: their node may only be unreachable, and report a success."""
COORDINATORS_MAX = 100
"""How many changes of the coordinator are remembered."""
ALL_PAUSED = "WARNING: all nodes that can run this job are paused; it waits until one is resumed"
RESTARTED = (
    "WARNING: no node of the job's release is left to run it; all tasks run again on the newer "
    "release, so that the result is no mixture of both"
)


def apply(state: JobState, event: LogEvent) -> None:
    """Apply an event. One that is late, repeated or impossible changes nothing."""
    if state.ended:
        _after_end(state, event)
        return
    state.version += 1
    match event:  # frequent events come first, since each comparison takes time
        case Assigned():
            _assigned(state, event)
        case AttemptEnded():
            _attempt_ended(state, event)
        case AttemptLost():
            _attempt_lost(state, event)
        case LinesPrinted():
            _printed(state, event)
        case InputsListed():
            _listed(state, event)
        case ItemsAdded():
            _items_added(state, event)
        case CoordinatorElected():
            _elected(state, event)
        case JobSubmitted():
            _submitted(state, event)
        case InputsResolved():
            _resolved(state, event)
        case StageOpened():
            _opened(state, event)
        case RangesFixed():
            _ranges_fixed(state, event)
        case StageRepeated():
            _repeated(state, event)
        case CacheOpened():
            _cache_opened(state, event)
        case OutputsLost():
            _outputs_lost(state, event)
        case OutputsReleased():
            apply_release(state, event)
        case ForecastMade():
            state.history.add_forecast(event.at, event.text)
        case OutputsSummed():
            _summed(state, event)
        case NodeLost():
            _node_lost(state, event)
        case NodesPaused():
            state.history.add_event(event.at, "", ALL_PAUSED)
        case NodesLacking():
            state.lacks = event.texts
            state.history.warn(event.at, event.texts, "")
        case NodeChecked():
            state.history.add_check(event)
        case JobRestarted():
            _restarted(state, event)
        case JobEnded():
            _job_ended(state, event)
        case ResultsWithheld():
            pass
        case _:
            assert_never(event)
    check_bad_records(state)
    is_temporary = state.spec is not None and state.spec.temporary and not state.fatal_error
    if is_temporary and not state.ready_at and not state.ended and state.complete:
        state.ready_at, state.results = event.at, state.final_results()
        add_ready(state, event.at)


def _elected(state: JobState, event: CoordinatorElected) -> None:
    if state.coordinator and state.coordinator != event.node:
        state.history.add_event(event.at, event.node, "Took over from %s", state.coordinator)
    if state.coordinator != event.node:
        state.coordinators = [*state.coordinators, (event.at, event.node)][-COORDINATORS_MAX:]
    state.coordinator = event.node


def _submitted(state: JobState, event: JobSubmitted) -> None:
    if state.spec is None:
        state.spec, state.pack, state.submitted_at = event.spec, event.pack, event.at
        state.wire, state.logged_pack = event.wire, event.logged_pack
        state.history.add_event(event.at, "", "New job initialized!")
        state.ranges = state.reuse.ranges if state.reuse else None
        if event.spec.blocks is not None:
            state.items = Items(event.spec.is_open)
            state.items.add(event.spec.blocks)
            if resumed := state.items.about_taken():
                state.history.add_event(event.at, "", resumed)


def _cache_opened(state: JobState, event: CacheOpened) -> None:
    state.recipe_changes = event.changes
    for text in event.changes:
        state.history.add_event(event.at, "", text)


def _items_added(state: JobState, event: ItemsAdded) -> None:
    if (items := state.items) is not None and items.is_open and event.first == items.total:
        items.add(event.blocks)
        items.is_open = not event.is_last


def _resolved(state: JobState, event: InputsResolved) -> None:
    if state.inputs is None:
        state.inputs, state.input_nodes = event.inputs, event.nodes


def _listed(state: JobState, event: InputsListed) -> None:
    if state.inputs is not None and not state.lacks_inputs:
        return
    if event.is_first:
        _forget_inputs(state)
    if not isinstance(state.inputs, InputList):
        return
    state.inputs.add(event.data, event.count)
    state.input_nodes += event.nodes
    state.lacks_inputs = not event.is_last
    if state.stages:
        _grow(state, event.at)
    check_failed_inputs(state)


def _forget_inputs(state: JobState) -> None:
    """Discard the inputs that an earlier coordinator has listed, and everything based on them.

    The tags may have changed since.
    """
    state.forget_tasks()
    state.inputs, state.input_nodes = InputList(), ()


def _restarted(state: JobState, event: JobRestarted) -> None:
    if event.wire > state.wire:
        if state.items is None:  # results of items do not depend on each other
            state.forget_tasks()
        state.wire, state.logged_results = event.wire, ()
        state.ready_at, state.results = 0.0, ()  # temporary results are recomputed
        state.history.add_event(event.at, "", RESTARTED)


def _ranges_fixed(state: JobState, event: RangesFixed) -> None:
    if state.is_sampling:
        state.forget_tasks()
        state.ranges = event.url


def _repeated(state: JobState, event: StageRepeated) -> None:
    if (findings := forget_round(state, event.stage, event.at)) is not None:
        _opened(state, StageOpened(event.stage, event.at))
        stage = state.stages[event.stage]
        stage.findings = findings
        stage.released = state.attempts_given  # nodes delete the earlier round's outputs
        reopen_lost(state, event.at)  # the tasks need their inputs again


def _grow(state: JobState, at: float) -> None:
    """Add a task to the first stage for each new input."""
    assert state.inputs is not None
    stage = state.stages[0]
    new = range(len(stage.tasks), len(state.inputs))
    state.blocks.grows(0, new.start)
    stage.tasks += map(input_task, new)
    state.idle[0].untried.update(dict.fromkeys(new))
    stage.is_growing = state.lacks_inputs
    if not stage.is_growing:
        if state.items is None:
            add_opened(state, 0, at)
        if stage.complete:
            _add_complete(state, 0, at)


def _opened(state: JobState, event: StageOpened) -> None:
    if event.stage != state.next_stage:
        return
    if event.stage == 0 and state.grows:
        state.stages.append(StageState([], event.at))
        state.idle.append(Idle(()))
        _grow(state, event.at)
        return
    if state.is_concurrent(event.stage):
        before = state.stages[-1]
        state.stages.append(StageState([], event.at, is_growing=not before.complete))
        state.idle.append(Idle(()))
        for number, task in enumerate(before.tasks):
            if task.done:
                _pass_on(state, event.stage - 1, number)
        add_opened(state, event.stage, event.at)
        return
    step = state.steps[event.stage]
    if state.stages and state.stages[-1].is_bundled:
        groups = group_bundles(step, state.stages[-1], auto=state.has_auto_partitions)
    else:
        predecessors = len(state.stages[-1].tasks) if state.stages else 1
        groups = group(step.grouping, next_parts(state), predecessors=predecessors)
    tasks = [found.task() for found in (*groups, *scan_groups(state, event.stage))]
    if state.spec is not None and is_commit(state.spec, event.stage):
        tasks = [JobTask(0, "", ())]  # the commit runs even without any part
    state.stages.append(StageState(tasks, event.at, opened_version=state.version))
    state.idle.append(Idle(range(len(tasks))))
    add_opened(state, event.stage, event.at)
    if state.ready_at and state.complete:  # temporary results were recomputed, and are none now
        state.results = state.final_results()


def _add_complete(state: JobState, stage: int, at: float) -> None:
    """Settle the next stage's tasks after a stage is complete; that may complete it too."""
    is_revised = False
    for number in range(stage, len(state.stages)):
        state.history.add_event(at, "", "Stage %s finished", state.stage_name(number))
        if number + 1 == len(state.stages):
            if state.ready_at and state.complete and supports(state.wire, Feature.CHECKSUMS):
                state.results = state.final_results()  # temporary results were recomputed
            break
        following = state.stages[number + 1]
        if must_start_over(following):
            break
        was_complete = following.complete
        if following.is_outdated:
            revise_stage(state, number + 1, at)
            is_revised = True
        following.is_growing = following.is_outdated = following.runs_again = False
        if was_complete or not following.complete:
            break
    if is_revised:  # tasks that begin again may need outputs that are lost
        reopen_lost(state, at)


def _assigned(state: JobState, event: Assigned) -> None:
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


def _attempt_ended(state: JobState, event: AttemptEnded) -> None:
    end_state, reason = end_state_of(event.outcome)
    until = event.until or event.at
    since, timing = event.since, getattr(event.outcome, "timing", None)
    attempt = retire(state, event.attempt, until, end_state, reason, since=since, timing=timing)
    lost = state.lost_attempts.pop(event.attempt, None)
    if attempt is None:
        if lost is None or not isinstance(event.outcome, Finished):
            return
        attempt = lost
        if not state.task((lost.stage, lost.task)).done:
            ended = lost.ended(event.attempt, until, end_state, since=since, timing=timing)
            state.change_task(lost.stage, lost.task, past=past_with(state, lost, ended))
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
            if event.outcome != RETURNED:  # a returned attempt costs its task nothing
                _inputs_lost(state, attempt, event.outcome, event.at)
        case _:
            assert_never(event.outcome)


def _finished(state: JobState, attempt: Attempt, outcome: Finished, at: float) -> None:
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
        add_item_errors(state, attempt, outcome, at)
    # If a task only remade lost outputs, its old side results stay: others have read them.
    # So do its counters, which count the bad records that these list.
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
    """Mark a task as done, with or without outputs, and stop its other attempts."""
    for other in state.task((attempt.stage, attempt.task)).running:
        retire(state, other, at, AttemptState.STOPPED, "another attempt was first")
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
    _pass_on(state, attempt.stage, attempt.task)
    if holds_segments(task):
        state.segments_on[attempt.node] = None
    state.count_done(attempt.stage, attempt.task)
    stage = state.stages[attempt.stage]
    if not state.is_draft and not earlier.finished_version:  # reruns may each complete a block
        state.blocks.finished(attempt.stage, attempt.task, stage.tasks)
    if stage.complete:
        _add_complete(state, attempt.stage, at)


def _summed(state: JobState, event: OutputsSummed) -> None:
    if not 0 <= event.stage < len(state.stages):
        return
    stage = state.stages[event.stage]
    if stage.lacks_sums and stage.changes == event.changes:
        stage.sums, stage.lacks_sums = event.sums, False
        if stage.complete:
            _add_complete(state, event.stage, event.at)


def _pass_on(state: JobState, stage: int, number: int) -> None:
    """Give the outputs of a task that is done to tasks of a concurrent stage, old or new."""
    following, task = stage + 1, state.task((stage, number))
    if following == len(state.stages) or not state.is_concurrent(following) or task.passed_on:
        return
    state.change_task(stage, number, passed_on=True)
    grouping, tasks = state.grouping(following), state.stages[following].tasks
    parts = [TaskOutput(number, label, task.holder) for label in task.labels]
    first = len(tasks)
    state.blocks.grows(following, first)
    for changed in grow(grouping, parts, tasks, state.tasks_by_group(following)):
        if changed < first:
            state.blocks.changed(following, changed)
        else:
            state.idle[following].untried[changed] = None


def _failed(state: JobState, attempt: Attempt, error: TaskError, at: float) -> None:
    before = state.task((attempt.stage, attempt.task))
    count = before.failures.get(error.kind, 0) + 1
    task = state.change_task(
        attempt.stage, attempt.task, failures={**before.failures, error.kind: count}
    )
    _avoid(state, attempt)
    state.stages[attempt.stage].failed += 1
    add_failure(state, attempt, error, at)
    state.reserve(attempt.stage, error.reserve_bytes, at)
    assert state.spec is not None
    is_of_item = state.items is not None and may_be_of_item(error)
    if is_of_item and state.item_range(attempt.task)[1] > 1:  # the batch is cut into smaller ones
        _complete(state, attempt, at, "", None)
        return
    if error.out_of_memory:  # the leader decides, since only it knows the number of nodes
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


def _give_up(state: JobState, attempt: Attempt, error: TaskError, at: float) -> None:
    """Handle a task's permanent failure: the job fails, or goes on without its input."""
    if state.items is not None and may_be_of_item(error):
        _crash(state, state.items, attempt, state.attributed(attempt, error), at)
        return
    if not state.may_lack(attempt) or error.message.startswith(TOO_MANY):
        state.fatal_error = state.fatal_error or state.attributed(attempt, error)
        return
    name = state.task_name(attempt.stage, attempt.task)
    warning = f"the results lack the input of {name}, which failed: {error.message}"
    state.history.warn(at, (warning,), attempt.node)
    state.failed_inputs, state.input_error = (
        state.failed_inputs + 1,
        state.attributed(attempt, error),
    )
    digest = NO_OUTPUTS if supports(state.wire, Feature.CHECKSUMS) else ""
    nothing = {"records_in": 0, "records_out": 0, "bytes_in": 0, "counters": b""}
    if supports(state.wire, Feature.STAGE_INPUTS):
        state.change_task(attempt.stage, attempt.task, is_skipped=True)
        state.stages[attempt.stage].skipped += attempt.stage > 0
    _complete(state, attempt, at, digest, None, outputs=(), holder="", made_by="", **nothing)
    check_failed_inputs(state)


def _crash(state: JobState, items: Items, attempt: Attempt, error: TaskError, at: float) -> None:
    """Make the error of a task with a single item the result of that item."""
    item, _ = state.item_range(attempt.task)
    state.history.warn(at, (f"item {item} has no value: {error.message}",), attempt.node)
    _complete(state, attempt, at, "", None, records_in=1)
    too_many = items.crash(item, error, state.totals(0).records_in)
    state.fatal_error = state.fatal_error or too_many


def _avoid(state: JobState, attempt: Attempt) -> None:
    """Assign the task to other nodes if possible."""
    task = state.task((attempt.stage, attempt.task))
    if attempt.node not in task.failed_on:
        failed_on = (*task.failed_on, attempt.node)
        state.change_task(attempt.stage, attempt.task, failed_on=failed_on)


def _inputs_lost(state: JobState, attempt: Attempt, lost: InputsLost, at: float) -> None:
    name, producers = state.task_name(attempt.stage, attempt.task), lost.producers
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
    if not producers:  # nothing is lost, only unreachable for this node
        _avoid(state, attempt)
    before = state.stages[attempt.stage - 1].tasks
    for number in producers:
        # A task that ran again since the attempt was assigned has new outputs.
        if 0 <= number < len(before) and before[number].finished_version <= attempt.version:
            lose(state, (attempt.stage - 1, number))
    if producers or not state.reads_bundles(attempt.stage):  # thousands may miss the same node
        reopen_lost(state, at)


def _attempt_lost(state: JobState, event: AttemptLost) -> None:
    attempt = retire(state, event.attempt, event.at, AttemptState.LOST, event.why)
    if attempt is None:
        return
    state.lost_attempts[event.attempt] = attempt
    if len(state.lost_attempts) > LOST_ATTEMPTS_MAX:
        del state.lost_attempts[next(iter(state.lost_attempts))]
    add_loss(state, attempt, event.why, event.at)
    _count_loss(state, attempt, event.why, event.at)


def _printed(state: JobState, event: LinesPrinted) -> None:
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


def _outputs_lost(state: JobState, event: OutputsLost) -> None:
    if not 0 <= event.stage < len(state.stages):
        return
    lost = [(event.stage, number) for number in event.tasks if state.has_task(event.stage, number)]
    for key in lost:
        lose(state, key)
    reopen_lost(state, event.at, lost if state.serves_readers(event.stage) else ())


def _node_lost(state: JobState, event: NodeLost) -> None:
    state.history.add_event(event.at, event.node, "WARNING: node lost")
    for number in list(state.attempts_on.get(event.node, ())):
        _attempt_lost(state, AttemptLost(number, "node lost", event.at))
    if event.node not in state.segments_on:
        return
    del state.segments_on[event.node]
    for stage, opened in enumerate(state.stages):
        for number, task in enumerate(opened.tasks):
            if task.holder == event.node and holds_segments(task):
                # Only URLs without a digest need this: the others survive a restart of the job.
                if state.keeps_results and task.available and not task.digest:
                    state.left_behind[stage, number] = task
                state.change_task(stage, number, available=False)
    reopen_lost(state, event.at)


def _job_ended(state: JobState, event: JobEnded) -> None:
    # A job that cannot recompute its temporary results has failed; a killed one has not.
    has_failed = event.error is not None and supports(state.wire, Feature.CHECKSUMS)
    was_ready = state.keeps_results and not has_failed
    state.phase = JobPhase.DEAD if event.phase is JobPhase.ACTIVE else event.phase
    state.error, state.ended_at = event.error, event.at
    for number in list(state.attempts):
        retire(state, number, event.at, AttemptState.STOPPED, "the job ended")
    state.lost_attempts.clear()
    if was_ready or state.phase is JobPhase.READY:
        close_reopened(state)
    if was_ready:  # clients have seen the job ready, so it stays ready
        state.phase, state.ended_at = JobPhase.READY, state.ready_at
        why = f": {event.error.message}" if event.error else ""
        state.history.add_event(event.at, "", "The temporary results are deleted%s", why)
        return
    state.results = event.results
    if state.phase is not JobPhase.READY:
        add_reused(state, event.at)
    match state.phase:
        case JobPhase.READY:
            add_ready(state, event.at)
        case JobPhase.KILLED:
            state.history.add_event(event.at, "", "WARN: Job killed")
        case _:
            reason = event.error.message if event.error else "Job died"
            state.history.add_event(event.at, "", "ERROR: %s", reason)


def _after_end(state: JobState, event: LogEvent) -> None:
    if state.is_withheld and isinstance(event, JobEnded):
        state.version, state.is_withheld = state.version + 1, False
        _job_ended(state, event)
    elif state.phase is JobPhase.READY and isinstance(event, ResultsWithheld):
        state.version += 1
        if not state.is_withheld:
            state.history.withdraw_event()  # the READY event
        state.is_withheld = True
        state.history.add_event(event.at, "", "WARNING: %s", event.why)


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
