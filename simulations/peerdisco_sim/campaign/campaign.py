"""A campaign: many seeds, or many kept schedules, judged as a whole.

A campaign fails when any run does, when a second run of the same schedule in another process
under another hash seed gives another digest, and, when it is large enough to expect it, when a
kind of fault or a knob was never used, a rare branch never reached, or a hundredth of all
histories not decided.
"""

from __future__ import annotations

import itertools
import os
import secrets
import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from peerdisco.host.allowance import allowed_cores
from peerdisco_sim.campaign.execute import check
from peerdisco_sim.campaign.result import Result, undecided, unreached, untrusting, unused
from peerdisco_sim.campaign.runner import Run, differing, run_all
from peerdisco_sim.campaign.swarm import DURATION_S, generate
from peerdisco_sim.run.schedule import BadSchedule, Schedule, read_schedule
from peerdisco_sim.scenarios import SCENARIOS
from peerdisco_sim.workloads import WORKLOADS

UNUSED_SEEDS_MIN, UNREACHED_SEEDS_MIN = 60, 200
"""From so many seeds on, a fault or a knob that was never used, and a rare branch that was never
reached, cannot be chance."""

_PACKED = Path(__file__).parents[1] / "corpus"
CORPUS = _PACKED if _PACKED.is_dir() else Path(__file__).parents[2] / "corpus"
"""The schedules that are kept: a wheel has them within the package, a checkout beside it."""


@dataclass(slots=True)
class Campaign:
    """The result of a campaign.

    Attributes:
        results: Of all runs, in the order in which they ended.
        repeated: How many were run a second time elsewhere.
        problems: Problems of the campaign as a whole, a line each.
        wall_s: How long it took.
        is_drawn: Whether the schedules were drawn by the swarm, which must use everything.
    """

    results: list[Result] = field(default_factory=list)
    repeated: int = 0
    problems: Sequence[str] = ()
    wall_s: float = 0.0
    is_drawn: bool = True

    @property
    def failed(self) -> bool:
        """Whether anything was wrong."""
        return bool(self.problems) or any(result.violations for result in self.results)

    def uncovered(self) -> list[str]:
        """What so many runs should have used, reached and decided, and did not."""
        if not self.results:
            return ["no run has finished"]
        lines = []
        if self.is_drawn and len(self.results) >= UNUSED_SEEDS_MIN:
            lines += unused(self.results) + untrusting(self.results)
        if self.is_drawn and len(self.results) >= UNREACHED_SEEDS_MIN:
            lines += unreached(self.results)
        return lines + undecided(self.results)


def swarm_run(seed: int, *, duration_s: float = DURATION_S, nodes: int | None = None) -> Run:
    """The run of a seed."""
    schedule = generate(seed, WORKLOADS, duration_s=duration_s, nodes=nodes)
    replay = f"peerdisco simulate run --swarm --seed {seed}"
    if duration_s != DURATION_S:
        replay += f" --duration {duration_s}"
    if nodes is not None:
        replay += f" --nodes {nodes}"
    return Run(schedule, f"seed {seed}", replay)


def scenario_runs(name: str, first: int, number: int, nodes: int | None = None) -> Iterator[Run]:
    """The runs of a scenario under that many seeds, counting up."""
    scenario = SCENARIOS[name]
    size = nodes or scenario.nodes
    for seed in range(first, first + number):
        replay = f"peerdisco simulate run --scenario {name} --nodes {size} --seed {seed}"
        schedule = msgspec.structs.replace(scenario, seed=seed, nodes=size)
        yield Run(schedule, f"{name}, seed {seed}", replay)


def file_run(path: Path) -> Run:
    """The run of a file. Raises BadSchedule or OSError."""
    try:
        schedule = read_schedule(path)
        check(schedule)
    except BadSchedule as error:
        raise BadSchedule(f"{path}: {error}") from None
    return Run(schedule, path.name, f"peerdisco simulate replay {shlex.quote(_shown(path))}")


def corpus_runs(directory: Path = CORPUS) -> list[Run]:
    """The runs of all kept schedules. Raises BadSchedule or OSError."""
    return [file_run(path) for path in sorted(directory.glob("*.json"))]


def run_campaign(
    runs: Iterable[Run],
    *,
    processes: int,
    repeat_share: float = 0.0,
    until: float | None = None,
    show: Callable[[Result], None] = lambda _: None,
    keep: Path | None = None,
    is_drawn: bool = False,
) -> Campaign:
    """Run all jobs and judge them.

    Args:
        runs: What to run; may be endless when `until` is given.
        processes: How many at a time.
        repeat_share: Which share is run a second time elsewhere; at least one if not 0.
        until: A time of `time.monotonic` after which nothing new begins.
        show: Called with each result.
        keep: A directory for the schedules of runs that failed.
        is_drawn: See Campaign.

    Raises OSError before the first run when the directory cannot be made.
    """
    began = time.monotonic()
    if keep is not None:
        keep.mkdir(parents=True, exist_ok=True)
    campaign = Campaign(is_drawn=is_drawn)
    begun: dict[str, Run] = {}

    def noted() -> Iterator[Run]:
        for run in runs:
            if until is not None and time.monotonic() > until:
                return
            begun[run.label] = run
            yield run

    for result in run_all(noted(), processes=processes):
        campaign.results.append(result)
        show(result)
        if result.violations and keep is not None:
            _keep(keep, begun[result.label].schedule, result)
    if repeat_share:
        every = max(1, round(1 / repeat_share))
        chosen = [(begun[each.label], each) for each in campaign.results[::every]]
        campaign.repeated = len(chosen)
        campaign.problems = differing(chosen)
    campaign.problems = [*campaign.problems, *campaign.uncovered()]
    campaign.wall_s = time.monotonic() - began
    return campaign


def swarm_runs(
    first: int, number: int | None, *, duration_s: float = DURATION_S, nodes: int | None = None
) -> Iterator[Run]:
    """The runs of that many seeds, counting up; without end when `number` is None."""
    seeds = itertools.count(first) if number is None else range(first, first + number)
    return (swarm_run(seed, duration_s=duration_s, nodes=nodes) for seed in seeds)


def any_seed() -> int:
    """A random seed."""
    return secrets.randbelow(1 << 40)


def processors() -> int:
    """How many runs may run at a time on this machine."""
    return allowed_cores()


def _keep(directory: Path, schedule: Schedule, result: Result) -> None:
    why = f"{result.violations[0].name}: {result.violations[0].line()}"[:200]
    name = result.label.replace(" ", "-").removesuffix(".json")
    named = msgspec.structs.replace(schedule, why=why)
    (directory / f"{name}.json").write_bytes(named.encode())


def _shown(path: Path) -> str:
    return os.path.relpath(path) if path.is_relative_to(Path.cwd()) else str(path)
