"""Decides which idle persistent processes must end before a task can start.

A persistent process (`worker/persistent.py`) keeps its memory and GPUs between tasks, but the node
reserves those resources only for running tasks. The pool (`pool.py`) must therefore end idle
processes whose resources a new task needs. An idle process holds no slot, so jobs that take turns
keep their processes as long as all of them fit.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.messages import GPU, Resources
from peerdisco.spec.resources import Variables


@dataclass(frozen=True, slots=True)
class Hold:
    """The resources and variables of a task's process.

    A persistent process accepts only tasks whose hold equals its own.
    """

    job: str
    stage: int
    resources: Resources
    devices: tuple[int, ...]
    variables: Variables = ()
    memory_limit: int = 0
    inherited: Variables = ()

    def is_like(self, other: Hold) -> bool:
        """Return True if both holds have the same resources, GPUs and memory limit.

        A process can serve both only then, because its variables and memory limit cannot change.
        """
        has_same = (self.resources, self.devices) == (other.resources, other.devices)
        return has_same and self.memory_limit == other.memory_limit

    @property
    def is_exclusive(self) -> bool:
        """Whether the process holds GPUs or memory, which no other may have at the same time."""
        return bool(self.devices or self.resources.memory_bytes)

    def share_of(self, device: int) -> int:
        """How many thousandths of a GPU the process holds."""
        return min(self.resources.gpus, GPU) if device in self.devices else 0


def in_the_way(
    new: Hold, running: Sequence[Hold], idle: Sequence[Hold], memory_bytes: int
) -> list[int]:
    """Return the indexes of the `idle` processes that must end to make room for `new`.

    Processes earlier in the list are ended first. `memory_bytes` is the node's memory, or 0 if it
    is unknown.
    """
    left = dict(enumerate(idle))
    for place, one in enumerate(idle):
        is_other = (one.devices, one.resources) != (new.devices, new.resources)
        if (one.job, one.stage) == (new.job, new.stage) and is_other:
            del left[place]  # or the stage would have more processes than tasks
            break
    for device in new.devices:
        shares = {place: one.share_of(device) for place, one in left.items()}
        _make_way(left, shares, GPU - sum(one.share_of(device) for one in (new, *running)))
    # A task that needs all memory ends every idle process.
    if 0 < memory_bytes <= new.resources.memory_bytes:
        left.clear()
    elif memory_bytes:
        sizes = {place: one.resources.memory_bytes for place, one in left.items()}
        taken = sum(one.resources.memory_bytes for one in (new, *running))
        _make_way(left, sizes, memory_bytes - taken)
    return [place for place in range(len(idle)) if place not in left]


def _make_way(left: dict[int, Hold], amounts: dict[int, int], free: int) -> None:
    """Remove processes from `left` until the amounts of the remaining ones fit into `free`."""
    excess = sum(amounts.values()) - free
    for place, amount in amounts.items():
        if amount and excess > 0:
            del left[place]
            excess -= amount
