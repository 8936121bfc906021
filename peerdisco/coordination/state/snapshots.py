"""Which attributes of a job's state a snapshot has, and how it is encoded piece by piece. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peerdisco.coordination.state.task_blocks import TaskBlocks
from peerdisco.coordination.state.tasks import JobSnapshot, StageState
from peerdisco_common.codec import array_head, encode

HISTORY = (
    "events",
    "events_total",
    "printed",
    "warnings",
    "column_orders",
    "errors",
    "builds",
    "heavy_keys",
)
"""The fields of a snapshot that are attributes of the state's history."""
COPIED = tuple(
    name
    for name in JobSnapshot.__struct_fields__
    if name not in (*HISTORY, "listed", "blocks", "newer")
)
"""The fields of a snapshot that are attributes of the state itself."""


def pieces(
    image: JobSnapshot, stages: Sequence[StageState], blocks: TaskBlocks, *, grows: bool
) -> Iterator[bytes]:
    """Encode a snapshot field by field, with the blocks of the stages' tasks."""
    yield array_head(len(image.__struct_fields__))
    for name in image.__struct_fields__:
        if name != "blocks" or image.listed is None:
            yield encode(getattr(image, name))
            continue
        yield array_head(len(stages))
        for number, stage in enumerate(stages):
            yield from blocks.encode(number, stage.tasks, of_inputs=number == 0 and grows)
