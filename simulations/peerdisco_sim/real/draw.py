"""Generates random schedules for real daemons, with fewer faults than simulated runs have.

Each seed uses a different mix of the faults that apply to real processes. Concurrent faults always
spare a majority of the nodes, because a cluster is not required to survive more.
"""

import random
from collections.abc import Iterator

from peerdisco_sim.real.inflict import IMPOSSIBLE
from peerdisco_sim.run.faults import FAULTS
from peerdisco_sim.run.schedule import Fault, Schedule, Value

GAP_S = (1.5, 4.0)
LASTS_S = (1.0, 6.0)
WEIGHTS = {
    "kill": 6,
    "power_cut": 5,
    "stop": 1,
    "pause": 4,
    "partition": 4,
    "one_way": 3,
    "cut_link": 2,
    "swizzle": 1,
    "degrade": 2,
    "bad_link": 2,
    "disk_full": 1,
    "disk_low": 1,
    "disk_error": 2,
    "bit_rot": 3,
}
WORKER_GAP_S = (1.0, 4.0)
WORKER_WEIGHTS = {
    "worker_kill": 8,
    "worker_crash": 1,
    "worker_hang": 1,
    "mover_crash": 2,
    "mover_hang": 2,
}
"""The relative frequencies of worker and mover faults. These stop no node, so they are extra."""
TARGETS = {"any": 5, "coordinator": 4, "follower": 2, "worker": 2}


def draw_schedule(seed: int, nodes: int, duration_s: float) -> Schedule:
    """Generate a seed's random schedule of faults for real daemons."""
    draws = random.Random(f"{seed}/real/schedule")
    kinds = [kind for kind in WEIGHTS if draws.random() < 0.75] or ["kill"]
    faults: list[Fault] = []
    busy_until: list[float] = []
    at = draws.uniform(*GAP_S)
    while at < duration_s:
        busy_until = [until for until in busy_until if until > at]
        if len(busy_until) < max(1, (nodes - 1) // 2):
            kind = draws.choices(kinds, [WEIGHTS[kind] for kind in kinds])[0]
            lasts = round(draws.uniform(*LASTS_S), 2)
            faults.append(Fault(round(at, 2), kind, _target(draws, kind), _params(kind, lasts)))
            busy_until.append(at + lasts)
        at += draws.uniform(*GAP_S)
    faults += _worker_faults(random.Random(f"{seed}/real/workers"), duration_s)
    faults.sort(key=lambda fault: fault.at)
    return Schedule(seed=seed, nodes=nodes, duration_s=duration_s, faults=tuple(faults))


def _worker_faults(draws: random.Random, duration_s: float) -> Iterator[Fault]:
    at = draws.uniform(*WORKER_GAP_S)
    while at < duration_s:
        kind = draws.choices(list(WORKER_WEIGHTS), list(WORKER_WEIGHTS.values()))[0]
        yield Fault(round(at, 2), kind, "all", _params(kind, round(draws.uniform(*LASTS_S), 2)))
        at += draws.uniform(*WORKER_GAP_S)


def _target(draws: random.Random, kind: str) -> str:
    if not FAULTS[kind].needs_target:
        return ""
    if kind in ("partition", "swizzle"):
        return "minority"
    return draws.choices(list(TARGETS), list(TARGETS.values()))[0]


def _params(kind: str, lasts: float) -> dict[str, Value]:
    return {name: lasts for name in ("back_s", "for_s") if name in FAULTS[kind].params}


assert not {*WEIGHTS, *WORKER_WEIGHTS} & set(IMPOSSIBLE)
assert {*WEIGHTS, *WORKER_WEIGHTS} < set(FAULTS)
