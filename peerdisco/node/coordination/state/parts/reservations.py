"""`Reservations`: the memory that a stage reserves since one of its tasks ran out of it. Pure.

It is placed like `memory=`, but is no limit. The node's side is `runner/memory.py`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from msgspec.structs import replace

from peerdisco.messages import JobSpec
from peerdisco_common.units import format_size


@dataclass(slots=True)
class Reservations:
    """The bytes that each task reserves unasked. They never shrink."""

    by_stage: dict[int, int] = field(default_factory=dict)

    def __copy__(self) -> Reservations:
        return Reservations(dict(self.by_stage))

    def applied_to(self, spec: JobSpec) -> JobSpec:
        """The job as if its stages had asked for this memory."""
        if not self.by_stage:
            return spec
        stages = (
            replace(stage, memory_bytes=self.by_stage.get(number, stage.memory_bytes))
            for number, stage in enumerate(spec.stages)
        )
        return replace(spec, stages=tuple(stages))

    def grow(self, stage: int, name: str, memory_bytes: int) -> str:
        """Reserve at least this for a stage's further tasks; return a warning if that is more."""
        if memory_bytes <= self.by_stage.get(stage, 0):
            return ""
        self.by_stage[stage] = memory_bytes
        return (
            f"WARNING: each task of {name} now reserves {format_size(memory_bytes)} of memory, so "
            "fewer run at once. Give the job `memory=` to reserve what it needs from the start"
        )
