"""The second round of a stage whose tasks have reported findings. Pure.

A stage with findings is never complete, so nothing that follows it becomes a result. When its tasks
are done, the job forgets it and all later stages, and opens it again. If its inputs change after
that, the findings may be wrong or too few, so it *starts over* with a first round. See
`peerdisco/spec/findings.py`.
"""

from __future__ import annotations

from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import StageState


def must_start_over(stage: StageState) -> bool:
    """Whether a stage is outdated, and cannot be revised since it has findings."""
    return stage.is_outdated and (stage.has_findings or bool(stage.findings))


def stage_to_repeat(state: JobState) -> int | None:
    """The stage for `StageRepeated`; None unless that event is due."""
    for number, stage in enumerate(state.stages):
        if must_start_over(stage) and state.has_all_inputs(number):
            return number
        is_over = stage.done == len(stage.tasks) and not (stage.is_growing or stage.is_outdated)
        if stage.has_findings and is_over:
            # It is grouped anew, so it waits while outputs of the stage before are recomputed.
            return number if state.has_all_inputs(number) else None
    return None
