"""Divides a node's slots, memory and GPUs among jobs.

There are two steps. `Shares` decides which job may request tasks, and tries to request no more than
will fit. `SlotQueue` then admits the attempts that arrive: it guarantees that running attempts
never reserve more than the node has. Both read the node's one table of holders (`ledger.py`).

In both steps, a task that is next in line but does not fit yet *holds* the resource that it is
waiting for, so that smaller tasks cannot starve it (`Headroom.hold`). A task acquires all its
resources at once, so tasks cannot deadlock on partial allocations.

Some tasks wait for other jobs, which requires three more rules:

- While a nested job (one submitted by a task) is waiting, `Shares` holds nothing for other jobs.
  They may be waiting for the end of the task that submitted it.
- A job may borrow the slots of the tasks that wait for it, ahead of its turn (`ledger.py`).
- A run (a whole program) takes no slot, but reserves its memory and GPUs. A task that cannot fit
  until a run ends holds nothing, because the run may be waiting for a job that needs the same
  resources.

Hundreds of jobs may compete for one node, and something changes whenever a task ends. The free
slots and the order of the jobs are therefore updated incrementally, without scanning all jobs. Jobs
with the same resource need wait in one *line*, and only the head of each line is examined.

Several short attempts may be queued for one slot. If they turn out to be long, other jobs must not
have to wait for them all. `Shares` then counts each slot twice, so that other jobs can queue
attempts too, and `SlotQueue` alternates between the jobs.
"""

import asyncio
from collections import Counter, OrderedDict
from collections.abc import AsyncIterator, Container, Iterable
from contextlib import asynccontextmanager
from heapq import heapify, heappop, heappush
from operator import itemgetter

from peerdisco.messages import GPU, Resources
from peerdisco.node.coordination.agent.claims import Rank, SlotClaim
from peerdisco.node.coordination.agent.headroom import Headroom
from peerdisco.node.coordination.agent.ledger import Holder, Ledger
from peerdisco.node.coordination.scheduling.config import Policy
from peerdisco.node.coordination.scheduling.placement import ONE_SLOT, is_sufficient
from peerdisco.spec.resources import reserved
from peerdisco_common.background import try_set_result

STALE_RANKS_MAX = 64
"""How many outdated ranks a line's heap may contain, in addition to one per waiting claim."""


class _Line:
    """A priority queue of the jobs that are waiting for slots with the same resources.

    Attributes:
        equals: How many of the waiting jobs have each rank (see `Policy.place`).
    """

    def __init__(self) -> None:
        self.claims: dict[str, SlotClaim] = {}
        self.equals: Counter[float] = Counter()
        self._queue: list[Rank] = []
        """A heap of the claims' ranks. Outdated ranks are removed lazily."""

    def place(self, claim: SlotClaim, rank: Rank | None) -> None:
        """Add a job's `SlotClaim` (its demand for slots) to the queue, or change its rank.

        A `rank` of None removes it from the queue.
        """
        if claim.rank is not None:
            self.equals[claim.rank[0]] -= 1
            if not self.equals[claim.rank[0]]:
                del self.equals[claim.rank[0]]
        claim.rank = rank
        if rank is None:
            del self.claims[claim.name]
            return
        self.equals[rank[0]] += 1
        self.claims[claim.name] = claim
        heappush(self._queue, rank)
        if len(self._queue) > 2 * len(self.claims) + STALE_RANKS_MAX:
            self._queue = [
                waiting.rank for waiting in self.claims.values() if waiting.rank is not None
            ]
            heapify(self._queue)

    def first(self) -> tuple[Rank, SlotClaim]:
        """Return the rank and the `SlotClaim` of the job at the front of the queue.

        The queue must not be empty.
        """
        while True:
            rank = self._queue[0]
            claim = self.claims.get(rank[-1])
            if claim is not None and claim.rank == rank:
                return rank, claim
            heappop(self._queue)

    def turn(self) -> tuple[float, int, int, float, int]:
        """Return this queue's sort key, which decides the order in which queues are served.

        Queues of equal rank are served in rotation, so that tasks of every size eventually run.
        """
        rank, claim = self.first()
        return *rank[:-1], claim.ticket


class Shares:
    """Divides a node's resources among jobs, by deciding how many tasks each may request.

    A job's usage and demand are described by `SlotClaim` objects. Call `update` whenever one
    changes.
    """

    def __init__(self, ledger: Ledger, policy: Policy) -> None:
        self._ledger = ledger
        self._policy = policy
        self._runs_taken = self._runs_waiting = 0
        self._slots_taken = self._memory_taken = 0
        self._on_gpus: dict[SlotClaim, None] = {}
        self._crowding = 0
        """How many claims have more tasks than could run at once on the whole node."""
        self._lines: dict[Resources, _Line] = {}
        self._tickets = 0
        self._nested = 0
        """How many claims of nested jobs are waiting."""
        self._holding: list[SlotClaim] = []

    def update(self, claim: SlotClaim) -> None:
        """Update the totals and queues after a job's usage or demand (`claim`) has changed."""
        self._count(claim, max(claim.tasks, int(claim.keeps_slot)))
        self._update_line(claim, claim.has_work and not claim.asking and self.may_request(claim))

    def remove(self, claim: SlotClaim) -> None:
        self._count(claim, 0)
        self._update_line(claim, is_waiting=False)

    def recount(self, claims: Iterable[SlotClaim]) -> None:
        """Recompute the totals from the claims of all jobs, after the node's size has changed."""
        self._slots_taken = self._memory_taken = self._runs_taken = self._crowding = 0
        self._on_gpus.clear()
        for claim in claims:
            claim.counted = claim.seated = 0
            self.update(claim)

    def free_for(self, claim: SlotClaim) -> int:
        """Return how many more tasks a job may request now, leaving other jobs their share."""
        self.update(claim)
        lacks_slots = self._free_slots <= 0 and not claim.need.is_run
        if lacks_slots or self._is_saturated(claim) or not self.may_request(claim):
            return 0
        was_waiting = claim.rank is not None
        # A claim may request slots without knowing of any work, so put it in its line temporarily.
        self._update_line(claim, is_waiting=True)
        line = self._lines[claim.need]
        own_rank = self._compute_rank(claim)
        free = self._divide().get(line, 0)
        (first_rank, first) = line.first()
        waiting = line.equals[own_rank[0]]
        self._update_line(claim, was_waiting)
        if first_rank[0] < own_rank[0]:
            return 0
        # The first claim rounds up, so that a slot is still used if there are more claims than free
        # slots.
        share = -(-free // waiting) if first is claim else free // waiting
        # Throttled attempts add to the free slots, but no job may take more slots than the node
        # has.
        if self._ledger.given_up and claim.need.slots:
            share = min(share, self._ledger.capacity.slots // claim.need.slots - claim.counted)
        return min(share, 1) if claim.need.is_run else share

    def _is_saturated(self, claim: SlotClaim) -> bool:
        """Return True if the job already has as many tasks as would fit on the whole node."""
        if claim.need.is_run:
            return claim.counted > 0
        return (claim.counted + 1) * claim.need.slots > self._ledger.capacity.slots

    def has_others(self, job: str) -> bool:
        """Return True if any other job is waiting for resources."""
        return any(len(line.claims) > (job in line.claims) for line in self._lines.values())

    def has_others_for_slots(self, job: str) -> bool:
        """Like `has_others`, but ignore runs, which need no slots."""
        lines = (line for need, line in self._lines.items() if not need.is_run)
        return any(len(line.claims) > (job in line.claims) for line in lines)

    def is_holding(self, claim: SlotClaim) -> bool:
        """Return True if free resources are being saved up for this job's next task.

        The result is updated by `next` and `free_for`.
        """
        return claim in self._holding

    @property
    def is_holding_any(self) -> bool:
        return bool(self._holding)

    def next(self) -> list[SlotClaim]:
        """Return the `SlotClaim` of each job that is next in line for resources.

        These jobs may request tasks now, or have resources set aside for them.

        Jobs whose tasks need the same resources wait in one queue. If there are not enough
        resources for all jobs of equal priority in a queue, only the first job is returned.
        """
        found: list[SlotClaim] = []
        for line, free in self._divide().items():
            (place, *_), first = line.first()
            if free < line.equals[place]:
                found.append(first)
            else:
                found += (
                    claim for claim in line.claims.values() if self._compute_rank(claim)[0] == place
                )
        return found + self._holding

    def _divide(self) -> dict[_Line, int]:
        """Divide the free resources among the queues of waiting jobs.

        Returns how many more tasks each queue may start.
        """
        self._holding = []
        if not self._lines or (self._free_slots <= 0 and not self._runs_waiting):
            return {}
        if len(self._lines) == 1 and ONE_SLOT in self._lines:
            return {self._lines[ONE_SLOT]: self._free_slots}
        free = self._compute_headroom()
        shares = {}
        lines = sorted(self._lines.values(), key=_Line.turn)
        needs = [reserved(line.first()[1].need, self._ledger.capacity) for line in lines]
        for number, (line, need) in enumerate(zip(lines, needs, strict=True)):
            if free.slots <= 0 and not need.is_run:
                continue
            (place, *_), first = line.first()
            fitting = free.count(need)
            if not fitting:
                left = self._ledger.left_by_runs()
                if left.count(need) and (first.is_nested or not self._nested):
                    free.hold(need)
                    self._holding.append(first)
                continue
            if need.is_run:
                shares[line] = min(fitting, line.equals[place])
            else:
                rivals = zip(lines[number:], needs[number:], strict=True)
                waiting = sum(
                    rival.equals[place]
                    for rival, rival_need in rivals
                    if rival_need.slots and free.count(rival_need)
                )
                slots = -(-free.slots * line.equals[place] // waiting)
                shares[line] = min(fitting, max(1, slots // need.slots))
            for _ in range(shares[line]):
                free.take(need, first.recent)
        return shares

    @property
    def _free_slots(self) -> int:
        """The slots that will be free once all pending attempts have started."""
        ledger = self._ledger
        slots = ledger.capacity.slots * (2 if self._crowding else 1) + len(ledger.extra_requests)
        return slots - self._slots_taken - ledger.surplus

    def _compute_headroom(self) -> Headroom:
        """Return the resources that will be free once all pending attempts have started.

        An attempt is pending if it is queued or has been requested.
        """
        capacity = self._ledger.capacity
        memory_bytes = capacity.memory_bytes - self._memory_taken
        runs = self._ledger.runs_max - self._runs_taken
        free = Headroom(self._free_slots, memory_bytes, [GPU] * capacity.gpus, runs)
        coming: list[SlotClaim] = []
        for claim in self._on_gpus:
            begun = [devices for devices in claim.running.values() if devices]
            for devices in begun:
                free.take_gpus(claim.need.gpus, devices)
            coming += [claim] * (claim.counted - len(begun))
        for claim in coming:
            free.take_gpus(claim.need.gpus, free.pick(claim.need.gpus, claim.recent))
        return free

    def may_request(self, claim: SlotClaim) -> bool:
        """Return True if the job may request tasks, and this node is large enough to run them.

        The size is checked here because the coordinator may not know that the node has shrunk.
        """
        if (claim.need.is_run or claim.throttled) and self._is_saturated(claim):
            return False
        return claim.may_ask and (
            claim.need is ONE_SLOT or is_sufficient(self._ledger.capacity, claim.need)
        )

    def _count(self, claim: SlotClaim, tasks: int) -> None:
        """Record that a job now needs resources for `tasks` tasks, and update the totals.

        `claim` is the job's demand for slots.
        """
        if tasks == claim.counted == claim.seated:
            return
        need = reserved(claim.need, self._ledger.capacity)
        slots = self._ledger.capacity.slots
        seated = tasks if need.is_run else min(tasks, max(1, slots // need.slots, claim.begun))
        more = seated - claim.seated
        self._crowding += (tasks > seated) - (claim.counted > claim.seated)
        self._slots_taken += more * need.slots
        self._runs_taken += more * need.is_run
        self._memory_taken += more * need.memory_bytes
        claim.counted = tasks
        claim.seated = seated
        if need.gpus and tasks:
            self._on_gpus[claim] = None
        elif need.gpus:
            del self._on_gpus[claim]

    def _update_line(self, claim: SlotClaim, is_waiting: bool) -> None:
        """Put a job's demand for slots in the queue if `is_waiting`, or else remove it.

        It is queued at its current rank.
        """
        rank = self._compute_rank(claim) if is_waiting else None
        if rank == claim.rank:
            return
        if claim.is_nested:
            self._nested += (rank is not None) - (claim.rank is not None)
        if claim.need.is_run:
            self._runs_waiting += (rank is not None) - (claim.rank is not None)
        if claim.rank is None:
            claim.ticket = self._tickets = self._tickets + 1
        line = self._lines.get(claim.need) or self._lines.setdefault(claim.need, _Line())
        line.place(claim, rank)
        if not line.claims:
            del self._lines[claim.need]

    def _compute_rank(self, claim: SlotClaim) -> Rank:
        """Return a waiting job's sort key under the scheduling policy. The smallest goes first."""
        place = self._policy.place(claim.priority, claim.submitted)
        slots = len(claim.running) * claim.need.slots
        return (place, slots, claim.turn.position, claim.submitted, claim.name)


type _Key = tuple[float, SlotClaim]
"""A claim's `Policy.place`, and the claim."""


class SlotQueue:
    """Queues attempts until their resources are free. Jobs of equal priority take turns."""

    def __init__(self, ledger: Ledger, policy: Policy) -> None:
        self._ledger = ledger
        self._policy = policy
        self._waiting: dict[_Key, OrderedDict[int, asyncio.Future[Holder | None]]] = {}
        """The admission that each queued attempt awaits, by claim and attempt number."""

    @property
    def is_empty(self) -> bool:
        return not self._waiting

    def waits_for_runs(self, need: Resources, only: Container[str] | None = None) -> bool:
        """Return True if a task would fit on this node, but runs occupy the resources it needs.

        A run is a job that executes a whole program. If `only` is given, only the runs with these
        names are counted.
        """
        left = self._ledger.left_by_runs(only)
        capacity = self._ledger.capacity
        return is_sufficient(capacity, need) and not left.count(reserved(need, capacity))

    def on_loan(self, claim: SlotClaim) -> int:
        """Return how many more of a job's attempts could begin now on borrowed slots.

        The slots are borrowed from tasks that are waiting for the job.
        """
        lent = len(self._ledger.find_lent_slots(claim.name))
        if not lent or claim.need.is_run or not is_sufficient(self._ledger.capacity, claim.need):
            return 0
        free = self._ledger.free.copy()
        need = reserved(claim.need, self._ledger.capacity)
        free.slots = max(0, free.slots) + lent
        return min(free.count(need), -(-lent // need.slots))

    @asynccontextmanager
    async def slot(
        self, claim: SlotClaim, attempt: int, wait_s: float = 0.0, *, is_extra: bool = False
    ) -> AsyncIterator[Holder | None]:
        """Wait until an attempt fits, and reserve its resources for the duration of the block.

        If `wait_s` is not zero and expires first, this yields None and reserves nothing. An attempt
        that `is_extra` adds its own slot, and does not wait.
        """
        holder: Holder | None
        if is_extra or (claim.need is ONE_SLOT and self._ledger.free.slots > 0 and self.is_empty):
            holder = self._ledger.take(claim, attempt, is_extra=is_extra)
        else:
            holder = await self._wait(claim, attempt, wait_s)
        try:
            yield holder
        finally:
            if holder is not None and holder.devices:
                claim.recent = tuple(dict.fromkeys((*holder.devices, *claim.recent)))
            self._release(holder)

    async def _wait(self, claim: SlotClaim, attempt: int, wait_s: float) -> Holder | None:
        """Join the queue, and return the reserved resources, or None if `wait_s` expires."""
        loop = asyncio.get_running_loop()
        admission: asyncio.Future[Holder | None] = loop.create_future()
        key = self._policy.place(claim.priority, claim.submitted), claim
        self._waiting.setdefault(key, OrderedDict())[attempt] = admission
        self.admit()
        timer = (
            loop.call_later(wait_s, try_set_result, admission, None)
            if wait_s and not admission.done()
            else None
        )
        try:
            return await admission
        except asyncio.CancelledError:
            # The resources may have been granted just before the cancellation, and would leak
            # unless they are released here.
            if not admission.cancelled():
                self._release(admission.result())
            raise
        finally:
            if timer is not None:
                timer.cancel()
            self._leave(key, attempt)

    def _leave(self, key: _Key, attempt: int) -> None:
        """Remove an attempt if it is still queued, and free the resources set aside for it."""
        attempts = self._waiting.get(key)
        if attempts and attempts.pop(attempt, None) is not None:
            if not attempts:
                del self._waiting[key]
            self.admit()

    def _release(self, holder: Holder | None) -> None:
        if holder is not None:
            self._ledger.release(holder)
            self.admit()

    def admit(self) -> None:
        """Start waiting attempts while they fit. Call this after a change in the ledger.

        A job moves to the back of the queue whenever one of its attempts starts.
        """
        while self._waiting and (key := self._find_borrower() or self._find_next()) is not None:
            attempts = self._waiting.pop(key)
            attempt, admission = attempts.popitem(last=False)
            if attempts:
                self._waiting[key] = attempts
            if not admission.done():
                admission.set_result(self._ledger.take(key[1], attempt))

    def _find_borrower(self) -> _Key | None:
        """Return the first queued job that could start an attempt on a borrowed slot.

        A job can borrow a slot from a task that is waiting for that job.
        """
        keys = self._waiting if self._ledger.list_awaited() else ()
        return next((key for key in keys if self.on_loan(key[1])), None)

    def _find_next(self) -> _Key | None:
        """Return the first waiting job whose next attempt fits in the free resources.

        Resources that are being saved up for jobs earlier in the queue do not count as free.
        """
        if self._ledger.free.slots <= 0 and not any(
            claim.need.is_run for _, claim in self._waiting
        ):
            return None
        free = self._ledger.free.copy()
        # The sort is stable, so the longest wait goes first among equal priorities.
        for key in sorted(self._waiting, key=itemgetter(0)):
            need = reserved(key[1].need, self._ledger.capacity)
            if need is ONE_SLOT or is_sufficient(self._ledger.capacity, need):
                if free.count(need):
                    return key
                if not self.waits_for_runs(need):
                    free.hold(need)
        return None
