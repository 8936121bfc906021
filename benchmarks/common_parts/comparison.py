"""Runs the same workloads on several systems in turn, and checks that their results are equal."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import product
from math import isclose
from pathlib import Path
from statistics import median
from typing import Any

from common_parts.ratios import ROUNDS_MIN, Ratio, estimate, in_turn, report
from common_parts.system import System, SystemFailed

OURS = "peerdisco"
type Runs = dict[str, dict[str, list[dict[str, Any]]]]
"""The measurements of all runs, by workload and by system. Each includes its `round` number."""


@dataclass(frozen=True, slots=True)
class Question:
    """A cost ratio that a benchmark must measure.

    The ratio is peerdisco's cost for a workload, divided by the cost of the best other system.

    Attributes:
        work: The name of the workload.
        others: The systems to compare with.
        figure: The measurement to compare, such as `cpu_s` or `seconds`.
    """

    work: str
    others: Sequence[str]
    figure: str = "cpu_s"

    def answer(self, runs: Runs) -> Ratio | None:
        """Return the current estimate of the cost ratio.

        The result is None until both peerdisco and another system have run the workload.
        """
        best = self._find_best(runs)
        return self._estimate_ratio(runs, OURS, best) if best else None

    def list_needed_systems(self, runs: Runs) -> list[str]:
        """Return the systems that need more runs before the cost ratio is precise enough.

        These are peerdisco and every other system that may still be the best, or none at all.
        """
        best = self._find_best(runs)
        estimated = self.answer(runs)
        if best is None or estimated is None or estimated.known:
            return []
        return [OURS, *(name for name in self.others if not self._is_beaten(runs, name, best))]

    def _find_best(self, runs: Runs) -> str | None:
        """Return the competing system with the lowest cost so far, or None if none has run."""
        ratios = {name: self._estimate_ratio(runs, OURS, name) for name in self.others}
        values = {
            name: compute_ratio.value for name, compute_ratio in ratios.items() if compute_ratio
        }
        return max(values, key=values.__getitem__, default=None)

    def _is_beaten(self, runs: Runs, name: str, best: str) -> bool:
        """Return True if the system `name` costs significantly more than the system `best`.

        The whole confidence interval of their cost ratio must be above 1.
        """
        estimated = self._estimate_ratio(runs, name, best)
        return estimated is not None and estimated.range is not None and estimated.range[0] > 1

    def _estimate_ratio(self, runs: Runs, *names: str) -> Ratio | None:
        first, second = (
            {run["round"]: run[self.figure] for run in runs.get(self.work, {}).get(name, [])}
            for name in names
        )
        return estimate([(first[number], second[number]) for number in first if number in second])


def compare(
    package: str,
    folder: Path,
    works: Mapping[str, str],
    names: Sequence[str],
    rounds: int,
    limit_s: float,
    questions: Collection[Question] = (),
) -> Runs:
    """Run every workload on all systems in turn, and return the measurements.

    The first system's results are taken as correct. `works` maps each workload to a substitute for
    systems that lack it, or to "" if there is none. With `questions`, `rounds` is only an upper
    limit: after ROUNDS_MIN rounds, only the runs that the questions still need are repeated.

    Raises SystemFailed if peerdisco or the first system fails. Any other system that fails is
    excluded from that workload.
    """
    runs: Runs = defaultdict(lambda: defaultdict(list))
    expected: dict[str, list[float]] = {}
    failed: set[tuple[str, str]] = set()
    cold: set[tuple[str, str]] = set()  # workloads to warm up again after a system's restart
    with ExitStack() as stack:
        systems = {
            name: stack.enter_context(closing(System(package, name, folder, limit_s)))
            for name in names
        }
        for number, work in product(range(rounds), works):
            due = [name for name in names if (work, name) not in failed]
            if questions and number >= ROUNDS_MIN:
                due = _keep_needed(due, work, questions, runs)
            for name in in_turn(due, number):
                try:
                    supported_work = work if work in systems[name].works() else works[work]
                    if not supported_work:
                        continue
                    if (work, name) in cold:
                        cold.remove((work, name))
                        systems[name].do(supported_work)
                    answer = run_and_check(systems[name], supported_work, expected.get(work, []))
                except SystemFailed as error:
                    if name in (names[0], OURS):
                        raise
                    failed.add((work, name))
                    runs[work].pop(name, None)
                    cold |= {(earlier, name) for earlier in works if name in runs[earlier]}
                    print(f"{work:20}skipping {error}", flush=True)
                    continue
                expected.setdefault(work, answer["summary"])
                runs[work][name].append(answer | {"round": number})
                figures = f"{answer['cpu_s']:7.2f} CPU s{answer['seconds']:8.2f} s"
                print(f"{work:20}{name:12}{figures}", flush=True)
    return runs


def _keep_needed(
    names: Sequence[str], work: str, questions: Collection[Question], runs: Runs
) -> list[str]:
    """Select the systems from `names` that need to run the workload again.

    A system needs another run if a cost ratio that involves it is not yet precise enough.
    """
    needed: set[str] = set()
    for question in questions:
        if question.work == work:
            systems = set(question.list_needed_systems(runs)) & set(names)
            # Repeating peerdisco alone is pointless once all the other systems have failed.
            if systems != {OURS}:
                needed |= systems
    return [name for name in names if name in needed]


def answers(runs: Runs, questions: Mapping[str, Question]) -> dict[str, Any]:
    """Print the measured cost ratio for each of `questions`.

    The result maps each question's key to its ratio, and also contains the confidence intervals.
    """
    figures: dict[str, Any] = {}
    for key, question in questions.items():
        figures |= report(key, question.answer(runs))
    return figures


def compute_ratio(
    runs: Runs, work: str, others: Sequence[str], figure: str = "cpu_s"
) -> float | None:
    """Return peerdisco's median cost for a workload, relative to the best other system.

    Return None if either side has no runs.
    """
    medians = {
        name: median(answer[figure] for answer in answers)
        for name, answers in runs.get(work, {}).items()
    }
    best = min((medians[name] for name in others if name in medians), default=0)
    return round(medians[OURS] / best, 2) if best and OURS in medians else None


def run_and_check(system: System, work: str, expected: Sequence[float]) -> dict[str, Any]:
    """Run a workload, and return the measurement.

    Raises SystemFailed for a failure or a wrong result.
    """
    answer = system.do(work)
    if expected and not are_equal(expected, answer["summary"]):
        raise SystemFailed(f"{system.name}: wrong result for {work}")
    return answer


def are_equal(first: Sequence[float], second: Sequence[float]) -> bool:
    """Return True if two result summaries agree, allowing for rounding errors in float sums."""
    return len(first) == len(second) and all(
        a == b or (isinstance(a, float) and isinstance(b, int | float) and isclose(a, b))
        for a, b in zip(first, second, strict=True)
    )
