"""`Reservations`: memory that a stage reserves automatically after a task ran out of memory.

A reservation affects placement like the `memory=` option does, but it is not enforced as a limit.
`runner/memory.py` implements the node's side. This module is pure.
"""

from dataclasses import dataclass, field

from msgspec.structs import replace

from peerdisco.messages import JobSpec
from peerdisco_common.units import format_size


@dataclass(slots=True)
class Reservations:
    """The memory that is reserved automatically for each task of a stage. It never shrinks."""

    by_stage: dict[int, int] = field(default_factory=dict)

    def __copy__(self) -> Reservations:
        return Reservations(dict(self.by_stage))

    def apply_to(self, spec: JobSpec) -> JobSpec:
        """Return `spec` with the automatic memory reservations added to its stages' requests."""
        if not self.by_stage:
            return spec
        stages = (
            replace(stage, memory_bytes=self.by_stage.get(number, stage.memory_bytes))
            for number, stage in enumerate(spec.stages)
        )
        return replace(spec, stages=tuple(stages))

    def grow(self, stage: int, name: str, memory_bytes: int) -> str:
        """Increase the memory reserved for each task of a stage to `memory_bytes`.

        Returns a warning if the reservation has grown.
        """
        if memory_bytes <= self.by_stage.get(stage, 0):
            return ""
        self.by_stage[stage] = memory_bytes
        return (
            f"WARNING: each task of {name} now reserves {format_size(memory_bytes)} of memory, so "
            "fewer run at once. Give the job `memory=` to reserve what it needs from the start"
        )
