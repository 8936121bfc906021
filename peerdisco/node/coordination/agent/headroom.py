"""`Headroom`: counts the free slots, memory and GPUs of a node, for the ledger and `slots.py`.

Fractions of GPUs are counted per device, because two half-free GPUs cannot serve a task that needs
a whole one. This module is pure.
"""

import msgspec

from peerdisco.messages import GPU, Capacity, Resources

type Devices = tuple[int, ...]
"""The device numbers of the GPUs that one task uses."""


class Headroom(msgspec.Struct):
    """A node's free resources.

    Attributes:
        slots: The free slots. This is negative while a node that has shrunk runs too many tasks.
        gpus: The free part of each device, in thousandths.
        runs: How many more runs (jobs that execute a whole program) may start. A run counts against
            this limit instead of taking a slot.
    """

    slots: int
    memory_bytes: int
    gpus: list[int]
    runs: int = 0

    @classmethod
    def of(cls, capacity: Capacity, runs: int = 0) -> Headroom:
        """Return the free resources of an idle node."""
        return cls(capacity.slots, capacity.memory_bytes, [GPU] * capacity.gpus, runs)

    def copy(self) -> Headroom:
        return Headroom(self.slots, self.memory_bytes, [*self.gpus], self.runs)

    def count(self, need: Resources) -> int:
        """Return how many tasks that each require `need` fit in the free resources."""
        count = self.runs if need.is_run else self.slots // need.slots
        if need.memory_bytes:
            count = min(count, self.memory_bytes // need.memory_bytes)
        if need.gpus:
            count = min(count, self._count_on_gpus(need.gpus))
        return max(0, count)

    def take(self, need: Resources, recent: Devices = ()) -> None:
        """Reserve resources for a task, which must fit. The GPUs in `recent` are preferred."""
        self.subtract(need, self.pick(need.gpus, recent) if need.gpus else ())

    def subtract(self, need: Resources, devices: Devices, tasks: int = 1) -> None:
        """Reserve a task's resources on the chosen GPUs, or free them if `tasks` is -1."""
        self.slots -= tasks * need.slots
        self.runs -= tasks * need.is_run
        self.memory_bytes -= tasks * need.memory_bytes
        for number in devices:
            self.gpus[number] -= tasks * min(need.gpus, GPU)

    def pick(self, gpus: int, recent: Devices = ()) -> Devices:
        """Choose the fullest GPUs that have enough room, so that other GPUs stay entirely free.

        The job's `recent` GPUs are preferred, because its model may still be loaded there.
        """
        share = min(gpus, GPU)
        fullest = sorted(range(len(self.gpus)), key=self.gpus.__getitem__)
        fitting = [
            device for device in dict.fromkeys((*recent, *fullest)) if self.gpus[device] >= share
        ]
        return tuple(sorted(fitting[: gpus // share]))

    def take_gpus(self, gpus: int, devices: Devices) -> None:
        """Reserve a task's fraction of each of these devices."""
        for number in devices:
            self.gpus[number] -= min(gpus, GPU)

    def hold(self, need: Resources) -> None:
        """Set aside the resource that a task is waiting for, so that later tasks cannot take it.

        GPUs, memory and slots are checked in that order, and only the first insufficient resource
        is set aside. Other tasks can therefore still use the slots while this task waits for a GPU
        or for memory.
        """
        if need.gpus and not self._count_on_gpus(need.gpus):
            self.gpus = [0] * len(self.gpus)
        elif need.memory_bytes > max(0, self.memory_bytes):
            self.memory_bytes = 0
            if need.gpus:
                self.take_gpus(need.gpus, self.pick(need.gpus))
        elif not need.is_run:
            self.slots = 0

    def _count_on_gpus(self, gpus: int) -> int:
        share = min(gpus, GPU)
        return sum(max(0, free) // share for free in self.gpus) // (gpus // share)
