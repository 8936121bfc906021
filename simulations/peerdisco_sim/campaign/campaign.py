"""Runs a campaign, which is a set of simulations that pass or fail as a whole.

Each simulation is defined by a random seed or by a saved fault schedule.

A campaign fails if any run fails, or if a second run of the same schedule, in another process and
under another hash seed, has a different digest. A campaign that is large enough also fails if a
kind of fault or a setting was never used, a rare branch was never reached, or one percent of all
histories were undecided.
"""

import itertools
import os
import secrets
import shlex
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from peerdisco_sim.campaign.execute import check
from peerdisco_sim.campaign.result import (
    Result,
    check_machine_losses,
    check_undecided,
    list_unreached,
    list_unused,
)
from peerdisco_sim.campaign.runner import Run, find_digest_mismatches, run_all
from peerdisco_sim.campaign.swarm import DURATION_S, generate
from peerdisco_sim.run.schedule import BadSchedule, Schedule, read_schedule
from peerdisco_sim.scenarios import SCENARIOS
from peerdisco_sim.workloads import WORKLOADS

UNUSED_SEEDS_MIN, UNREACHED_SEEDS_MIN = 60, 200
"""The minimum campaign sizes at which an unused fault or an unreached branch is a failure."""

_PACKED = Path(__file__).parents[1] / "corpus"
CORPUS = _PACKED if _PACKED.is_dir() else Path(__file__).parents[2] / "corpus"
"""The saved schedules: inside the package in a wheel, next to it in a checkout."""


@dataclass(slots=True)
class Campaign:
    """The results of all runs of a campaign, and the problems of the campaign as a whole.

    Attributes:
        results: The results of the runs, in order of completion.
        repeated: The number of runs that were repeated in another interpreter.
        problems: Failures of the campaign as a whole, one line each.
        is_drawn: Whether the schedules were drawn by the swarm, and so must reach full coverage.
    """

    results: list[Result] = field(default_factory=list)
    repeated: int = 0
    problems: Sequence[str] = ()
    wall_s: float = 0.0
    is_drawn: bool = True

    @property
    def failed(self) -> bool:
        return bool(self.problems) or any(result.violations for result in self.results)

    def uncovered(self) -> list[str]:
        """Describe the gaps in this campaign's test coverage.

        Only gaps that a campaign of this size should not have are reported.
        """
        if not self.results:
            return ["no run has finished"]
        lines = []
        if self.is_drawn and len(self.results) >= UNUSED_SEEDS_MIN:
            lines += list_unused(self.results) + check_machine_losses(self.results)
        if self.is_drawn and len(self.results) >= UNREACHED_SEEDS_MIN:
            lines += list_unreached(self.results)
        return lines + check_undecided(self.results)


def swarm_run(seed: int, *, duration_s: float = DURATION_S, nodes: int | None = None) -> Run:
    """Generate the random fault schedule for a seed, and return it as a `Run`."""
    schedule = generate(seed, WORKLOADS, duration_s=duration_s, nodes=nodes)
    replay = f"peerdisco simulate run --swarm --seed {seed}"
    if duration_s != DURATION_S:
        replay += f" --duration {duration_s}"
    if nodes is not None:
        replay += f" --nodes {nodes}"
    return Run(schedule, f"seed {seed}", replay)


def scenario_runs(name: str, first: int, number: int, nodes: int | None = None) -> Iterator[Run]:
    """Yield the runs of a scenario for `number` consecutive seeds, starting at `first`."""
    scenario = SCENARIOS[name]
    size = nodes or scenario.nodes
    for seed in range(first, first + number):
        replay = f"peerdisco simulate run --scenario {name} --nodes {size} --seed {seed}"
        schedule = msgspec.structs.replace(scenario, seed=seed, nodes=size)
        yield Run(schedule, f"{name}, seed {seed}", replay)


def file_run(path: Path) -> Run:
    """Read and check a schedule file, and return it as a `Run`. Raises BadSchedule or OSError."""
    try:
        schedule = read_schedule(path)
        check(schedule)
    except BadSchedule as error:
        raise BadSchedule(f"{path}: {error}") from None
    return Run(schedule, path.name, f"peerdisco simulate replay {shlex.quote(_display_path(path))}")


def corpus_runs(directory: Path = CORPUS) -> list[Run]:
    """Return a `Run` for each schedule file in `directory`. Raises BadSchedule or OSError."""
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
    """Execute all runs, each in its own process, and return the campaign's result.

    No run starts after `until`, a `time.monotonic` value. If `until` is set, `runs` may be endless.
    To verify determinism, the fraction `repeat_share` of the runs is repeated in another
    interpreter: at least one run, unless the fraction is 0. The schedules of failed runs are saved
    in the directory `keep`.

    Raises OSError before the first run if that directory cannot be created.
    """
    began = time.monotonic()
    if keep is not None:
        keep.mkdir(parents=True, exist_ok=True)
    campaign = Campaign(is_drawn=is_drawn)
    started_runs: dict[str, Run] = {}

    def start_until_deadline() -> Iterator[Run]:
        for run in runs:
            if until is not None and time.monotonic() > until:
                return
            started_runs[run.label] = run
            yield run

    for result in run_all(start_until_deadline(), processes=processes):
        campaign.results.append(result)
        show(result)
        if result.violations and keep is not None:
            _save_failed_schedule(keep, started_runs[result.label].schedule, result)
    if repeat_share:
        every = max(1, round(1 / repeat_share))
        chosen = [
            (started_runs[finished.label], finished) for finished in campaign.results[::every]
        ]
        campaign.repeated = len(chosen)
        campaign.problems = find_digest_mismatches(chosen)
    campaign.problems = [*campaign.problems, *campaign.uncovered()]
    campaign.wall_s = time.monotonic() - began
    return campaign


def swarm_runs(
    first: int, number: int | None, *, duration_s: float = DURATION_S, nodes: int | None = None
) -> Iterator[Run]:
    """Yield a `Run` for each of `number` consecutive seeds, starting at `first`.

    If `number` is None, the sequence is endless.
    """
    seeds = itertools.count(first) if number is None else range(first, first + number)
    return (swarm_run(seed, duration_s=duration_s, nodes=nodes) for seed in seeds)


def any_seed() -> int:
    """Return a random seed."""
    return secrets.randbelow(1 << 40)


def _save_failed_schedule(directory: Path, schedule: Schedule, result: Result) -> None:
    why = f"{result.violations[0].name}: {result.violations[0].line()}"[:200]
    name = result.label.replace(" ", "-").removesuffix(".json")
    (directory / f"{name}.json").write_bytes(msgspec.structs.replace(schedule, why=why).encode())


def _display_path(path: Path) -> str:
    return os.path.relpath(path) if path.is_relative_to(Path.cwd()) else str(path)
