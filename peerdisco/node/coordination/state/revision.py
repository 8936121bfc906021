"""Computes how a stage must change after a task before it was rerun with different outputs.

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

from __future__ import annotations

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field

import msgspec

from peerdisco.messages import Grouping, StageSpec
from peerdisco.node.coordination.state.grouping import InputGroup, TaskOutput, group, group_bundles
from peerdisco.node.coordination.state.messages import AttemptState, TaskAttempt
from peerdisco.node.coordination.state.tasks import READING_ALL, JobTask, StageState
from peerdisco.spec.output_index import NO_OUTPUTS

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


@dataclass(frozen=True, slots=True)
class Revision:
    """The changes that a revision makes to a stage.

    Attributes:
        outdated: The tasks that must run again, each with its new input group.
        void: The tasks whose input group no longer exists.
        added: The input groups that need new tasks, in the order of their future task numbers.
        order: The numbers of all tasks that are not void, in the order of their groups.
    """

    outdated: dict[int, InputGroup] = field(default_factory=dict)
    void: list[int] = field(default_factory=list)
    added: list[InputGroup] = field(default_factory=list)
    order: list[int] = field(default_factory=list)


def revise(
    step: StageSpec,
    before: StageState,
    stage: StageState,
    scans: Sequence[InputGroup],
    *,
    auto: bool,
) -> Revision:
    """Return the changes that make `stage` read exactly the current outputs of `before`."""
    assert before.complete
    grouping = step.grouping
    changed = {number for number, task in enumerate(before.tasks) if task.is_changed}
    unmatched = {_key(grouping, task): number for number, task in enumerate(stage.tasks)}
    revision = Revision()
    is_bundled = before.is_bundled
    groups = (
        group_bundles(step, before, auto=auto) if is_bundled else _groups(grouping, before, stage)
    )
    for found in (*groups, *scans):
        number = unmatched.pop(_key(grouping, found), None)
        if number is None:
            number = len(stage.tasks) + len(revision.added)
            revision.added.append(found)
        elif stage.runs_again or _is_outdated(grouping, stage.tasks[number], found, changed):
            revision.outdated[number] = found
        revision.order.append(number)
    revision.void.extend(number for number in unmatched.values() if not stage.tasks[number].is_void)
    return revision


def _groups(grouping: Grouping, before: StageState, stage: StageState) -> list[InputGroup]:
    """Group the current outputs of `before` for `stage`.

    A producer that was rerun on another node stays in the group of its original node. Otherwise,
    the task for its new node would have to run again too.
    """
    nodes = {source: task.node for task in stage.tasks if task.node for source, _ in task.sources}
    producers = [number for number in before.numbers if not before.tasks[number].is_void]
    parts = [
        TaskOutput(number, label, nodes.get(number, before.tasks[number].holder))
        for number in producers
        for label in before.tasks[number].labels
    ]
    return group(grouping, parts, predecessors=len(producers))


def _key(grouping: Grouping, one: JobTask | InputGroup) -> Hashable:
    """Return the key by which an existing task is matched with a new input group."""
    if one.scanned is not None:
        return one.scanned
    return one.sources if grouping is Grouping.SPLIT else (one.label, one.node, one.share)


def _is_outdated(grouping: Grouping, task: JobTask, found: InputGroup, changed: set[int]) -> bool:
    # Label ranges depend on the previous stage's number of tasks, so they may have moved.
    if task.is_void or task.last_label != found.last_label:
        return True
    if grouping in READING_ALL:
        return bool(changed) and not task.is_scan
    return any(source in changed for source, _ in (*task.sources, *found.sources))


def discarded(attempt: TaskAttempt) -> TaskAttempt:
    """Return an attempt's history record, with a success changed to STOPPED after a revision."""
    if attempt.state is not AttemptState.DONE:
        return attempt
    return msgspec.structs.replace(attempt, state=AttemptState.STOPPED, reason=INPUTS_CHANGED)
