"""A node's slots: which job may ask for them (`Shares`), and which attempt is next (`SlotQueue`).

Hundreds of jobs may want slots of one node, and something changes with every task that ends. So the
free slots and the order of the jobs are updated job by job, and no change walks through all jobs.

A slot takes several short attempts at a time. When these turn out to be long, they wait here for
minutes, and other jobs must not wait for all of them: then each slot counts twice, and the jobs
take turns.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from operator import itemgetter

from peerdisco.coordination.state.config import Policy

Rank = tuple[float, int, float, str]
"""The job's order by the policy, its attempts here, its submission time and its name."""
STALE_RANKS_MAX = 64
"""Outdated ranks in the queue, beyond one for each waiting job."""


@dataclass(slots=True, kw_only=True)
class Claim:
    """A job's use of a node's slots, and its demand.

    Attributes:
        submitted: Wall time of its submission.
        running: Tasks of its attempts on this node.
        asking: Attempts that the heartbeat in transit has asked for.
        width: How many attempts one slot takes, to run them one after the other.
        has_work: Whether its coordinator may have tasks for another slot.
        lost: Whether the last heartbeat found no coordinator.
        is_paused: Whether it waits for a moment after a failure.
        is_declined: Whether its tasks are for nodes of another release.
        counted: The slots that `Shares` counts for it.
        rank: Its place among the jobs that wait for slots; None when it does not.
    """

    name: str
    submitted: float
    priority: int = 0
    running: dict[int, asyncio.Future[None]] = field(default_factory=dict)
    asking: int = 0
    width: int = 1
    has_work: bool = True
    lost: bool = False
    is_paused: bool = False
    is_declined: bool = False
    counted: int = 0
    rank: Rank | None = None

    @property
    def may_ask(self) -> bool:
        """Whether it may have slots; else other jobs could have them."""
        return not (self.lost or self.is_paused or self.is_declined)

    @property
    def slots(self) -> int:
        """The slots that it has or has asked for; one that is half empty counts as free."""
        return (len(self.running) + self.asking + (self.width - 1) // 2) // self.width


class Shares:
    """The slots of a node and the jobs that want some. Call `update` whenever a claim changes."""

    def __init__(self, slots: int, policy: Policy) -> None:
        self._slots = slots
        self._taken = 0
        self._crowding = 0
        """How many jobs have more attempts here than fit into all slots."""
        self._policy = policy
        self._waiting: dict[str, Claim] = {}
        self._equals: Counter[float] = Counter()
        """How many jobs wait at each place by the policy."""
        self._queue: list[Rank] = []
        """Ranks of the jobs that wait, as a heap; some are out of date."""

    def update(self, claim: Claim) -> None:
        """Account for a new or changed claim."""
        self._count(claim, claim.slots)
        self._place(claim, claim.has_work and claim.may_ask and not claim.asking)

    def remove(self, claim: Claim) -> None:
        """Remove a job and its claims."""
        self._count(claim, 0)
        self._place(claim, is_waiting=False)

    def resize(self, slots: int, claims: Iterable[Claim]) -> None:
        """Change the number of slots; `claims` must be all claims on this node."""
        self._slots = slots
        counted = [claim.counted for claim in claims]
        self._crowding = sum(count > slots for count in counted)
        self._taken = sum(min(count, slots) for count in counted)

    def free_for(self, claim: Claim) -> int:
        """How many further slots a job may have now, so that all that want some get some."""
        self.update(claim)
        free = self._free
        if free <= 0 or claim.counted >= self._slots or not claim.may_ask:
            return 0
        first = self._first()
        mine = self._rank(claim)
        if first is not None and self._rank(first)[0] < mine[0]:
            return 0
        is_first = first is None or mine <= self._rank(first)
        waiting = self._equals[mine[0]] + (claim.rank is None)
        return -(-free // waiting) if is_first else free // waiting

    def has_others(self, claim: Claim) -> bool:
        """Whether other jobs wait for a slot."""
        return len(self._waiting) > (claim.name in self._waiting)

    def next(self) -> list[Claim]:
        """The jobs that may ask for slots now: one at a time while there are more jobs than slots.

        The next one follows when it has sent its request.
        """
        first = self._first()
        if self._free <= 0 or first is None:
            return []
        place = self._rank(first)[0]
        if self._free < self._equals[place]:
            return [first]
        return [claim for claim in self._waiting.values() if self._rank(claim)[0] == place]

    @property
    def _free(self) -> int:
        return self._slots * (2 if self._crowding else 1) - self._taken

    def _count(self, claim: Claim, slots: int) -> None:
        self._crowding += (slots > self._slots) - (claim.counted > self._slots)
        self._taken += min(slots, self._slots) - min(claim.counted, self._slots)
        claim.counted = slots

    def _place(self, claim: Claim, is_waiting: bool) -> None:
        rank = self._rank(claim) if is_waiting else None
        if rank == claim.rank:
            return
        if claim.rank is not None:
            self._equals[claim.rank[0]] -= 1
            if not self._equals[claim.rank[0]]:
                del self._equals[claim.rank[0]]
        claim.rank = rank
        if rank is None:
            del self._waiting[claim.name]
            return
        self._equals[rank[0]] += 1
        self._waiting[claim.name] = claim
        heappush(self._queue, rank)
        if len(self._queue) > 2 * len(self._waiting) + STALE_RANKS_MAX:
            self._queue = [one.rank for one in self._waiting.values() if one.rank is not None]
            heapify(self._queue)

    def _first(self) -> Claim | None:
        """The waiting job with the smallest rank."""
        while self._queue:
            rank = self._queue[0]
            claim = self._waiting.get(rank[-1])
            if claim is not None and claim.rank == rank:
                return claim
            heappop(self._queue)
        return None

    def _rank(self, claim: Claim) -> Rank:
        """Jobs in the order of the policy: the smallest is next."""
        place = self._policy.place(claim.priority, claim.submitted)
        return (place, len(claim.running), claim.submitted, claim.name)


class SlotQueue:
    """The slots of a node. Attempts wait for one, by job: equal jobs get them in turn."""

    def __init__(self, slots: int, policy: Policy) -> None:
        self._slots = self._free = slots
        self._policy = policy
        self._waiting: dict[tuple[float, str], deque[asyncio.Future[None]]] = {}
        """Attempts that wait for a slot, by the place and the name of their job."""

    @property
    def is_empty(self) -> bool:
        """Whether no attempt waits for a slot."""
        return not self._waiting

    def resize(self, slots: int) -> None:
        """Change the number of slots. Attempts keep theirs, so the free count may be negative."""
        more, self._slots = slots - self._slots, slots
        self._free += min(more, 0)
        for _ in range(more):
            self._pass_on()

    @asynccontextmanager
    async def slot(self, job: Claim) -> AsyncIterator[None]:
        """Wait for a slot for an attempt of a job, and hold it within the block."""
        if self._free > 0:
            self._free -= 1
        else:
            mine: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            place = self._policy.place(job.priority, job.submitted)
            self._waiting.setdefault((place, job.name), deque()).append(mine)
            try:
                await mine
            except asyncio.CancelledError:
                if not mine.cancelled():  # the slot was granted meanwhile
                    self._pass_on()
                raise
        try:
            yield
        finally:
            self._pass_on()

    def _pass_on(self) -> None:
        """Give the slot to the next job, and move that job to the end of the queue."""
        while self._waiting and self._free >= 0:
            job = min(self._waiting, key=itemgetter(0))  # of equals, the one that waits longest
            attempts = self._waiting.pop(job)
            while attempts:
                following = attempts.popleft()
                if not following.done():
                    if attempts:
                        self._waiting[job] = attempts
                    following.set_result(None)
                    return
        self._free += 1
