"""The memory that a stage reserves since a node has ended one of its tasks for lack of it. Pure.

It is placed like `memory=`, but is no limit. The node's side is `execution/memory.py`.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from peerdisco.messages import JobSpec
from peerdisco_common.units import format_size


def with_reservations(spec: JobSpec, reservations: Mapping[int, int]) -> JobSpec:
    """The job as if its stages had asked for this memory."""
    if not reservations:
        return spec
    stages = (
        replace(stage, memory_bytes=reservations.get(number, stage.memory_bytes))
        for number, stage in enumerate(spec.stages)
    )
    return replace(spec, stages=tuple(stages))


def about_reservation(stage: str, memory_bytes: int) -> str:
    """The event that tells the user."""
    return (
        f"WARNING: each task of {stage} now reserves {format_size(memory_bytes)} of memory, so "
        "fewer run at once. Give the job `memory=` to reserve what it needs from the start"
    )
