"""Builds the diagram of a job, with a box for each stage and arrows for the data flow.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Sequence

import msgspec

from peerdisco_common.display import many
from peerdisco_common.rest.jobs import JobState, JobView, StageView
from peerdisco_common.units import size
from peerdisco_webui.plan_tree import TreeRow


class Flow(msgspec.Struct, frozen=True):
    """The label of an arrow between stages, and the records and bytes that have passed so far."""

    label: str
    lines: tuple[str, ...]


class Box(msgspec.Struct, frozen=True):
    """The box for one stage in a job's diagram, with the arrow for its output.

    Attributes:
        number: The stage's number; None for a stage that samples keys, which has no page.
        state: The stage's state for display, such as `running` or `not run`.
    """

    stage: StageView
    number: int | None
    state: str
    output: Flow | None


class Picture(msgspec.Struct, frozen=True):
    """The diagram of a job: the arrow for its input, and a box for each stage.

    The diagram of a query has no arrows. Any of its stages may read sources or pass rows on to a
    much later stage, so only the plan can show its flow.
    """

    input: Flow | None
    boxes: tuple[Box, ...]


def build_picture(job: JobView, plan: Sequence[TreeRow] = ()) -> Picture | None:
    """Build the diagram of a job's stages, or return None if the job has no stages yet.

    `plan` is the query plan, if the job is a query.
    """
    if not job.stages:
        return None
    stages = [*((None, stage) for stage in job.sampling), *enumerate(job.stages)]
    # Only queries describe their stages, which identifies a query before its plan has loaded.
    if plan or any(stage.description for stage in job.stages):
        boxes = (Box(stage, number, _describe_state(job, stage), None) for number, stage in stages)
        # The stages of the strategies that were not chosen are empty.
        return Picture(None, tuple(box for box in boxes if box.stage.total or box.state != "done"))
    first = job.stages[0]
    return Picture(
        Flow("Input", _format_amounts(job, first.records_in, first.bytes_in, "item")),
        tuple(
            Box(stage, number, _describe_state(job, stage), _describe_output(job, number))
            for number, stage in stages
        ),
    )


def _describe_output(job: JobView, number: int | None) -> Flow:
    if number is None:
        return Flow("", ())
    stage = job.stages[number]
    label = "Results" if number == len(job.stages) - 1 else ""
    return Flow(label, _format_amounts(job, stage.records_out, stage.bytes_out, "value"))


def _format_amounts(job: JobView, records: int, size_bytes: int, item_unit: str) -> tuple[str, ...]:
    """Format counts of records and bytes.

    Counts of zero are omitted, because some workers do not count.

    `item_unit` replaces the word "record" for a job that maps a function over items.
    """
    unit = item_unit if job.items else "record"
    lines = [f"{many(records)} {unit}{'s' * (records != 1)}"] if records else []
    return (*lines, size(size_bytes)) if size_bytes else tuple(lines)


def _describe_state(job: JobView, stage: StageView) -> str:
    """Return the label for a stage's state, such as `running`, `reused` or `not run`."""
    if stage.failed_tasks:
        return "failed"
    is_done = job.items_done == job.items if job.items else 0 < stage.total == stage.done
    if not stage.total and stage in job.stages:  # it may have had nothing to do
        is_done |= any(later.total for later in job.stages[job.stages.index(stage) :])
    if job.state is JobState.READY or (is_done and not stage.running):
        return "reused" if 0 < stage.reused == stage.total else "done"
    if job.state.is_final:
        return "stopped" if stage.total else "not run"
    if stage.running:
        return "running"
    return "waiting" if stage.waiting or stage.done else "pending"
