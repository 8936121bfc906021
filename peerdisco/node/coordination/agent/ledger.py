"""`Ledger`: the table of the attempts that hold a node's slots, memory and GPUs.

Every count and every report of the node's resources is derived from this table. The totals are
cached, so that reading them costs the same on any node, and only `Ledger._count` writes them.

A holder may use more or fewer of the node's slots than its task requires:

- A statement is *granted* further slots (`grants.py`).
- A task that call limits keep idle *gives up* its slots (`throttled.py`).
- An *extra* task adds a slot to the node, until another task repays it (`extra_slots.py`).
- A task that waits for jobs that it submitted *lends* them its slots. Otherwise a node full of
  waiting tasks could never run those jobs. Each slot therefore has a stack of holders. Only the top
  holder can lend the slot again, and the slot is free once all of them have ended. A loan is never
  recalled. Memory and GPUs are not lent, because the waiting process still uses them.
"""

from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from peerdisco.messages import GPU, Capacity, Resources
from peerdisco.node.coordination.agent.claims import SlotClaim
from peerdisco.node.coordination.agent.headroom import Devices, Headroom
from peerdisco.spec.resources import Reserved, reserved
from peerdisco_common.plural import plural

HOLDERS_SHOWN_MAX = 3


@dataclass(slots=True, eq=False)
class Holder:
    """One attempt's reservation. Change the fields up to `is_owing` only in `Ledger.changing`.

    Attributes:
        stacks: For each slot that the task requires, its holders. The later ones have borrowed it.
        awaited: The jobs that the attempt waits for, and that may borrow its slots.
        is_owing: Whether the attempt has added an extra slot that has not been repaid.
        is_extra: Whether the attempt began in an extra slot.
        is_overdue: Whether an extra attempt has run for too long to count as short.
        held_back_at: When call limits last delayed the attempt.
    """

    claim: SlotClaim
    attempt: int
    need: Resources
    devices: Devices
    stacks: list[list[Holder]] = field(repr=False)
    granted: int = 0
    given_up: int = 0
    awaited: tuple[str, ...] = ()
    is_owing: bool = False
    is_extra: bool = False
    is_overdue: bool = False
    held_back_at: float = 0.0

    @property
    def slots(self) -> int:
        """The slots that the attempt holds, including any that it has borrowed or lent."""
        return self.need.slots + self.granted - self.given_up

    @property
    def busy_slots(self) -> int:
        return 0 if self.awaited or self.given_up else self.slots


class Ledger:
    """Records who holds a node's resources. Only this class writes the derived attributes.

    Attributes:
        holders: The table, by claim and attempt number.
        extra_requests: The jobs that have been promised an extra slot, and do not hold it yet.
        free: The resources that nobody holds. Slots are negative while the node is overloaded.
        surplus: How many more of the node's own slots are held than the holders' tasks require.
        given_up: The sum of `Holder.given_up`.
        busy_slots: The sum of `Holder.busy_slots`.
        owing: The holders whose extra slot has not been repaid, oldest first.
    """

    def __init__(self, capacity: Capacity, runs_max: int, clock: Callable[[], float]) -> None:
        self.capacity = capacity
        self.runs_max = runs_max
        self.holders: dict[tuple[SlotClaim, int], Holder] = {}
        self.extra_requests: set[str] = set()
        self.free = Headroom.of(capacity, runs_max)
        self.surplus = self.given_up = self.busy_slots = 0
        self.owing: dict[Holder, None] = {}
        self._lenders: dict[Holder, None] = {}
        self._clock = clock
        self._busy_s = self._counted_at = 0.0

    def resize(self, capacity: Capacity) -> None:
        self.free.slots += capacity.slots - self.capacity.slots
        self.capacity = capacity

    def take(self, claim: SlotClaim, attempt: int, *, is_extra: bool = False) -> Holder:
        """Reserve the resources for an attempt, which must fit. Lent slots are used first."""
        need = reserved(claim.need, self.capacity)
        devices = self.free.pick(need.gpus, claim.recent) if need.gpus else ()
        stacks = self.find_lent_slots(claim.name)[: need.slots]
        stacks += [[] for _ in range(need.slots - len(stacks))]
        holder = Holder(claim, attempt, need, devices, stacks, is_owing=is_extra, is_extra=is_extra)
        for stack in stacks:
            stack.append(holder)
        self.holders[claim, attempt] = holder
        self._count(holder, 1)
        return holder

    def release(self, holder: Holder) -> None:
        """Remove a holder. An ordinary holder that frees a slot repays the oldest extra slot."""
        self._count(holder, -1)
        del self.holders[holder.claim, holder.attempt]
        for stack in holder.stacks:
            if len(stack) > 1 and stack[0] is holder:
                with self.changing(stack[1]):  # The borrower now owns the slot.
                    del stack[0]
            else:
                stack.remove(holder)
        if self.owing and not holder.is_extra and not all(holder.stacks):
            with self.changing(next(iter(self.owing))) as debtor:
                debtor.is_owing = False

    @contextmanager
    def changing(self, holder: Holder) -> Iterator[Holder]:
        """Let the block change a holder, and update the totals. The block must not await."""
        self._count(holder, -1)
        yield holder
        self._count(holder, 1)

    def _count(self, holder: Holder, sign: int) -> None:
        """Add a holder to all totals if `sign` is 1, or subtract it if `sign` is -1."""
        now = self._clock()
        self._busy_s += self.busy_slots * (now - self._counted_at)
        self._counted_at = now
        borrowed = sum(stack[0] is not holder for stack in holder.stacks)
        surplus = sign * (holder.granted - holder.given_up - borrowed - holder.is_owing)
        self.surplus += surplus
        self.free.slots -= surplus
        self.free.subtract(holder.need, holder.devices, sign)
        self.given_up += sign * holder.given_up
        self.busy_slots += sign * holder.busy_slots
        holder.claim.begun += sign
        holder.claim.throttled += sign * bool(holder.given_up)
        for index, is_listed in ((self.owing, holder.is_owing), (self._lenders, holder.awaited)):
            if is_listed and sign > 0:
                index[holder] = None
            elif is_listed:
                del index[holder]

    def list_awaited(self) -> list[str]:
        """Return the jobs that attempts on this node are waiting for."""
        return [job for lender in self._lenders for job in lender.awaited]

    def find_lent_slots(self, job: str) -> list[list[Holder]]:
        """Return the stacks of the slots that a job may borrow from the tasks that wait for it."""
        lenders = (lender for lender in self._lenders if job in lender.awaited)
        return [stack for lender in lenders for stack in lender.stacks if stack[-1] is lender]

    def left_by_runs(self, only: Container[str] | None = None) -> Headroom:
        """Return the node's resources, minus those of all runs, or of the runs named in `only`."""
        free = Headroom.of(self.capacity, self.runs_max)
        for holder in self.holders.values():
            if holder.need.is_run and (only is None or holder.claim.name in only):
                free.subtract(holder.need, holder.devices)
        return free

    def taken(self) -> Reserved:
        """Return the busy slots, and the reserved memory and GPUs."""
        memory_bytes = self.capacity.memory_bytes - self.free.memory_bytes
        return Reserved(self.busy_slots, memory_bytes, tuple(GPU - free for free in self.free.gpus))

    def busy_s(self) -> float:
        """Return the total busy time of all slots since this node started, in seconds."""
        return self._busy_s + self.busy_slots * (self._clock() - self._counted_at)

    def count_busy_by_attempt(self) -> dict[tuple[str, int], int]:
        """Return each holder's busy slots, by its job and attempt number."""
        holders = self.holders.values()
        return {(holder.claim.name, holder.attempt): holder.busy_slots for holder in holders}

    def describe(self, waiting_job: str, *, only_runs: bool = False) -> str:
        """Describe the jobs that hold the most slots, to explain why a job receives none."""
        by_job: dict[str, list[Holder]] = {}
        for holder in self.holders.values():
            need = holder.need
            if need.is_run if only_runs else holder.slots or need.memory_bytes or need.gpus:
                by_job.setdefault(holder.claim.name, []).append(holder)
        ranked = sorted(by_job.values(), key=lambda group: -sum(holder.slots for holder in group))
        texts = [_describe_job(holders, waiting_job) for holders in ranked[:HOLDERS_SHOWN_MAX]]
        more = len(ranked) - len(texts)
        return ", ".join(texts) + (f" and {more} more" if more else "")


def _describe_job(holders: list[Holder], waiting_job: str) -> str:
    slots = sum(holder.slots for holder in holders)
    facts = ["a run" if holders[0].need.is_run else plural(slots, "slot")]
    if memory_bytes := sum(holder.need.memory_bytes for holder in holders):
        facts.append(f"memory={memory_bytes >> 20}M")
    if gpus := sum(holder.need.gpus for holder in holders):
        facts.append(f"gpus={gpus / GPU:g}")
    if awaited := [name for holder in holders for name in holder.awaited]:
        facts.append(
            "waiting for " + ("this job" if waiting_job in awaited else f"job {awaited[0]}")
        )
    return f"job {holders[0].claim.name} ({', '.join(facts)})"
