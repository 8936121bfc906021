"""Plans the faults for each row of the results table, and computes the ideal run time.

Pure: it does no I/O and reads no clock.
"""

import math
import random
from collections.abc import Sequence
from typing import NamedTuple

from failures_parts.programs.program import JOBS, MACHINES, SLOTS, TASK_S, TASKS

ROWS = {
    "none": "No fault",
    "worker": "A worker",
    "first": "The first machine",
    "program": "The program's machine",
    "split": "A 30-second split",
    "replace": "A machine replaced every ten seconds",
    "power": "A power cut of all machines",
    "two": "Two of three lost for good",
}
REPAIRED = "two"
"""The row in which peerdisco needs an operator, and which `behind_peer_s` therefore leaves out."""
RANDOM = "random"
"""The name for runs that lose a random machine at a random time, instead of a planned fault."""

OUTAGE_S = {"lose": math.inf, "split": 30.0, "replace": 0.0, "power": 5.0}
"""For each kind of fault, how long the cluster lacks the machine."""
APPEND_S = 2.0
"""A real run ends about this long after the ideal schedule, and faults must also hit its append."""
REPLACE_INTERVAL_S = 10.0
REPLACEMENTS_MAX = 30
NUMBERS = tuple(str(number) for number in range(MACHINES))


class Fault(NamedTuple):
    """A fault of one machine, `at` seconds after the start of the first task.

    The target is a machine's number, or one of the roles that `assign_roles` returns.
    """

    at: float
    kind: str
    target: str


def plan_faults(row: str, seed: int, round_number: int) -> list[Fault]:
    """Return the faults of a run in order of time. They are the same for every system."""
    draw = random.Random(f"{seed} {row} {round_number}")
    length_s = compute_ideal_s([])
    if row == RANDOM:
        return [Fault(draw.uniform(0, length_s + APPEND_S), "lose", draw.choice(NUMBERS))]
    at = draw.uniform(length_s / 3, 2 * length_s / 3)
    first_replacement_at = at - length_s / 3 + TASK_S
    return {
        "none": [],
        "worker": [Fault(at, "lose", "worker")],
        "first": [Fault(at, "lose", "first")],
        "program": [Fault(at, "lose", "program")],
        "split": [Fault(at, "split", ("worker", "first", "program")[round_number % 3])],
        "replace": [
            Fault(first_replacement_at + number * REPLACE_INTERVAL_S, "replace", "worker")
            for number in range(REPLACEMENTS_MAX)
        ],
        "power": [Fault(at, "power", number) for number in NUMBERS],
        "two": [Fault(at, "lose", "first"), Fault(at, "lose", "second")],
    }[row]


def assign_roles(program: int) -> dict[str, int]:
    """Map each role that a fault can target, such as `worker`, to a machine number.

    `program` is the number of the machine that runs the program.
    """
    worker = max(number for number in range(1, MACHINES) if number != program)
    second = min(number for number in range(1, MACHINES) if number != worker)
    roles = {"first": 0, "second": second, "program": program, "worker": worker}
    return roles | {number: int(number) for number in NUMBERS}


def compute_ideal_s(faults: Sequence[Fault]) -> float:
    """Return how long the jobs would take on an ideal system that suffers these faults.

    An ideal system notices faults at once, and loses only the tasks that were running.

    Nothing but the sleeping takes time, and a machine works from the moment that it is back.
    """
    targets = list(dict.fromkeys(fault.target for fault in faults))
    targets += [""] * (MACHINES - len(targets))
    slots = [[fault for fault in faults if fault.target == target] for target in targets] * SLOTS
    now = 0.0
    for _ in range(JOBS):
        free_at = [now] * len(slots)
        for _ in range(TASKS):
            ends = [_compute_end(*slot) for slot in zip(free_at, slots, strict=True)]
            now = min(ends)
            free_at[ends.index(now)] = now
    return now


def _compute_end(start: float, faults: Sequence[Fault]) -> float:
    """Return the earliest time at which a task can finish, given its machine's faults.

    The task can begin at the time `start`, and begins again after each outage that interrupts it.
    """
    for fault in faults:
        if fault.at < start + TASK_S:
            start = max(start, fault.at + OUTAGE_S[fault.kind])
    return start + TASK_S
