"""Decides which idle, long-lived worker processes must exit to make room for a task.

A persistent process (`worker/persistent.py`) keeps its memory and GPUs between tasks, but the node
reserves those resources only for running tasks. The pool (`pool.py`) must therefore end idle
processes whose resources a new task needs. An idle process holds no slot, so jobs that take turns
keep their processes as long as all of them fit.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.messages import GPU, Resources
from peerdisco.spec.resources import Variables


@dataclass(frozen=True, slots=True)
class Allocation:
    """The resources and environment variables that a task's worker process receives.

    A worker process that stays alive between tasks accepts only tasks with the same allocation.
    If that allocation `is_shared`, the process may later serve other jobs.
    """

    job: str
    stage: int
    resources: Resources
    devices: tuple[int, ...]
    variables: Variables = ()
    memory_limit: int = 0
    inherited: Variables = ()
    is_shared: bool = False

    def is_like(self, other: Allocation) -> bool:
        """Return True if `other` has the same resources, GPUs and memory limit as this allocation.

        Only then can one worker process run both tasks, because its environment variables and
        memory limit cannot change.
        """
        has_same = (self.resources, self.devices) == (other.resources, other.devices)
        return has_same and self.memory_limit == other.memory_limit

    @property
    def is_exclusive(self) -> bool:
        """True if the process reserves GPUs or memory, which other processes cannot then use."""
        return bool(self.devices or self.resources.memory_bytes)

    def share_of(self, device: int) -> int:
        """Return how many thousandths of the GPU `device` are reserved for the worker process."""
        return min(self.resources.gpus, GPU) if device in self.devices else 0


def choose_processes_to_end(
    new: Allocation, running: Sequence[Allocation], idle: Sequence[Allocation], memory_bytes: int
) -> list[int]:
    """Choose which `idle` worker processes must exit to free the resources that `new` needs.

    Returns indexes into `idle`, preferring earlier ones. `memory_bytes` is the node's memory, or 0
    if it is unknown.
    """
    surviving = dict(enumerate(idle))
    for index, process in enumerate(idle):
        has_other_resources = (process.devices, process.resources) != (new.devices, new.resources)
        if (process.job, process.stage) == (new.job, new.stage) and has_other_resources:
            del surviving[index]  # or the stage would have more processes than tasks
            break
    for device in new.devices:
        shares = {index: process.share_of(device) for index, process in surviving.items()}
        _make_room(
            surviving, shares, GPU - sum(process.share_of(device) for process in (new, *running))
        )
    # A task that needs all memory ends every idle process.
    if 0 < memory_bytes <= new.resources.memory_bytes:
        surviving.clear()
    elif memory_bytes:
        # A process with a GPU ends last, because its model is the slowest to load again.
        ranked = sorted(surviving, key=lambda index: bool(idle[index].devices))
        sizes = {index: idle[index].resources.memory_bytes for index in ranked}
        taken = sum(process.resources.memory_bytes for process in (new, *running))
        _make_room(surviving, sizes, memory_bytes - taken)
    return [index for index in range(len(idle)) if index not in surviving]


def _make_room(surviving: dict[int, Allocation], amounts: dict[int, int], free: int) -> None:
    """Remove worker processes from `surviving` until the rest use at most `free` of a resource.

    The resource is memory or a GPU. `amounts` contains how much of it each process uses.
    """
    excess = sum(amounts.values()) - free
    for index, amount in amounts.items():
        if amount and excess > 0:
            del surviving[index]
            excess -= amount
