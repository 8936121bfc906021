"""Decides how many attempts each job may request here, and wakes the jobs whose turn it is."""

import asyncio

from peerdisco.node.coordination.agent import extra_slots
from peerdisco.node.coordination.agent.claims import SlotClaim
from peerdisco.node.coordination.agent.ledger import Ledger
from peerdisco.node.coordination.agent.slots import Shares, SlotQueue
from peerdisco.node.coordination.agent.tracked_job import TrackedJob
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.messages import (
    ReadyState,
)
from peerdisco.node.runner.memory import Intake
from peerdisco_common.background import loop_time


class Demand:
    """Matches the jobs that have work for this node with its free slots.

    Attributes:
        ledger: Who holds the node's slots, memory and GPUs.
        jobs: The jobs that have offered work to this node, by name.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._ports = ports
        self.ledger = Ledger(
            ports.execution.capacity, config.runs_max, asyncio.get_running_loop().time
        )
        self.slot_queue = SlotQueue(self.ledger, config.policy)
        self.shares = Shares(self.ledger, config.policy)
        self.jobs: dict[str, TrackedJob] = {}
        self.extra = extra_slots.ExtraSlots(config, self.shares, self.ledger, self.jobs)
        ports.pauses.subscribe(self.adapt)

    def wake_next(self, changed: TrackedJob) -> None:
        """Update a job's demand for slots, and wake the jobs that may now request slots."""
        self.update_claims(changed)
        for claim in self.shares.next():
            self.jobs[claim.name].wake.set()
        self.wake_borrowers()
        if self._may_add_slots and (job := next(self.extra.list_waiting(), None)) is not None:
            job.wake.set()

    def wake_borrowers(self) -> None:
        for name in self.ledger.list_awaited():
            if (job := self.jobs.get(name)) is not None and job.has_work:
                job.wake.set()

    def update_claims(self, job: TrackedJob) -> None:
        """Decide whether the job may request slots, and update its demand for this node's slots."""
        if self.jobs.get(job.name) is job:
            is_held_up = (
                job.is_unreachable or job.is_paused or job.is_declined or self._lacks_memory(job)
            )
            may_ask = job.state is ReadyState.READY and not is_held_up
            for claim in job.claims.values():
                claim.may_ask = may_ask
                claim.keeps_slot = may_ask and claim is job.claim and job.kept_until is not None
                self.shares.update(claim)

    def _lacks_memory(self, job: TrackedJob) -> bool:
        """Return True if the job must not start another task because the node is low on memory."""
        intake = self._ports.execution.memory.intake
        return intake is Intake.NONE or (intake is Intake.ONE_OF_EACH_JOB and bool(job.running))

    async def follow_memory(self) -> None:
        """Re-evaluate every job whenever the node's memory pressure changes."""
        changed = self._ports.execution.memory.changed
        while True:
            await changed.wait()
            changed.clear()
            for job in self.jobs.values():
                self.update_claims(job)
                job.wake.set()

    def adapt(self) -> None:
        """Re-evaluate every job's demand for slots after this node's availability has changed.

        Call this when the node pauses, resumes or changes its number of slots.
        """
        self.ledger.resize(self._ports.execution.capacity)
        self.slot_queue.admit()
        self.shares.recount(claim for job in self.jobs.values() for claim in job.claims.values())
        for job in self.jobs.values():
            job.wake.set()

    def count_attempts_to_request(self, job: TrackedJob) -> int:
        """Return how many attempts the job may request now.

        This also sets `job.claim`, which says what resources each requested attempt will get.
        """
        kept_until = job.kept_until
        if kept_until is None:
            return self.count_from_free_slots(job)
        # Release the reserved slot and let the job compete for it as usual, so that a job with a
        # higher priority still goes first.
        job.kept_until = None
        self.update_claims(job)
        share = self.count_from_free_slots(job)
        if share and not job.has_ended and loop_time() < kept_until:
            job.kept_until = kept_until
            self.update_claims(job)
        else:
            self.wake_next(job)
        return share

    def count_from_free_slots(self, job: TrackedJob) -> int:
        """Return how many attempts fit in the job's share of this node's free slots.

        The job may instead borrow the slots of tasks that are waiting for it.
        """
        if self._ports.pauses.own:
            return 0
        with_work = [claim for claim in job.claims.values() if claim.has_work]
        for claim in with_work or [job.claim]:
            if tasks := self.shares.free_for(claim):
                job.claim = claim
                if self._ports.execution.memory.intake is not Intake.FULL:
                    return 1
                return (claim.tasks + tasks) * claim.width - len(claim.running)
            lent = self.slot_queue.on_loan(claim) if claim.may_ask else 0
            more = (claim.begun + lent) * claim.width - len(claim.running) if lent else 0
            if more > 0:
                job.claim = claim
                return more
        return 0

    @property
    def _may_add_slots(self) -> bool:
        return self._ports.execution.memory.intake is Intake.FULL and not self._ports.pauses.own

    def find_extra_claim(self, job: TrackedJob, slots: int) -> SlotClaim | None:
        """Return the claim for which the job should request an extra task, if there is any.

        The job could request `slots` ordinary attempts, which a full node would only queue. A node
        also counts as full if it is saving up its free slots for a large task.
        """
        is_saving = self.shares.is_holding_any or not self.slot_queue.is_empty
        is_full = self.ledger.free.slots <= 0 or (is_saving and not slots)
        return self.extra.find_claim(job) if is_full and self._may_add_slots else None

    def end_extra_request(self, job: TrackedJob) -> None:
        """Give back the extra slot of a heartbeat that has brought no task, if there is one."""
        if job.asks_for_extra:
            job.asks_for_extra = False
            self.ledger.extra_requests.discard(job.name)
            self.wake_next(job)
