"""`Loans`: tracks which attempts occupy a node's slots, and which jobs may borrow the slots.

A task that waits for jobs that it submitted lends them its slots. Otherwise a node full of waiting
tasks could never run those jobs. Each slot therefore has a stack of attempts. Only the top attempt
can lend the slot again, and the slot is free once all of them have ended.

A loan is never recalled. If the lender's wait ends first, it shares the slot until the borrower
ends. Memory and GPUs are not lent, because the waiting process still uses them.

This module is pure, and is used by `slots.py`.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass, field

from peerdisco.messages import GPU, Capacity, Resources
from peerdisco.node.coordination.agent.headroom import Devices, Headroom
from peerdisco_common.plural import plural

HOLDERS_SHOWN_MAX = 3


@dataclass(slots=True, eq=False)
class Seat:
    """The resources that are reserved for one attempt.

    Attributes:
        attempt: The attempt's number. It is None until the attempt starts to use the resources.
        slots: One list for each slot that the attempt occupies. The list holds this reservation,
            and those of any attempts that have lent or borrowed the same slot.
    """

    job: str
    need: Resources
    devices: Devices
    attempt: int | None = None
    slots: list[list[Seat]] = field(default_factory=list, repr=False)


class Loans:
    """Tracks which attempts occupy one node's slots, and which slots are lent.

    A task can submit jobs and wait for them. While it waits, those jobs may use its slots.

    Attributes:
        borrowed: The number of slots that attempts have borrowed from waiting tasks.
    """

    def __init__(self) -> None:
        self.borrowed = 0
        self._seats: dict[Seat, None] = {}
        self._awaited: dict[Seat, tuple[str, ...]] = {}

    def waits(self, job: str, attempt: int, awaited: tuple[str, ...]) -> None:
        """Record the jobs that an attempt is now waiting for, replacing any earlier record."""
        for seat in self._seats:
            if (seat.job, seat.attempt) == (job, attempt):
                self._awaited.pop(seat, None)
                if awaited:
                    self._awaited[seat] = awaited

    def is_lending(self, job: str, attempt: int) -> bool:
        return any((seat.job, seat.attempt) == (job, attempt) for seat in self._awaited)

    def frees_slot(self, job: str, attempt: int) -> bool:
        """Return True if an attempt has a slot that it shares with no lender and no borrower."""
        seats = (seat for seat in self._seats if (seat.job, seat.attempt) == (job, attempt))
        return any(len(stack) == 1 for seat in seats for stack in seat.slots)

    def awaited(self) -> list[str]:
        """Return the jobs that attempts on this node are waiting for."""
        return [job for jobs in self._awaited.values() for job in jobs]

    def offered(self, job: str) -> int:
        """Return how many slots a job could borrow from tasks that are waiting for it to end."""
        return len(self._find_lendable_slots(job))

    def _find_lendable_slots(self, job: str) -> list[list[Seat]]:
        lenders = (seat for seat, jobs in self._awaited.items() if job in jobs)
        return [stack for seat in lenders for stack in seat.slots if stack[-1] is seat]

    def enter(self, seat: Seat) -> int:
        """Assign slots to an attempt, and return how many of them are borrowed.

        `seat` describes the attempt's reservation.

        A task that waits for a job lends its slots to that job. Such slots are assigned first.
        """
        lent = self._find_lendable_slots(seat.job)[: seat.need.slots]
        seat.slots = lent + [[] for _ in range(seat.need.slots - len(lent))]
        for stack in seat.slots:
            stack.append(seat)
        self._seats[seat] = None
        self.borrowed += len(lent)
        return len(lent)

    def leave(self, seat: Seat) -> int:
        """Remove an attempt from its slots, and return how many of them stay occupied.

        `seat` describes the attempt's reservation.

        A slot stays occupied if another attempt shares it, because one lent the slot to the other.
        """
        del self._seats[seat]
        self._awaited.pop(seat, None)
        for stack in seat.slots:
            stack.remove(seat)
        staying = sum(map(bool, seat.slots))
        self.borrowed -= staying
        return staying

    def left_by_runs(
        self, capacity: Capacity, runs_max: int, only: Container[str] | None = None
    ) -> Headroom:
        """Return the node's resources, minus those reserved by runs (whole-program jobs).

        If `only` is given, only the runs with these names are subtracted.
        """
        free = Headroom.of(capacity, runs_max)
        for seat in self._seats:
            if seat.need.is_run and (only is None or seat.job in only):
                free.take_exactly(seat.need, seat.devices)
        return free

    def holders(self, job: str, *, only_runs: bool = False) -> str:
        """Describe the jobs that occupy the most slots, to explain why `job` receives none."""
        by_job: dict[str, list[Seat]] = {}
        for seat in self._seats:
            holds_resources = seat.need.slots or seat.need.memory_bytes or seat.need.gpus
            if seat.need.is_run if only_runs else holds_resources:
                by_job.setdefault(seat.job, []).append(seat)
        ranked = sorted(by_job.values(), key=lambda seats: -sum(seat.need.slots for seat in seats))
        texts = [self._describe_seats(seats, job) for seats in ranked[:HOLDERS_SHOWN_MAX]]
        more = len(ranked) - len(texts)
        return ", ".join(texts) + (f" and {more} more" if more else "")

    def _describe_seats(self, seats: list[Seat], job: str) -> str:
        needs = [seat.need for seat in seats]
        facts = ["a run" if needs[0].is_run else plural(sum(need.slots for need in needs), "slot")]
        if memory_bytes := sum(need.memory_bytes for need in needs):
            facts.append(f"memory={memory_bytes >> 20}M")
        if gpus := sum(need.gpus for need in needs):
            facts.append(f"gpus={gpus / GPU:g}")
        if awaited := [name for seat in seats for name in self._awaited.get(seat, ())]:
            facts.append("waiting for " + ("this job" if job in awaited else f"job {awaited[0]}"))
        return f"job {seats[0].job} ({', '.join(facts)})"
