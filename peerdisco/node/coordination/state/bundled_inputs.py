"""Builds and caches bundles: the per-node groups of a large stage's shuffle outputs.

`bundles.py` explains what a bundle is. This module is pure.
"""

from msgspec.structs import replace

from peerdisco.node.coordination.state.bundles import Bundles
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import READING_ALL, TaskKey
from peerdisco.spec.messages.bundle_messages import Bundled
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.shuffle.sides import Share, Side
from peerdisco.spec.wire_versions import Feature, supports


def can_bundle_outputs(state: JobState, stage: int) -> bool:
    """Return True if the next stage could read this stage's outputs grouped by node (bundles)."""
    is_last = stage + 1 == len(state.submitted_spec.stages)
    if is_last or state.is_final(stage) or not supports(state.wire, Feature.BUNDLES):
        return False
    return state.grouping(stage + 1) in READING_ALL and not state.is_concurrent(stage + 1)


def list_sent_sides(state: JobState, stage: int) -> tuple[Side, ...]:
    """Return the inputs of joins that a stage shuffles to the next stage."""
    following = state.stage_specs[stage + 1 : stage + 2]
    if not following or not supports(state.wire, Feature.SIDES):
        return ()
    if state.has_auto_partitions and can_bundle_outputs(state, stage):
        return following[0].sides
    # Each label becomes a task, so both sides of a join must use the same labels.
    return tuple(replace(side, label=0) for side in following[0].sides)


def prepare_bundles(state: JobState) -> bool:
    """Do one step of grouping shuffle outputs by node, for stages that have waiting tasks.

    Returns True if more steps remain.
    """
    return any(
        _build_step(state, stage)
        for stage, idle in enumerate(state.idle)
        if idle and state.reads_bundles(stage) and state.stages[stage - 1].complete
    )


def get_bundles(state: JobState, stage: int) -> Bundles:
    """Return the current bundles (per-node groups of shuffle outputs) that a stage reads.

    They are built first if necessary.
    """
    while _build_step(state, stage):
        pass
    bundles, finished_since = state.cached.bundles[stage]
    if finished_since:
        bundles.update(state.stages[stage - 1], finished_since)
        finished_since.clear()
    return bundles


def describe_bundled_inputs(state: JobState, key: TaskKey) -> Bundled | None:
    """Describe a ready task's inputs as bundles (per-node groups of shuffle outputs).

    Returns None if the task does not read bundles.
    """
    stage = key[0]
    task = state.task(key)
    if not state.reads_bundles(stage) or task.is_scan:
        return None
    previous = state.stages[stage - 1]
    encoded = get_bundles(state, stage).encoded
    if state.grouping(stage) is Grouping.GROUP_LABEL:
        _, records = previous.sums.between(*task.label_range)
        if share := Share.of(task.label_range, task.share):
            return Bundled(encoded, share.labels, records // share.tasks, share)
        return Bundled(encoded, task.label_range, records)
    records = sum(output.records for producer in previous.tasks for output in producer.outputs)
    return Bundled(encoded, None, records)


def _build_step(state: JobState, stage: int) -> bool:
    """Do one step of grouping a stage's shuffle inputs by node. Return True if more remain."""
    if stage not in state.cached.bundles:
        state.cached.bundles[stage] = (Bundles(state.stages[stage - 1], state.stages[stage]), {})
    bundles, _ = state.cached.bundles[stage]
    return bundles.build()
