"""Planted bugs in the ledger of a node's slots, its grants and its extra slots."""

import asyncio

from peerdisco.node.coordination.agent import extra_slots
from peerdisco.node.coordination.agent.agent import Agent
from peerdisco.node.coordination.agent.ledger import Holder, Ledger
from peerdisco.node.coordination.agent.tracked_job import TrackedJob
from peerdisco.spec.messages.task_messages import Assignment
from peerdisco_sim.planted.bug import bug, put, replaces, with_work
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
    put(Holder, "busy_slots", property(lambda holder: 0 if holder.is_extra else holder.slots))


@bug("J21", schedule=_one_full_slot)
def extra_tasks_repay_each_other() -> None:
    """Plant a bug that hands the slot of an ended extra task to the next extra task."""
    original = Ledger.release

    @replaces(Ledger, "release")
    def release(self: Ledger, holder: Holder) -> None:
        holder.is_extra = holder.is_owing
        original(self, holder)


@bug("J10", schedule=with_work("statements"))
def grant_not_recorded() -> None:
    """Plant a bug that gives a statement further slots, but leaves them free for other tasks."""
    original = Agent._grant

    @replaces(Agent, "_grant")
    def grant(self: Agent, holder: Holder, task: Assignment) -> Assignment:
        task = original(self, holder, task)
        with self.ledger.changing(holder):
            holder.granted = 0
        return task


@bug("J22 slots miscounted", schedule=with_work("statements"))
def grant_not_returned() -> None:
    """Plant a bug that frees only the task's own slot when a statement ends."""
    original = Ledger.release

    @replaces(Ledger, "release")
    def release(self: Ledger, holder: Holder) -> None:
        holder.granted = 0
        original(self, holder)


@bug("J22 slot leaked", schedule=with_work("statements"))
def killed_task_keeps_its_slots() -> None:
    """Plant a bug that leaves the attempt of a killed job in the ledger."""
    original = Ledger.release

    @replaces(Ledger, "release")
    def release(self: Ledger, holder: Holder) -> None:
        task = asyncio.current_task()
        if task is None or not task.cancelling():
            original(self, holder)


@bug("J10 more than", schedule=with_work("statements"))
def displaced_task_continues() -> None:
    """Plant a bug that gives away the extra slot of an overdue task without stopping the task."""

    @replaces(Agent, "_prepare_extra_slot")
    async def prepare(self: Agent, job: TrackedJob) -> None:
        self.ledger.extra_requests.discard(job.name)
