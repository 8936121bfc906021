"""Builds the diagram of a job, with a box for each stage and arrows for the data flow.

Pure: it does no I/O and reads no clock.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco_common.display import many
from peerdisco_common.rest.jobs import JobState, JobView, StageView
from peerdisco_common.units import size
from peerdisco_webui.plan_tree import TreeRow


@dataclass(frozen=True, slots=True)
class Flow:
    """The label of an arrow between stages, and the records and bytes that have passed so far."""

    label: str
    lines: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Box:
    """The box for one stage in a job's diagram, with the arrow for its output.

    Attributes:
        number: The stage's number; None for a stage that samples keys, which has no page.
        state: The stage's state for display, such as `running` or `not run`.
    """

    stage: StageView
    number: int | None
    state: str
    output: Flow


@dataclass(frozen=True, slots=True)
class Picture:
    """The diagram of a job: the arrow for its input, and a box for each stage."""

    input: Flow
    boxes: tuple[Box, ...]


def build_picture(job: JobView, plan: Sequence[TreeRow] = ()) -> Picture | None:
    """Build the diagram of a job's stages, or return None if the job has no stages yet.

    `plan` is the query plan, if the job is a query.
    """
    if not job.stages:
        return None
    boxes = [
        Box(sampling_stage, None, _describe_state(job, sampling_stage), Flow("", ()))
        for sampling_stage in job.sampling
    ]
    for number, stage in enumerate(job.stages):
        label = "Results" if number == len(job.stages) - 1 else ""
        output = Flow(label, _format_amounts(job, stage.records_out, stage.bytes_out, "value"))
        boxes.append(Box(stage, number, _describe_state(job, stage), output))
    first = job.stages[0]
    input_amounts = _format_amounts(job, first.records_in, first.bytes_in, "item")
    if plan:  # Any stage may read sources, and the stages of the strategies not chosen are empty.
        sources = (row.step for row in plan if not (row.step.inputs or row.same_as))
        input_amounts = _format_amounts(job, sum(step.rows or 0 for step in sources), 0, "item")
        boxes = [box for box in boxes if box.stage.total or box.state != "done"]
    return Picture(Flow("Input", input_amounts), tuple(boxes))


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
