"""Runs the same workloads on several systems in turn, and checks that their results are equal."""

from __future__ import annotations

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
Runs = dict[str, dict[str, list[dict[str, Any]]]]
"""The measurements of all runs, by workload and by system. Each includes its `round` number."""


@dataclass(frozen=True, slots=True)
class Question:
    """A ratio to measure: peerdisco's cost for a workload, divided by the best other system's.

    Attributes:
        work: The name of the workload.
        others: The systems to compare with.
        figure: The measurement to compare, such as `cpu_s` or `seconds`.
    """

    work: str
    others: Sequence[str]
    figure: str = "cpu_s"

    def answer(self, runs: Runs) -> Ratio | None:
        """Return the current estimate of the ratio, or None unless both sides have run."""
        best = self._best(runs)
        return self._ratio(runs, OURS, best) if best else None

    def needs(self, runs: Runs) -> list[str]:
        """Return the systems that must run again to make the ratio precise enough.

        These are peerdisco and every other system that may still be the best, or none at all.
        """
        best, estimated = self._best(runs), self.answer(runs)
        if best is None or estimated is None or estimated.known:
            return []
        return [OURS, *(name for name in self.others if not self._beaten(runs, name, best))]

    def _best(self, runs: Runs) -> str | None:
        ratios = {name: self._ratio(runs, OURS, name) for name in self.others}
        values = {name: ratio.value for name, ratio in ratios.items() if ratio}
        return max(values, key=values.__getitem__, default=None)

    def _beaten(self, runs: Runs, name: str, best: str) -> bool:
        """Return True if the confidence interval shows that `name` costs more than `best`."""
        estimated = self._ratio(runs, name, best)
        return estimated is not None and estimated.range is not None and estimated.range[0] > 1

    def _ratio(self, runs: Runs, *names: str) -> Ratio | None:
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
                needs = (
                    set(question.needs(runs)) & set(due)
                    for question in questions
                    if question.work == work
                )
                needed = {
                    name
                    for system_names in needs
                    if system_names != {OURS}
                    for name in system_names
                }
                due = [name for name in due if name in needed]
            for name in in_turn(due, number):
                try:
                    if not (
                        supported_work := work if work in systems[name].works() else works[work]
                    ):
                        continue
                    if (work, name) in cold:
                        cold.remove((work, name))
                        systems[name].do(supported_work)
                    answer = checked(systems[name], supported_work, expected.get(work, []))
                except SystemFailed as error:
                    if name in (names[0], OURS):
                        raise
                    failed.add((work, name))
                    runs[work].pop(name, None)
                    cold |= {(other, name) for other in works if name in runs[other]}
                    print(f"{work:20}without {error}", flush=True)
                    continue
                expected.setdefault(work, answer["summary"])
                runs[work][name].append(answer | {"round": number})
                figures = f"{answer['cpu_s']:7.2f} CPU s{answer['seconds']:8.2f} s"
                print(f"{work:20}{name:12}{figures}", flush=True)
    return runs


def answers(runs: Runs, questions: Mapping[str, Question]) -> dict[str, Any]:
    """Print the ratio for each question, and return the ratios and their intervals by key."""
    figures: dict[str, Any] = {}
    for key, question in questions.items():
        figures |= report(key, question.answer(runs))
    return figures


def ratio(runs: Runs, work: str, others: Sequence[str], figure: str = "cpu_s") -> float | None:
    """Return peerdisco's median for a workload divided by the best median of the other systems.

    Return None if either side has no runs.
    """
    medians = {
        name: median(answer[figure] for answer in answers)
        for name, answers in runs.get(work, {}).items()
    }
    best = min((medians[name] for name in others if name in medians), default=0)
    return round(medians[OURS] / best, 2) if best and OURS in medians else None


def checked(system: System, work: str, expected: Sequence[float]) -> dict[str, Any]:
    """Run a workload, and return the measurement.

    Raises SystemFailed for a failure or a wrong result.
    """
    answer = system.do(work)
    if expected and not are_equal(expected, answer["summary"]):
        raise SystemFailed(f"{system.name}: its result of {work} is not the expected one")
    return answer


def are_equal(one: Sequence[float], other: Sequence[float]) -> bool:
    """Return True if two result summaries agree, allowing for rounding errors in float sums."""
    return len(one) == len(other) and all(
        a == b or (isinstance(a, float) and isinstance(b, int | float) and isclose(a, b))
        for a, b in zip(one, other, strict=True)
    )
