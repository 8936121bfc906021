"""Planted bugs in the jobs that `peerdisco.map` and the Executor submit."""

from msgspec.structs import replace

from peerdisco.messages import WIRE
from peerdisco.node.coordination.scheduling.batches import BatchCutter
from peerdisco.node.coordination.scheduling.input_recorder import InputRecorder
from peerdisco.node.coordination.state.messages import AddItems
from peerdisco_sim.planted.bug import DURATION_S, bug, focus_schedule, replaces
from peerdisco_sim.run.schedule import Fault, Schedule

KILL_EVERY_S = 3


def _dying_coordinators(seed: int, workload: str) -> Schedule:
    faults = [
        Fault(float(at), "kill", "coordinator", {"back_s": 1.0})
        for at in range(2, int(DURATION_S), KILL_EVERY_S)
    ]
    # With few slots, items wait long before they are cut into batches.
    return focus_schedule(
        seed,
        work={workload: {"jobs_max": 20, "pause_s": 0.1}},
        kinds=("clog",),
        faults=faults,
        knobs={"coordination.wire": WIRE, "execution.slots": 1},
        nodes=3,
    )


@bug("J12 no result", schedule=lambda seed: _dying_coordinators(seed, "map"))
def rest_of_batch_forgotten() -> None:
    """Plant a bug that makes a new coordinator treat a partly processed batch as complete."""
    original = BatchCutter._list_covered_ranges

    @replaces(BatchCutter, "_list_covered_ranges")
    def covered(self: BatchCutter) -> list[tuple[int, int]]:
        whole = (self._draft.item_range(task) for task in range(len(original(self))))
        items = sorted({item for first, count in whole for item in range(first, first + count)})
        return [(item, 1) for item in reversed(items)]


@bug("J12 items from nowhere", schedule=lambda seed: _dying_coordinators(seed, "executor"))
def items_added_twice() -> None:
    """Plant a bug that makes a job add the items of a retried request a second time."""
    original = InputRecorder.add_items

    @replaces(InputRecorder, "add_items")
    def add_items(self: InputRecorder, request: AddItems, wall: float) -> None:
        if self._draft.items is not None:
            original(self, replace(request, first=self._draft.items.total), wall)
