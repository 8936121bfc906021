"""The second round of a first stage whose tasks have reported findings. Pure.

A stage with findings is never complete, so nothing that follows it becomes a result. When its tasks
are done, the job forgets all tasks, as after its sampling, and opens the stage again. See
`peerdisco/spec/findings.py`. Part of `transitions.py`.
"""

from __future__ import annotations

from peerdisco.coordination.state.state import JobState
from peerdisco.messages import ErrorKind, TaskError
from peerdisco.spec.findings import BYTES_MAX, TOO_LARGE, size_of

REPEATED = "Stage %s runs once more, with what its tasks have found out about their inputs"


def is_repetition_due(state: JobState) -> bool:
    """Whether a first round with findings is over."""
    if not state.stages or not (stage := state.stages[0]).has_findings:
        return False
    return stage.done == len(stage.tasks) and not stage.is_growing


def forget_round(state: JobState, at: float) -> bool:
    """Discard the first round but for its findings; return whether the second may begin."""
    if not is_repetition_due(state):
        return False
    found = dict.fromkeys(one for task in state.stages[0].tasks for one in task.findings)
    if size_of(found) > BYTES_MAX:
        state.fatal_error = state.fatal_error or TaskError(ErrorKind.USER, TOO_LARGE)
        return False
    ranges = state.ranges
    state.forget_tasks()
    state.ranges, state.findings, state.logged_results = ranges, tuple(sorted(found)), ()
    state.history.add_event(at, "", REPEATED, state.stage_name(0))
    return True
