"""Computes how to update a stage after a rerun of an earlier task has changed its inputs.

A nondeterministic function may write a record under one label in its first run, and under another
label when it is rerun. If one reducer read the first version and another the second, the record
could be lost or counted twice. Every task that read the earlier version is therefore *outdated*,
and must run again. Labels may also have appeared or disappeared.

A *revision* groups the stage's inputs from scratch, and matches the groups with the existing tasks.
Tasks keep their numbers: new tasks are appended, and a task whose group has disappeared remains as
a *void* task. Scan tasks are added and voided in the same way when a decision has changed.

`transitions/revising.py` applies the revision once the previous stage is complete again. This
module is pure.
"""

from collections.abc import Hashable, Sequence

import msgspec

from peerdisco.node.coordination.state.grouping import (
    InputGroup,
    TaskOutput,
    gather_outputs,
    group,
    group_bundles,
)
from peerdisco.node.coordination.state.status_messages import AttemptState, TaskAttempt
from peerdisco.node.coordination.state.tasks import READING_ALL, JobTask, StageState
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.shuffle.output_index import NO_OUTPUTS

INPUTS_CHANGED = "its inputs have changed"
VOID = {
    "is_void": True,
    "done": True,
    "available": True,
    "passed_on": True,
    "digest": NO_OUTPUTS,
    "side_results": None,
    "records_in": 0,
    "records_out": 0,
    "bytes_in": 0,
    "lost_bytes": 0,
    "made_by": "",
    "counters": b"",
}
"""The field values that turn a task into a void task."""


class Revision(msgspec.Struct, frozen=True):
    """The changes to a stage's tasks that are needed because the stage's inputs have changed.

    Inputs change when an earlier task runs again and produces different outputs.

    Attributes:
        outdated: The tasks that must run again, each with its new inputs.
        void: The tasks that no longer have any inputs.
        added: The inputs of each new task that must be created.
        order: The numbers of all tasks except those in `void`, in the order of their inputs.
    """

    outdated: dict[int, InputGroup] = msgspec.field(default_factory=dict)
    void: list[int] = msgspec.field(default_factory=list)
    added: list[InputGroup] = msgspec.field(default_factory=list)
    order: list[int] = msgspec.field(default_factory=list)


def plan_revision(
    spec: StageSpec,
    previous: StageState,
    stage: StageState,
    scans: Sequence[InputGroup],
    *,
    auto: bool,
    wire: int,
) -> Revision:
    """Return the changes that make `stage` read exactly the current outputs of `previous`.

    `scans` contains the input groups of the tasks that read the job's inputs directly. With `auto`,
    adjacent partitions (labels) are merged into one group.
    """
    assert previous.complete
    grouping = spec.grouping
    changed = {number for number, task in enumerate(previous.tasks) if task.is_changed}
    unmatched = {_make_key(grouping, task): number for number, task in enumerate(stage.tasks)}
    if previous.is_bundled:
        groups = group_bundles(spec, previous, auto=auto, wire=wire)
    elif spec.gathered_bytes or spec.gathered_rows:
        groups, _ = gather_outputs(spec, previous, previous.numbers)
    else:
        groups = _regroup(grouping, previous, stage)
    revision = Revision()
    for input_group in (*groups, *scans):
        number = unmatched.pop(_make_key(grouping, input_group), None)
        if number is None:
            number = len(stage.tasks) + len(revision.added)
            revision.added.append(input_group)
        elif stage.runs_again or _is_outdated(grouping, stage.tasks[number], input_group, changed):
            revision.outdated[number] = input_group
        revision.order.append(number)
    revision.void.extend(number for number in unmatched.values() if not stage.tasks[number].is_void)
    return revision


def _regroup(grouping: Grouping, previous: StageState, stage: StageState) -> list[InputGroup]:
    """Group the current outputs of the stage `previous` into inputs for the tasks of `stage`.

    If a task was rerun on another node, its outputs are still grouped with its original node.
    Moving them would change the inputs of a second task, which would then have to run again too.
    """
    original_nodes = {
        producer: task.node for task in stage.tasks if task.node for producer, _ in task.sources
    }
    producers = [number for number in previous.numbers if not previous.tasks[number].is_void]
    parts = [
        TaskOutput(number, label, original_nodes.get(number, previous.tasks[number].holder))
        for number in producers
        for label in previous.tasks[number].labels
    ]
    return group(grouping, parts, predecessors=len(producers))


def _make_key(grouping: Grouping, reader: JobTask | InputGroup) -> Hashable:
    """Return the key by which an existing task is matched with a new input group."""
    if reader.scanned is not None:
        # Other join keys may prune other files, and so end a group of files elsewhere.
        return range(reader.scanned, reader.scanned + reader.scanned_count)
    if grouping is Grouping.SPLIT:
        return reader.sources
    return reader.label, reader.node, reader.share


def _is_outdated(
    grouping: Grouping, task: JobTask, input_group: InputGroup, changed: set[int]
) -> bool:
    # Label ranges depend on the previous stage's number of tasks, so they may have moved.
    if task.is_void or task.last_label != input_group.last_label:
        return True
    if grouping in READING_ALL:
        return bool(changed) and not task.is_scan
    return any(source in changed for source, _ in (*task.sources, *input_group.sources))


def mark_discarded(attempt: TaskAttempt) -> TaskAttempt:
    """Return an attempt's history record, with a success changed to STOPPED.

    Use this when the attempt's outputs are discarded because its inputs have changed.
    """
    if attempt.state is not AttemptState.DONE:
        return attempt
    return msgspec.structs.replace(attempt, state=AttemptState.STOPPED, reason=INPUTS_CHANGED)
