"""Aims faults at the steps that a program has taken in a trial without faults.

Pure: it does no I/O and reads no clock.
"""

import enum
import random
import re
from collections.abc import Sequence

import msgspec

from peerdisco.client.errors import BadInput
from peerdisco_common.grouping import group_by


class FaultKind(enum.StrEnum):
    """What fails in a trial."""

    WORKER = "worker"
    COORDINATOR = "coordinator"
    PROGRAM = "program"
    ALL = "all"
    NIGHT = "night"


_PHRASES = {
    FaultKind.WORKER: "a worker's node is lost",
    FaultKind.COORDINATOR: "the coordinator is lost",
    FaultKind.PROGRAM: "the program's node is lost",
    FaultKind.ALL: "all nodes are lost",
    FaultKind.NIGHT: "the run fails",
}
DURING_JOBS = (FaultKind.WORKER, FaultKind.COORDINATOR)


class Place(msgspec.Struct, frozen=True):
    """Identifies a step in every trial, even if threads change the order of the steps.

    Attributes:
        night: The number of the night, or 0 without a schedule.
        kind, stack: Those of the step's `Event`.
        occurrence: How often the same lines have already taken such a step in this night.
    """

    night: int
    kind: str
    stack: tuple[str, ...]
    occurrence: int = 0


class Step(msgspec.Struct, frozen=True):
    """A job, a finished write, or the end of the program."""

    number: int
    place: Place
    subject: str

    @property
    def is_job(self) -> bool:
        """Whether the step submits a job."""
        return self.place.kind == "submit"

    def __str__(self) -> str:
        place = self.place
        text = f"during the job {self.subject}" if self.is_job else f'after "{self.subject}"'
        if place.kind == "end":
            text = "after the program's last line"
        details = [" > ".join(place.stack), f"night {place.night}" if place.night else ""]
        return f"{text} ({', '.join(filter(None, details))})" if any(details) else text


class Fault(msgspec.Struct, frozen=True):
    """A fault, and the step at which it strikes."""

    kind: FaultKind
    step: Step

    @property
    def name(self) -> str:
        """The value of `--fault` that selects this fault."""
        return f"{self.kind}:{self.step.number}"

    def __str__(self) -> str:
        return f"{_PHRASES[self.kind]} {self.step}"


def plan_faults(steps: Sequence[Step], nights: int, seed: int) -> list[Fault]:
    """Return the faults to inject, with those first that reveal the most.

    A restart after the last line repeats every side effect, and compares every request. A step that
    a loop or a later night repeats is struck only once, at an occurrence that the seed chooses.
    """
    rng = random.Random(seed)
    repeats = group_by(
        steps, lambda step: (step.place.kind, step.place.stack, re.sub(r"\d+", "", step.subject))
    )
    pauses = [group for group in repeats.values() if not group[0].is_job]
    pauses.sort(key=lambda group: group[0].place.kind != "end")
    jobs = [rng.choice(group) for group in repeats.values() if group[0].is_job]
    restarts = [Fault(FaultKind.PROGRAM, rng.choice(group)) for group in pauses]
    failures = [
        # Only a night that has a successor shows what happens when one run covers two nights.
        Fault(FaultKind.NIGHT, rng.choice([s for s in group if s.place.night < nights] or group))
        for group in pauses
        if nights
    ]
    workers = [Fault(FaultKind.WORKER, step) for step in jobs]
    others = [Fault(FaultKind.COORDINATOR, rng.choice(jobs))] if jobs else []
    if pauses:
        others.append(Fault(FaultKind.ALL, rng.choice(rng.choice(pauses[1:] or pauses))))
    # A program that stores a job's results by itself has no recorded write to strike after.
    writing = {group[0].place.stack for group in pauses if group[0].place.kind == "written"}
    restarts += [Fault(FaultKind.PROGRAM, step) for step in jobs if step.place.stack not in writing]
    return [*restarts[:1], *failures, *workers[:1], *others, *restarts[1:], *workers[1:]]


def choose_fault(steps: Sequence[Step], kind: FaultKind, number: int) -> Fault:
    """Return the fault that `--fault` names. Raises BadInput if it cannot strike at that step."""
    faults = [
        Fault(kind, step)
        for step in steps
        if kind is FaultKind.PROGRAM or step.is_job == (kind in DURING_JOBS)
    ]
    for fault in faults:
        if fault.step.number == number:
            return fault
    choices = "".join(f"\n  {fault.name}  {fault}" for fault in faults) or " none"
    raise BadInput(
        f"the fault `{kind}` cannot strike at step {number}, perhaps because the program has "
        f"changed. The choices are:{choices}"
    )
