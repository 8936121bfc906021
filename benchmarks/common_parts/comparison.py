"""Systems take turns at workloads, and their results must be equal."""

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
"""The response to each run, by workload and system. Each has the number of its `round`."""


@dataclass(frozen=True, slots=True)
class Question:
    """Asks for our figure of a workload over that of the best of some other systems."""

    work: str
    others: Sequence[str]
    figure: str = "cpu_s"

    def answer(self, runs: Runs) -> Ratio | None:
        """The ratio as far as it is known; None without runs of both sides."""
        best = self._best(runs)
        return self._ratio(runs, OURS, best) if best else None

    def needs(self, runs: Runs) -> list[str]:
        """The systems that must run again: none, or ours and those that may be the best."""
        best, found = self._best(runs), self.answer(runs)
        if best is None or found is None or found.known:
            return []
        return [OURS, *(name for name in self.others if not self._beaten(runs, name, best))]

    def _best(self, runs: Runs) -> str | None:
        found = {name: self._ratio(runs, OURS, name) for name in self.others}
        values = {name: ratio.value for name, ratio in found.items() if ratio}
        return max(values, key=values.__getitem__, default=None)

    def _beaten(self, runs: Runs, name: str, best: str) -> bool:
        found = self._ratio(runs, name, best)
        return found is not None and found.range is not None and found.range[0] > 1

    def _ratio(self, runs: Runs, *names: str) -> Ratio | None:
        one, other = (
            {run["round"]: run[self.figure] for run in runs.get(self.work, {}).get(name, [])}
            for name in names
        )
        return estimate([(one[number], other[number]) for number in one if number in other])


def compare(
    package: str,
    folder: Path,
    works: Mapping[str, str],
    names: Sequence[str],
    rounds: int,
    limit_s: float,
    questions: Collection[Question] = (),
) -> Runs:
    """Run every workload on all systems in turn; the first one's results count as right.

    `works` has for each the workload that systems without it do instead; empty for none. With
    `questions`, `rounds` is a limit: after ROUNDS_MIN, only what these still need is repeated.
    Raises SystemFailed, unless it is a peer that fails: that one loses that workload for good.
    """
    runs: Runs = defaultdict(lambda: defaultdict(list))
    expected: dict[str, list[float]] = {}
    failed: set[tuple[str, str]] = set()
    cold: set[tuple[str, str]] = set()  # a peer that has failed is started again
    with ExitStack() as stack:
        systems = {
            name: stack.enter_context(closing(System(package, name, folder, limit_s)))
            for name in names
        }
        for number, work in product(range(rounds), works):
            due = [name for name in names if (work, name) not in failed]
            if questions and number >= ROUNDS_MIN:
                needs = (set(one.needs(runs)) & set(due) for one in questions if one.work == work)
                needed = {name for some in needs if some != {OURS} for name in some}
                due = [name for name in due if name in needed]
            for name in in_turn(due, number):
                try:
                    if not (known := work if work in systems[name].works() else works[work]):
                        continue
                    if (work, name) in cold:
                        cold.remove((work, name))
                        systems[name].do(known)
                    answer = checked(systems[name], known, expected.get(work, []))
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
    """Print the ratios that these keys ask for, and return them with their ranges."""
    figures: dict[str, Any] = {}
    for key, question in questions.items():
        figures |= report(key, question.answer(runs))
    return figures


def ratio(runs: Runs, work: str, others: Sequence[str], figure: str = "cpu_s") -> float | None:
    """Our median figure of a workload over that of the best of the others; None without any."""
    found = {
        name: median(answer[figure] for answer in answers)
        for name, answers in runs.get(work, {}).items()
    }
    best = min((found[name] for name in others if name in found), default=0)
    return round(found[OURS] / best, 2) if best and OURS in found else None


def checked(system: System, work: str, expected: Sequence[float]) -> dict[str, Any]:
    """A system's response. Raises SystemFailed, also if the result is not the expected one."""
    answer = system.do(work)
    if expected and not are_equal(expected, answer["summary"]):
        raise SystemFailed(f"{system.name}: its result of {work} is not the expected one")
    return answer


def are_equal(one: Sequence[float], other: Sequence[float]) -> bool:
    """Whether two summaries agree; sums of fractions depend on their order."""
    return len(one) == len(other) and all(
        a == b or (isinstance(a, float) and isinstance(b, int | float) and isclose(a, b))
        for a, b in zip(one, other, strict=True)
    )
