"""`JobState`: the replicated state of a job, built from log events only.

It reads no clock and draws no random number, so the same events give the same state on every voter.
Repeated and late events are harmless: attempt numbers are used once, the first success of a task
wins, and after `JobEnded` nothing changes any more, unless the results are withheld.

Scheduling is in `scheduler.py`, communication in `coordinator.py`. The subtle parts are the loss of
outputs, in `recovery.py`, and outputs that differ when they are made again, in `revision.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import assert_never

import msgspec

from peerdisco.coordination.state.giving_up import MEMORY_FAILURES, is_hopeless, lacks_too_many
from peerdisco.coordination.state.grouping import Group, Part, group, grow
from peerdisco.coordination.state.input_list import InputList
from peerdisco.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    CoordinatorElected,
    InputsListed,
    InputsResolved,
    JobEnded,
    JobPhase,
    JobRestarted,
    JobSubmitted,
    LinesPrinted,
    LogEvent,
    NodeLost,
    NodesPaused,
    OutputsLost,
    ResultsWithheld,
    StageOpened,
)
from peerdisco.coordination.state.messages import AttemptState, TaskAttempt
from peerdisco.coordination.state.progress import Progress
from peerdisco.coordination.state.recovery import reopen
from peerdisco.coordination.state.revision import revise
from peerdisco.coordination.state.tasks import (
    Attempt,
    Idle,
    Stage,
    Task,
    TaskKey,
    ending_of,
    holds_segments,
    input_task,
)
from peerdisco.coordination.state.wire_versions import EXACT_WIRE, RETRYING_WIRE
from peerdisco.messages import (
    GAVE_WAY,
    MADE_AGAIN,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    SideResults,
    TaskError,
)
from peerdisco.output_index import NO_OUTPUTS

LOST_ATTEMPTS_MAX = 1000
"""Lost attempts that stay known, since their node may only be unreachable and report a success."""
COORDINATORS_MAX = 100
"""Changes of the coordinator that are remembered."""
VOID = {
    "is_void": True,
    "done": True,
    "available": True,
    "passed_on": True,
    "digest": NO_OUTPUTS,
    "side_results": None,
    "records_in": 0,
    "records_out": 0,
}
INPUTS_CHANGED = "its inputs have changed"
ALL_PAUSED = "WARNING: all nodes that can run this job are paused; it waits until one is resumed"
RESTARTED = (
    "WARNING: no node of the job's release is left to run it; all tasks run again on the newer "
    "release, so that the result is no mixture of both"
)


class JobState(Progress):
    """A job's replicated state, and how log events change it."""

    # Facts.

    def apply(self, event: LogEvent) -> None:
        """Apply an event. One that is late, repeated or impossible changes nothing."""
        if self.ended:
            self._after_end(event)
            return
        self.version += 1
        match event:  # the frequent ones first, since each comparison takes time
            case Assigned():
                self._assigned(event)
            case AttemptEnded():
                self._attempt_ended(event)
            case AttemptLost():
                self._attempt_lost(event)
            case LinesPrinted():
                self._printed(event)
            case InputsListed():
                self._listed(event)
            case CoordinatorElected():
                self._elected(event)
            case JobSubmitted():
                self._submitted(event)
            case InputsResolved():
                self._resolved(event)
            case StageOpened():
                self._opened(event)
            case OutputsLost():
                self._outputs_lost(event)
            case NodeLost():
                self._node_lost(event)
            case NodesPaused():
                self.add_event(event.at, "", ALL_PAUSED)
            case JobRestarted():
                self._restarted(event)
            case JobEnded():
                self._job_ended(event)
            case ResultsWithheld():
                pass
            case _:
                assert_never(event)
        is_temporary = self.spec is not None and self.spec.temporary
        if is_temporary and not self.ready_at and not self.ended and self.complete:
            self.ready_at, self.results = event.at, self.final_results()
            self._add_ready(event.at)

    def _elected(self, event: CoordinatorElected) -> None:
        if self.coordinator and self.coordinator != event.node:
            self.add_event(event.at, event.node, "Took over from %s", self.coordinator)
        if self.coordinator != event.node:
            self.coordinators = [*self.coordinators, (event.at, event.node)][-COORDINATORS_MAX:]
        self.coordinator = event.node

    def _submitted(self, event: JobSubmitted) -> None:
        if self.spec is None:
            self.spec, self.pack, self.submitted_at = event.spec, event.pack, event.at
            self.wire, self.logged_pack = event.wire, event.logged_pack
            self.add_event(event.at, "", "New job initialized!")

    def _resolved(self, event: InputsResolved) -> None:
        if self.inputs is None:
            self.inputs, self.input_nodes = event.inputs, event.nodes

    def _listed(self, event: InputsListed) -> None:
        if self.inputs is not None and not self.lacks_inputs:
            return
        if event.is_first:
            self._forget_inputs()
        if not isinstance(self.inputs, InputList):
            return
        self.inputs.add(event.data, event.count)
        self.input_nodes += event.nodes
        self.lacks_inputs = not event.is_last
        if self.stages:
            self._grow(event.at)
        self._check_failed_inputs()

    def _forget_inputs(self) -> None:
        """Discard the inputs that an earlier coordinator has listed, and everything based on them.

        The tags may have changed since.
        """
        self._forget_tasks()
        self.inputs, self.input_nodes = InputList(), ()

    def _restarted(self, event: JobRestarted) -> None:
        if event.wire > self.wire:
            self._forget_tasks()
            self.wire, self.logged_results = event.wire, ()
            self.ready_at, self.results = 0.0, ()  # temporary ones are made anew
            self.add_event(event.at, "", RESTARTED)

    def _forget_tasks(self) -> None:
        """Discard all stages, attempts and outputs. Numbers of attempts are not used again."""
        self.segments_on.clear()
        self.attempts.clear()
        self.attempts_on.clear()
        self.lost_attempts.clear()
        self.failed_inputs, self.input_error = 0, None
        self.stages.clear()
        self.idle.clear()
        self.with_side_results.clear()
        self._totals.clear()
        self._grouped.clear()
        self.blocks.clear()

    def _grow(self, at: float) -> None:
        """Add a task to the first stage for each new input."""
        assert self.inputs is not None
        stage = self.stages[0]
        new = range(len(stage.tasks), len(self.inputs))
        self.blocks.grows(0, new.start)
        stage.tasks += map(input_task, new)
        self.idle[0].untried.update(dict.fromkeys(new))
        stage.is_growing = self.lacks_inputs
        if not stage.is_growing:
            self._add_opened(0, at)
            if stage.complete:
                self._add_complete(0, at)

    def _opened(self, event: StageOpened) -> None:
        if event.stage != self.next_stage:
            return
        if event.stage == 0 and self.grows:
            self.stages.append(Stage([], event.at))
            self.idle.append(Idle(()))
            self._grow(event.at)
            return
        if self._is_concurrent(event.stage):
            before = self.stages[-1]
            self.stages.append(Stage([], event.at, is_growing=not before.complete))
            self.idle.append(Idle(()))
            for number, task in enumerate(before.tasks):
                if task.done:
                    self._pass_on(event.stage - 1, number)
            self._add_opened(event.stage, event.at)
            return
        predecessors = len(self.stages[-1].tasks) if self.stages else 1
        groups = group(self._grouping(event.stage), self._parts(), predecessors=predecessors)
        tasks = [Task(found.label, found.node, found.sources) for found in groups]
        self.stages.append(Stage(tasks, event.at))
        self.idle.append(Idle(range(len(tasks))))
        self._add_opened(event.stage, event.at)

    def _add_opened(self, stage: int, at: float) -> None:
        tasks = len(self.stages[stage].tasks)
        message = "Stage %s scheduled with %d tasks"
        if self.stages[stage].is_growing:
            message += "; more follow"
        self.add_event(at, "", message, self._stage_name(stage), tasks)

    def _add_complete(self, stage: int, at: float) -> None:
        """A stage is complete, so the tasks of the next are settled; that may complete it too."""
        is_revised = False
        for number in range(stage, len(self.stages)):
            self.add_event(at, "", "Stage %s finished", self._stage_name(number))
            if number + 1 == len(self.stages):
                if self.ready_at and self.wire >= EXACT_WIRE:  # temporary results were made again
                    self.results = self.final_results()
                break
            following = self.stages[number + 1]
            was_complete = following.complete
            if following.is_outdated:
                self._revise(number + 1, at)
                is_revised = True
            following.is_growing = following.is_outdated = following.runs_again = False
            if was_complete or not following.complete:
                break
        if is_revised:  # tasks that begin again may need outputs that are lost
            self._reopen(at)

    def _assigned(self, event: Assigned) -> None:
        if event.attempt <= self.attempts_given or not self._known(event.stage, event.task):
            return
        self.attempts_given = event.attempt
        task = self.task((event.stage, event.task))
        if task.done:
            return
        self.attempts[event.attempt] = Attempt(
            event.stage, event.task, event.node, event.at, self.version, event.backup
        )
        self.attempts_on.setdefault(event.node, {})[event.attempt] = None
        running = (*task.running, event.attempt)
        self._change(event.stage, event.task, running=running, attempts=task.attempts + 1)
        self.idle[event.stage].take(event.task)
        message = "Backup of %s:%d assigned" if event.backup else "%s:%d assigned"
        self.add_event(event.at, event.node, message, self._stage_name(event.stage), event.task)

    def _attempt_ended(self, event: AttemptEnded) -> None:
        ending, reason = ending_of(event.outcome)
        until = event.until or event.at
        attempt = self._retire(event.attempt, until, ending, reason, since=event.since)
        lost = self.lost_attempts.pop(event.attempt, None)
        if attempt is None:
            if lost is None or not isinstance(event.outcome, Finished):
                return
            attempt = lost
            if not self.task((lost.stage, lost.task)).done:
                ended = lost.ended(event.attempt, until, ending, since=event.since)
                self._change(lost.stage, lost.task, past=self._past(lost, ended))
        if isinstance(event.outcome, Finished | Failed):
            if event.outcome.log:
                name = self._name(attempt.stage, attempt.task)
                self.add_printed(event.at, name, event.outcome.log, attempt.node)
            self.warn(event.at, event.outcome.warnings, attempt.node)
        match event.outcome:
            case Finished():
                self._finished(attempt, event.outcome, event.at)
            case Failed(error):
                self._failed(attempt, error, event.at)
            case InputsLost():
                self._inputs_lost(attempt, event.outcome, event.at)
            case _:
                assert_never(event.outcome)

    def _finished(self, attempt: Attempt, outcome: Finished, at: float) -> None:
        task = self.task((attempt.stage, attempt.task))
        if task.done:
            return
        name, seconds = self._stage_name(attempt.stage), at - attempt.at
        message = "DONE: [%s:%d] Task finished in %.3f s"
        self.add_event(at, attempt.node, message, name, attempt.task, seconds)
        self.logged_results += outcome.logged_results
        # If only lost outputs are back, the earlier attempt counts: others have read what it put.
        is_repeated = outcome.digest == task.digest != "" and not task.is_outdated
        side_results = task.side_results if is_repeated else outcome.side_results
        if side_results:
            self.with_side_results[attempt.stage, attempt.task] = None
        self._complete(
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
        )

    def _complete(
        self,
        attempt: Attempt,
        at: float,
        digest: str,
        side_results: SideResults | None,
        **changes: object,
    ) -> None:
        """A task is done, with whatever outputs; its other attempts are not needed any more."""
        for other in self.task((attempt.stage, attempt.task)).running:
            self._retire(other, at, AttemptState.STOPPED, "another attempt was first")
        self.idle[attempt.stage].take(attempt.task)
        changes |= {"done": True, "available": True, "finished_version": self.version}
        changes |= {"digest": digest, "side_results": side_results, "is_outdated": False}
        if side_results != self.task((attempt.stage, attempt.task)).side_results:
            changes["put_version"] = self.version
        self._compare((attempt.stage, attempt.task), digest, side_results)
        task = self._change(attempt.stage, attempt.task, **changes)
        self._pass_on(attempt.stage, attempt.task)
        if holds_segments(task):
            self.segments_on[attempt.node] = None
        if attempt.stage in self._totals:
            self._totals[attempt.stage].add(task)
        stage = self.stages[attempt.stage]
        stage.done += 1
        if not self.is_muted:
            self.blocks.finished(attempt.stage, attempt.task, stage.tasks)
        if stage.complete:
            self._add_complete(attempt.stage, at)

    def _compare(self, key: TaskKey, digest: str, side_results: SideResults | None) -> None:
        """If a task has made another version than before, the stages after it are outdated."""
        earlier, later = self.task(key), self.stages[key[0] + 1 :]
        if not earlier.digest or (digest, side_results) == (earlier.digest, earlier.side_results):
            return
        if later and digest != earlier.digest:
            self._change(*key, is_changed=True)
        for stage in later:
            stage.is_outdated = True
            stage.runs_again |= side_results != earlier.side_results

    def _revise(self, number: int, at: float) -> None:
        """Let a stage read the version of the outputs that the one before it has now."""
        before, stage = self.stages[number - 1], self.stages[number]
        revision = revise(self._grouping(number), before, stage)
        affected = dict.fromkeys((*revision.outdated, *revision.void))
        begun = sum(stage.tasks[one].done or bool(stage.tasks[one].running) for one in affected)
        for lost, attempt in list(self.lost_attempts.items()):
            if attempt.stage == number and attempt.task in affected:
                del self.lost_attempts[lost]  # its success would come from the earlier version
        for task, found in revision.outdated.items():
            self._undo((number, task), at)
            self._change(number, task, sources=found.sources, is_outdated=True, is_void=False)
        for task in revision.void:
            self._make_void((number, task), at)
        self._append(number, revision.added)
        stage.order = tuple(revision.order)
        self._totals.pop(number, None)
        self._grouped.pop(number, None)
        changed = [task for task, one in enumerate(before.tasks) if one.is_changed]
        for task in changed:
            self._change(number - 1, task, is_changed=False)
        if begun:
            self.warn(at, (self._why_again(number, changed, begun),), "")

    def _why_again(self, stage: int, changed: Sequence[int], begun: int) -> str:
        what = "side results of an earlier stage"
        if changed:
            others = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
            what = f"the outputs of {self._name(stage - 1, changed[0])}{others}"
        tasks = "1 task" if begun == 1 else f"{begun} tasks"
        return (
            f"{what} were made again and differ from the first time, so the work of {tasks} of "
            f"{self._stage_name(stage)} is discarded and done again"
        )

    def _undo(self, key: TaskKey, at: float) -> None:
        """Discard all that a task has done. It keeps its digest, to compare the next one with."""
        for attempt in self.task(key).running:
            self._retire(attempt, at, AttemptState.STOPPED, INPUTS_CHANGED)
        if self.task(key).done:
            past = tuple(map(_discarded, self.task(key).past))
            self._change(*key, done=False, available=False, outputs=(), holder="", past=past)
            self.stages[key[0]].done -= 1
            self.idle[key[0]].put_back(key[1])

    def _make_void(self, key: TaskKey, at: float) -> None:
        """A task's inputs are no longer made, so it counts as if it had never existed."""
        self._undo(key, at)
        self._compare(key, NO_OUTPUTS, None)
        self._change(key[0], key[1], **VOID)
        self.idle[key[0]].take(key[1])
        self.stages[key[0]].done += 1

    def _append(self, stage: int, groups: Sequence[Group]) -> None:
        """Add tasks to a stage. For the next one, their outputs are a change from none at all."""
        tasks = self.stages[stage].tasks
        self.blocks.grows(stage, len(tasks))
        for found in groups:
            self.idle[stage].untried[len(tasks)] = None
            place = found.label, found.node, found.sources
            tasks.append(Task(*place, passed_on=True, digest=NO_OUTPUTS, is_outdated=True))

    def _pass_on(self, stage: int, number: int) -> None:
        """Give the outputs of a task that is done to tasks of a concurrent stage, old or new."""
        following, task = stage + 1, self.task((stage, number))
        if following == len(self.stages) or not self._is_concurrent(following) or task.passed_on:
            return
        self._change(stage, number, passed_on=True)
        grouping, tasks = self._grouping(following), self.stages[following].tasks
        parts = [Part(number, label, task.holder) for label in task.labels]
        first = len(tasks)
        self.blocks.grows(following, first)
        for changed in grow(grouping, parts, tasks, self._group_tasks(following)):
            if changed < first:
                self.blocks.changed(following, changed)
            else:
                self.idle[following].untried[changed] = None

    def _failed(self, attempt: Attempt, error: TaskError, at: float) -> None:
        before = self.task((attempt.stage, attempt.task))
        count = before.failures.get(error.kind, 0) + 1
        task = self._change(
            attempt.stage, attempt.task, failures={**before.failures, error.kind: count}
        )
        self._avoid(attempt)
        self.stages[attempt.stage].failed += 1
        name = self._name(attempt.stage, attempt.task)
        origin = f" (in {error.origin})" if error.origin not in error.message else ""
        assert self.spec is not None
        word = "FATAL" if self.spec.worker and error.kind is ErrorKind.USER else "WARNING"
        self.add_event(at, attempt.node, "%s: [%s] %s%s", word, name, error.message, origin)
        if error.out_of_memory:  # the leader decides, which knows the number of nodes
            places = (*task.out_of_memory, (attempt.node, error.node or attempt.node))
            self._change(attempt.stage, attempt.task, out_of_memory=places)
            if self.may_lack(attempt) and len(places) >= MEMORY_FAILURES:
                self._give_up(attempt, error, at)
            return
        if error.kind is ErrorKind.USER and self.wire < RETRYING_WIRE:
            errors = (*task.user_errors, error.message)
            self._change(attempt.stage, attempt.task, user_errors=errors)
        if is_hopeless(task, error, self.spec, self.wire):
            self._give_up(attempt, error, at)

    def _give_up(self, attempt: Attempt, error: TaskError, at: float) -> None:
        """A task has failed for good: the job fails, too, or continues without the task's input."""
        if not self.may_lack(attempt):
            self.fatal_error = self.fatal_error or self._at(attempt, error)
            return
        name = self._name(attempt.stage, attempt.task)
        warning = f"the results lack the input of {name}, which failed: {error.message}"
        self.warn(at, (warning,), attempt.node)
        self.failed_inputs, self.input_error = self.failed_inputs + 1, self._at(attempt, error)
        self._complete(attempt, at, NO_OUTPUTS if self.wire >= EXACT_WIRE else "", None, outputs=())
        self._check_failed_inputs()

    def _check_failed_inputs(self) -> None:
        """End the job if it lacks too many inputs, once their number is known."""
        if self.input_error is not None and self.spec is not None and not self.lacks_inputs:
            allowed, inputs = self.spec.options.max_failed_inputs or 0.0, len(self.inputs or ())
            error = lacks_too_many(self.failed_inputs, inputs, allowed, self.input_error)
            self.fatal_error = self.fatal_error or error

    def _avoid(self, attempt: Attempt) -> None:
        """Assign the task to other nodes if possible."""
        task = self.task((attempt.stage, attempt.task))
        if attempt.node not in task.failed_on:
            failed_on = (*task.failed_on, attempt.node)
            self._change(attempt.stage, attempt.task, failed_on=failed_on)

    def _inputs_lost(self, attempt: Attempt, lost: InputsLost, at: float) -> None:
        name, producers = self._name(attempt.stage, attempt.task), lost.producers
        if attempt.stage == 0 and lost != MADE_AGAIN:
            error = TaskError(ErrorKind.INPUT, f"no replica of an input of {name} can be read")
            self._failed(attempt, error, at)
            return
        if lost == GAVE_WAY:
            self.add_event(at, attempt.node, "[%s] waits until all its inputs are there", name)
            self._count_loss(attempt, "others needed its slot", at, starved=True)
            return
        self.add_event(at, attempt.node, "WARNING: [%s] inputs lost", name)
        self._count_loss(attempt, "its inputs were lost", at, starved=True)
        if not producers:  # nothing is lost, only unreachable for this node
            self._avoid(attempt)
        before = self.stages[attempt.stage - 1].tasks
        for number in producers:
            # A task that ran again since the attempt was assigned has new outputs.
            if 0 <= number < len(before) and before[number].finished_version <= attempt.version:
                self._lose((attempt.stage - 1, number))
        self._reopen(at)

    def _attempt_lost(self, event: AttemptLost) -> None:
        attempt = self._retire(event.attempt, event.at, AttemptState.LOST, event.why)
        if attempt is None:
            return
        self.lost_attempts[event.attempt] = attempt
        if len(self.lost_attempts) > LOST_ATTEMPTS_MAX:
            del self.lost_attempts[next(iter(self.lost_attempts))]
        name = self._name(attempt.stage, attempt.task)
        self.add_event(event.at, attempt.node, "WARNING: [%s] lost: %s", name, event.why)
        self._count_loss(attempt, event.why, event.at)

    def _printed(self, event: LinesPrinted) -> None:
        for one in filter(self.is_news, event.printed):
            where = self.attempts if one.attempt in self.attempts else self.lost_attempts
            attempt = where[one.attempt]
            self.omit(max(0, one.first - attempt.printed))
            lines = one.lines[max(0, attempt.printed - one.first) :]
            self.add_printed(event.at, self._name(attempt.stage, attempt.task), lines, attempt.node)
            end = one.first + len(one.lines)
            where[one.attempt] = msgspec.structs.replace(attempt, printed=end)

    def _outputs_lost(self, event: OutputsLost) -> None:
        if not 0 <= event.stage < len(self.stages):
            return
        lost = [(event.stage, number) for number in event.tasks if self._known(event.stage, number)]
        for key in lost:
            self._lose(key)
        self._reopen(event.at, lost if self.serves_readers(event.stage) else ())

    def _node_lost(self, event: NodeLost) -> None:
        self.add_event(event.at, event.node, "WARNING: node lost")
        for number in list(self.attempts_on.get(event.node, ())):
            self._attempt_lost(AttemptLost(number, "node lost", event.at))
        if event.node not in self.segments_on:
            return
        del self.segments_on[event.node]
        for stage, opened in enumerate(self.stages):
            for number, task in enumerate(opened.tasks):
                if task.holder == event.node and holds_segments(task):
                    self._change(stage, number, available=False)
        self._reopen(event.at)

    def _job_ended(self, event: JobEnded) -> None:
        # A job that cannot make its temporary results again has failed; one that is killed has not.
        was_ready = self.keeps_results and (event.error is None or self.wire < EXACT_WIRE)
        self.phase = JobPhase.DEAD if event.phase is JobPhase.ACTIVE else event.phase
        self.error, self.ended_at = event.error, event.at
        for number in list(self.attempts):
            self._retire(number, event.at, AttemptState.STOPPED, "the job ended")
        self.lost_attempts.clear()
        if was_ready:  # clients have seen that, so it stays ready
            self.phase, self.ended_at = JobPhase.READY, self.ready_at
            why = f": {event.error.message}" if event.error else ""
            self.add_event(event.at, "", "The temporary results are deleted%s", why)
            return
        self.results = event.results
        match self.phase:
            case JobPhase.READY:
                self._add_ready(event.at)
            case JobPhase.KILLED:
                self.add_event(event.at, "", "WARN: Job killed")
            case _:
                reason = event.error.message if event.error else "Job died"
                self.add_event(event.at, "", "ERROR: %s", reason)

    def _after_end(self, event: LogEvent) -> None:
        if self.is_withheld and isinstance(event, JobEnded):
            self.version, self.is_withheld = self.version + 1, False
            self._job_ended(event)
        elif self.phase is JobPhase.READY and isinstance(event, ResultsWithheld):
            self.version += 1
            if not self.is_withheld:
                self.withdraw_event()  # READY
            self.is_withheld = True
            self.add_event(event.at, "", "WARNING: %s", event.why)

    # Helpers.

    def _change(self, stage: int, number: int, **changes: object) -> Task:
        """Replace a task by a changed copy, since drafts share the tasks."""
        tasks = self.stages[stage].tasks
        task = tasks[number] = msgspec.structs.replace(tasks[number], **changes)
        self.blocks.changed(stage, number)
        return task

    def _lose(self, key: TaskKey) -> None:
        """The outputs of a task cannot be read. A void one has none, and must never run."""
        self._change(*key, available=self.task(key).is_void)

    def _reopen(self, at: float, wanted: Sequence[TaskKey] = ()) -> None:
        """Run tasks again whose lost outputs are needed."""
        assert self.spec is not None
        for number, opened in reopen(self.spec.stages, self.stages, self.idle, wanted):
            self._totals.pop(number, None)
            for task in opened:
                self.blocks.changed(number, task)
            message = "WARNING: outputs lost, %d tasks of %s run again"
            self.add_event(at, "", message, len(opened), self._stage_name(number))

    def _retire(
        self, number: int, at: float, ending: AttemptState, reason: str, *, since: float = 0.0
    ) -> Attempt | None:
        """Remove an attempt from the running ones; without another one, its task is idle."""
        attempt = self.attempts.pop(number, None)
        if attempt is None:
            return None
        here = self.attempts_on[attempt.node]
        del here[number]
        if not here:
            del self.attempts_on[attempt.node]
        running = self.task((attempt.stage, attempt.task)).running
        task = self._change(
            attempt.stage,
            attempt.task,
            running=tuple(one for one in running if one != number),
            past=self._past(attempt, attempt.ended(number, at, ending, reason, since=since)),
        )
        if not task.running and not task.done:
            self.idle[attempt.stage].put_back(attempt.task)
        return attempt

    def _count_loss(self, attempt: Attempt, why: str, at: float, *, starved: bool = False) -> None:
        before = self.task((attempt.stage, attempt.task))
        losses, times_starved = before.losses + (not starved), before.starved + starved
        task = self._change(attempt.stage, attempt.task, losses=losses, starved=times_starved)
        if task.lost_too_often:
            times = task.losses + task.starved
            name = self._name(attempt.stage, attempt.task)
            message = f"{name} was lost {times} times, the last time because {why}"
            self._give_up(attempt, TaskError(ErrorKind.NODE, message, node=attempt.node), at)


def _discarded(attempt: TaskAttempt) -> TaskAttempt:
    """An ended attempt, as users see it once its outputs no longer count."""
    if attempt.state is not AttemptState.DONE:
        return attempt
    return msgspec.structs.replace(attempt, state=AttemptState.STOPPED, reason=INPUTS_CHANGED)
