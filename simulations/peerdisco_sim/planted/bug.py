"""Defines `Bug`, a deliberately injected bug, with helpers to inject it and to expose it."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import msgspec

from peerdisco_sim.campaign.swarm import generate
from peerdisco_sim.run.schedule import Fault, Schedule, Value, WorkloadSpec
from peerdisco_sim.workloads import WORKLOADS

DURATION_S = 45.0
NO_FAULTS = ("none",)
"""Pass this as `kinds` to `focus_schedule` to drop all randomly generated faults."""


@dataclass(frozen=True, slots=True)
class Bug:
    """A deliberate bug, with the rules that must detect it and a schedule that exposes it.

    Attributes:
        expected: Prefixes of the rules that may report it.
        plant: Patches the product. This is never undone, so it is called in a forked process.
        schedule: Makes a seed's schedule, with a workload that the bug affects. The general
            `swarm_schedule` takes more seeds.
    """

    name: str
    expected: Sequence[str]
    plant: Callable[[], None]
    schedule: Callable[[int], Schedule]

    def is_found_by(self, rules: Sequence[str]) -> bool:
        """Return True if any of the violated `rules` is expected to report this bug."""
        return any(rule.startswith(start) for rule in rules for start in self.expected)


def bug(*expected: str, schedule: Callable[[int], Schedule]) -> Callable[[Callable[[], None]], Bug]:
    """Return a decorator that turns a bug-planting function into a `Bug` with the same name.

    `expected` contains the prefixes of the rules that must report the bug.
    """
    return lambda plant: Bug(plant.__name__.replace("_", "-"), expected, plant, schedule)


def put(owner: Any, name: str, wrong: Any) -> None:
    """Replace the existing attribute `name` of a class or module with the buggy version `wrong`."""
    assert hasattr(owner, name), f"{owner} has no {name}: the product has changed"
    setattr(owner, name, wrong)


def replaces(owner: Any, name: str) -> Callable[[Any], None]:
    """Return a decorator that calls `put` with the decorated function."""
    return partial(put, owner, name)


def swarm_schedule(seed: int) -> Schedule:
    """Return the schedule that `simulate run --swarm` runs for a seed."""
    return generate(seed, WORKLOADS)


def with_work(*kinds: str) -> Callable[[int], Schedule]:
    """Return a function that generates a random schedule with only the given workloads.

    The function takes a seed.
    """
    return lambda seed: focus_schedule(seed, work={kind: {} for kind in kinds})


def focus_schedule(
    seed: int,
    *,
    work: Mapping[str, Mapping[str, Value]],
    kinds: Sequence[str] = (),
    faults: Sequence[Fault] = (),
    knobs: Mapping[str, Value] | None = None,
    network: Mapping[str, float] | None = None,
    nodes: int | None = None,
    duration_s: float = DURATION_S,
) -> Schedule:
    """Generate a seed's random schedule, adjusted to reveal a particular bug more often.

    `work` (workloads with their parameters), `network` and `nodes` replace the generated values.
    `faults` and `knobs` are added to the generated ones. If `kinds` is given, generated faults of
    other kinds are dropped.
    """
    drawn = generate(seed, work, duration_s=duration_s, nodes=nodes)
    kept = [fault for fault in drawn.faults if not kinds or fault.kind in kinds]
    return msgspec.structs.replace(
        drawn,
        workloads=tuple(WorkloadSpec(kind, dict(params)) for kind, params in work.items()),
        faults=tuple(sorted([*kept, *faults], key=lambda fault: fault.at)),
        knobs={**drawn.knobs, **(knobs or {})},
        network=drawn.network if network is None else dict(network),
    )
