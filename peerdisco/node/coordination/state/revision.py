"""What becomes of a stage when tasks before it have made another version of their outputs. Pure.

A function that is not deterministic may put a record under one label, and under another when it
runs again. So whatever has read the earlier version is *outdated*, and labels may be new or gone.
The stage is grouped anew, as if it had not begun, and the result is matched with its tasks. Tasks
keep their numbers: new ones are appended, and those whose group is gone stay as *void* ones.

Scan tasks come and go in the same way, if a decision has changed.

Used by `revising.py`, once the stage before is complete again.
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
"""The fields of a void task."""


@dataclass(frozen=True, slots=True)
class Revision:
    """The changes to a stage.

    Attributes:
        outdated: Tasks that must begin again, with what they read from now on.
        void: Tasks that have nothing to read any more.
        added: Groups that need new tasks, in the order of their numbers.
        order: The numbers of all tasks but the void ones, in the order of their groups.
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
    """The changes that let a stage read exactly the outputs that the one before has now."""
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
    """The groups of a stage. A task that ran again elsewhere stays in the group of its first node.

    Otherwise the task of its new node would have to run again, too.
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
    """The key by which a task is matched with its group."""
    if one.scanned is not None:
        return one.scanned
    return one.sources if grouping is Grouping.SPLIT else (one.label, one.node, one.share)


def _is_outdated(grouping: Grouping, task: JobTask, found: InputGroup, changed: set[int]) -> bool:
    if task.is_void or task.last_label != found.last_label:  # ranges follow the number of tasks
        return True
    if grouping in READING_ALL:
        return bool(changed) and not task.is_scan
    return any(source in changed for source, _ in (*task.sources, *found.sources))


def discarded(attempt: TaskAttempt) -> TaskAttempt:
    """An ended attempt, as users see it once its outputs no longer count."""
    if attempt.state is not AttemptState.DONE:
        return attempt
    return msgspec.structs.replace(attempt, state=AttemptState.STOPPED, reason=INPUTS_CHANGED)
