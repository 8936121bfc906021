"""Planted bugs of jobs over items."""

from __future__ import annotations

from msgspec.structs import replace

from peerdisco.coordination.state.batches import BatchCutter
from peerdisco.coordination.state.core import CoordinatorCore
from peerdisco.coordination.state.messages import AddItems
from peerdisco.messages import WIRE
from peerdisco_sim.planted.bug import DURATION_S, bug, focused, put
from peerdisco_sim.run.schedule import Fault, Schedule

KILL_EVERY_S = 3


def _dying_coordinators(seed: int, workload: str) -> Schedule:
    faults = [
        Fault(float(at), "kill", "coordinator", {"back_s": 1.0})
        for at in range(2, int(DURATION_S), KILL_EVERY_S)
    ]
    knobs = {"coordination.wire": WIRE}
    return focused(seed, work={workload: {}}, kinds=("clog",), faults=faults, knobs=knobs)


@bug("J12 no result", schedule=lambda seed: _dying_coordinators(seed, "map"))
def rest_of_batch_forgotten() -> None:
    """A new coordinator takes a whole batch for done although its task has stopped early."""

    def covered(self: BatchCutter) -> list[tuple[int, int]]:
        tasks = self._draft.stages[0].tasks if self._draft.stages else []
        ranges = (self._draft.item_range(n) for n, task in enumerate(tasks) if not task.done)
        finished = (self._draft.item_range(n) for n, task in enumerate(tasks) if task.records_in)
        return sorted((*ranges, *finished), reverse=True)

    put(BatchCutter, "_covered", covered)


@bug("J12 items from nowhere", schedule=lambda seed: _dying_coordinators(seed, "executor"))
def items_added_twice() -> None:
    """A job takes the items of a repeated request again."""
    original = CoordinatorCore.add_items

    def add_items(self: CoordinatorCore, request: AddItems, wall: float) -> None:
        if self._draft.items is not None:
            original(self, replace(request, first=self._draft.items.total), wall)

    put(CoordinatorCore, "add_items", add_items)
