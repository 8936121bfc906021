"""Decides when a stage must be repeated because its tasks reported schema updates (*findings*).

A stage with findings never becomes complete, so nothing that follows from its first round can
become a result. When all its tasks are done, the job discards the stage and all later stages, and
opens the stage again with the findings.

If the stage's inputs change after that, the findings may be wrong or incomplete, so the stage
*starts over* with a new first round. See `peerdisco/spec/inputs/findings.py`. This module is pure.
"""

from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.spec.inputs.findings import Findings, merge_findings


def must_start_over(stage: StageState) -> bool:
    """Return True if all tasks of a stage must run again because some inputs have changed.

    This applies if the stage's tasks have corrected the schema of the data. The corrections were
    derived from the old inputs, and may affect every task.
    """
    return stage.is_outdated and (stage.has_findings or bool(stage.findings))


def find_stage_to_repeat(state: JobState) -> int | None:
    """Return the stage that must now run again because of schema updates, or None.

    The caller records a `StageRepeated` event for it.
    """
    for number, stage in enumerate(state.stages):
        if must_start_over(stage) and state.has_all_inputs(number):
            return number
        can_change = stage.is_growing or stage.is_outdated
        if stage.has_findings and stage.done == len(stage.tasks) and not can_change:
            # Reopening regroups the stage, so wait while its inputs are being recomputed.
            return number if state.has_all_inputs(number) else None
    return None


def collect_findings(state: JobState, stage: int) -> Findings:
    """Return the schema corrections that tasks have reported, up to and including `stage`.

    Later stages are excluded, so that a task that runs again uses the same schema as the first
    time.
    """
    return merge_findings(earlier.findings for earlier in state.stages[: stage + 1])
