"""Searches for a planted bug by running one seed after another until an expected rule fails.

The failing schedule is then run without the bug. If the rule fails again, the seed has found a
different problem, and does not count.
"""

from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace

from peerdisco_sim.campaign.result import Result
from peerdisco_sim.campaign.runner import Run, run_all
from peerdisco_sim.planted.bug import Bug
from peerdisco_sim.run.arena import Arena

SEEDS_MAX = 300
PAST_S = 1.0

LIKELY_SEEDS = {
    "figure-8": 17,
    "key-without-contributions": 8,
    "key-without-producers": 14,
    "lost-append": 4,
    "revenant": 5,
    "stale-consumer": 3,
    "stale-decision": 6,
    "unchecked-outputs": 13,
}
"""The seeds that last found the rarest bugs. Trying them first only saves time: if a change to the
product makes such a seed pass, the search continues with all the others."""


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The result of searching for the seed that exposes a planted bug.

    Attributes:
        seeds: The seed that found the bug; otherwise the number of seeds that were run.
        rule: The violated rule; empty when there was none.
    """

    bug: str
    seeds: int
    rule: str
    cpu_s: float

    def text(self) -> str:
        if not self.rule:
            return f"{self.bug}: NOT FOUND in {self.seeds} seeds, {self.cpu_s:.0f} CPU s"
        return f"{self.bug}: found by {self.rule!r}, seed {self.seeds}, {self.cpu_s:.0f} CPU s"


def search(
    bug: Bug,
    *,
    processes: int,
    seeds_max: int = SEEDS_MAX,
    show: Callable[[Result], None] = lambda _: None,
) -> SearchResult:
    """Run the seeds up to `seeds_max` with the bug planted, until one of them finds it."""
    cpu_s = 0.0
    seeds = 0
    with closing(run_all(_runs(bug, seeds_max, planted=True), processes=processes)) as results:
        for result in results:
            show(result)
            cpu_s += result.cpu_s
            seeds += 1
            rule = expected_rule(bug, result)
            if rule and not expected_rule(bug, _without_bug(bug, result)):
                return SearchResult(bug.name, result.seed, rule, cpu_s)
    return SearchResult(bug.name, seeds, "", cpu_s)


def run_planted(bug: Bug, seed: int) -> Result:
    """Run one seed with the bug planted."""
    return next(run_all([_run(bug, seed, planted=True)], processes=1))


def expected_rule(bug: Bug, result: Result) -> str:
    """Return the first violated rule that is expected to report the bug, or ""."""
    rules = [violation.name for violation in result.violations]
    return next((rule for rule in rules if bug.is_found_by([rule])), "")


def _without_bug(bug: Bug, failed: Result) -> Result:
    """Repeat a run without the planted bug, up to the time at which the bug was found."""
    until = _StopAt(failed.violations[0].at + PAST_S)
    run = replace(_run(bug, failed.seed, planted=False), watchers=(until,))
    return next(run_all([run], processes=1))


class _StopAt:
    """Stops a run at a given time."""

    def __init__(self, when: float) -> None:
        self._when = when

    def begin(self, arena: Arena) -> None:
        arena.world.at(self._when, lambda: arena.world.fail("stopped", "seen enough"))


def _runs(bug: Bug, seeds_max: int, *, planted: bool) -> Iterator[Run]:
    seeds = sorted(range(1, seeds_max + 1), key=lambda seed: seed != LIKELY_SEEDS.get(bug.name))
    return (_run(bug, seed, planted=planted) for seed in seeds)


def _run(bug: Bug, seed: int, *, planted: bool) -> Run:
    replay = f"peerdisco simulate planted --only {bug.name} --seed {seed}"
    label = f"{bug.name}, seed {seed}" + ("" if planted else ", without the bug")
    return Run(bug.schedule(seed), label, replay, prepare=bug.plant if planted else None)
