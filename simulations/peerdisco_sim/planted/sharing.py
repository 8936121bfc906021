"""Planted bugs in the extra slots that full nodes add for small queries."""

from __future__ import annotations

from peerdisco.node.coordination.agent import extra_slots
from peerdisco.node.coordination.agent.extra_slots import ExtraSlots
from peerdisco.node.coordination.agent.tracked_job import TrackedJob
from peerdisco.node.runner.runner import Runner
from peerdisco.node.runner.running import Running
from peerdisco.spec.messages.task_messages import Assignment
from peerdisco_sim.planted.bug import bug, put
from peerdisco_sim.run.schedule import Place, Schedule, WorkloadSpec


def _one_full_slot(seed: int) -> Schedule:
    """Build a schedule without faults, in which many queries compete for a single slot."""
    return Schedule(
        seed=seed,
        nodes=1,
        places=(Place(slots=1),),
        duration_s=40.0,
        workloads=(WorkloadSpec("sharing"),),
    )


@bug("J10 more than", schedule=_one_full_slot)
def unlimited_extra_slots() -> None:
    """Plant a bug that gives every small query an extra slot."""
    put(extra_slots, "EXTRA_SLOTS_MAX", 100)


@bug("J10 busy slots", schedule=_one_full_slot)
def hidden_extra_tasks() -> None:
    """Plant a bug that leaves the tasks in extra slots out of a node's busy slots."""
    original = Runner._busy_slots

    def busy_slots(self: Runner, running: Running) -> int:
        return 0 if running.assignment.is_extra else original(self, running)

    put(Runner, "_busy_slots", busy_slots)


@bug("J21", schedule=_one_full_slot)
def extra_tasks_repay_each_other() -> None:
    """Plant a bug that hands the slot of an ended extra task to the next extra task."""

    def note_end(self: ExtraSlots, job: TrackedJob, task: Assignment) -> None:
        del task
        started = [other for other in self._owing if self._queue.has_extra_slot(other.name)]
        if started:
            self.give_back(job if job in started else started[0])

    put(ExtraSlots, "note_end", note_end)
