"""`ExtraSlots`: lets a short job start one task on a node whose slots are all taken.

Pure: it does no I/O and reads no clock.

Ordinary tasks are never interrupted, so a small query would otherwise wait for the end of a long
task. Instead, the node grows by one slot for the query's task. The next ordinary task that ends
*repays* that slot: the node shrinks again, and the extra task continues in the freed slot.

For example, on a node with one slot:

    a batch task starts            1 task in 1 slot
    a query's extra task starts    2 tasks in 2 slots
    the batch task ends            1 task in 1 slot
    the extra task ends            the jobs compete for the slot as usual

An extra task never repays another one. Every slot therefore returns to the ordinary competition
after at most one extra task, and a stream of small queries cannot starve other jobs.

A query may turn out to be long. If overdue tasks hold all extra slots, the next small query
*displaces* the newest of these queries, which starts again in an ordinary slot. The older tasks
continue. Nothing is stopped until the coordinator has assigned a task for the slot.
"""

from collections.abc import Iterator, Mapping

from peerdisco.messages import Resources
from peerdisco.node.coordination.agent.claims import SlotClaim
from peerdisco.node.coordination.agent.ledger import Holder, Ledger
from peerdisco.node.coordination.agent.slots import Shares
from peerdisco.node.coordination.agent.tracked_job import TrackedJob
from peerdisco.node.coordination.scheduling.config import CoordinationConfig, ExtraSlotsLevel

EXTRA_SLOTS_MAX = 2
"""The most extra slots of a node. The last one is only for small queries, because the first task of
any other job may turn out to be long."""
SHORT_JOB_S = 5.0
"""A job receives extra slots on a node until its tasks have run there for this long in total."""
OVERDUE_S = 10.0
"""A task that has held an extra slot for this long is overdue, and may be displaced."""
DISPLACING_S_MAX = 5.0
"""How long a new task waits for the end of the attempt that it displaces."""
OTHER_NODES_FIRST_S = 0.05
"""How long a full node waits after a job's first offer, so that idle nodes go first. A node that
would have to displace a task waits twice as long."""


class ExtraSlots:
    """Decides which jobs may exceed a node's slots. `jobs` is a live view of the tracked jobs."""

    def __init__(
        self,
        config: CoordinationConfig,
        shares: Shares,
        ledger: Ledger,
        jobs: Mapping[str, TrackedJob],
    ) -> None:
        self._config = config
        self._shares = shares
        self._ledger = ledger
        self._jobs = jobs
        self._short_jobs: dict[str, TrackedJob] = {}
        """The jobs that may receive extra slots, in the order of their arrival."""

    def admit(self, job: TrackedJob) -> None:
        """Let a new job receive extra slots, if the node's setting includes the job.

        A nested job is excluded, because it borrows the slots of the task that waits for it.
        """
        level = ExtraSlotsLevel.SMALL_QUERIES if job.is_small_query else ExtraSlotsLevel.SHORT_JOBS
        if self._config.extra_slots_level >= level and not job.claim.is_nested:
            self._short_jobs[job.name] = job

    def exclude(self, job: TrackedJob) -> None:
        """Give a job no further extra slots."""
        if self._short_jobs.get(job.name) is job:
            del self._short_jobs[job.name]

    def find_displaceable(self) -> Holder | None:
        """Return the newest small query in an extra slot, if overdue tasks hold all these slots."""
        owing = self._ledger.owing
        if len(owing) == EXTRA_SLOTS_MAX and all(holder.is_overdue for holder in owing):
            for holder in reversed(owing):
                if (job := self._jobs.get(holder.claim.name)) and job.is_small_query:
                    return holder
        return None

    def find_claim(self, job: TrackedJob) -> SlotClaim | None:
        """Return the claim for which a job may request one extra task now, if there is any."""
        claim = self._find_plain_claim(job)
        if claim is None or self._place_of(claim) > self._find_first_place():
            return None
        return claim

    def list_waiting(self) -> Iterator[TrackedJob]:
        """Yield the jobs with work that may request an extra task now, the earliest first."""
        if not self._has_room(is_small_query=True):
            return
        first_place = None
        for job in self._short_jobs.values():
            if job.has_work and job.call is None and (claim := self._find_plain_claim(job)):
                first_place = self._find_first_place() if first_place is None else first_place
                if self._place_of(claim) <= first_place:
                    yield job

    def _has_room(self, *, is_small_query: bool) -> bool:
        taken = len(self._ledger.owing) + len(self._ledger.extra_requests)
        if not is_small_query:
            return taken < EXTRA_SLOTS_MAX - 1
        return taken - (self.find_displaceable() is not None) < EXTRA_SLOTS_MAX

    def _find_plain_claim(self, job: TrackedJob) -> SlotClaim | None:
        """Like `find_claim`, but ignore the node's policy."""
        is_short = self._short_jobs.get(job.name) is job
        is_busy = job.running or job.claim.asking
        if not is_short or is_busy or not self._has_room(is_small_query=job.is_small_query):
            return None
        claims = [claim for claim in job.claims.values() if claim.has_work] or [job.claim]
        plain = (claim for claim in claims if _is_plain(claim.need))
        return next(filter(self._shares.may_request, plain), None)

    def _find_first_place(self) -> float:
        """Return the best `Policy.place` among the jobs that want a slot on this node.

        `Shares` cannot tell, because a job leaves its line while it requests tasks.
        """
        claims = (claim for job in self._jobs.values() for claim in job.claims.values())
        wanting = (claim for claim in claims if claim.has_work and not claim.need.is_run)
        places = map(self._place_of, filter(self._shares.may_request, wanting))
        return min(places, default=float("inf"))

    def _place_of(self, claim: SlotClaim) -> float:
        return self._config.policy.place(claim.priority, claim.submitted)


def _is_plain(need: Resources) -> bool:
    """Return True if a task asks for no CPUs, memory or GPUs, and is not a run."""
    return need == Resources(labels=need.labels)
