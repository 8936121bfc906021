"""Systems take turns at workloads, and their results must be equal."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from math import isclose
from pathlib import Path
from statistics import median
from typing import Any

from common_parts.system import System, SystemFailed

OURS = "peerdisco"
Runs = dict[str, dict[str, list[dict[str, Any]]]]
"""The response to each run, by workload and system."""


def compare(
    package: str,
    folder: Path,
    works: Mapping[str, str],
    names: Sequence[str],
    rounds: int,
    limit_s: float,
) -> Runs:
    """Run every workload on all systems in turn; the first one's results count as right.

    `works` has for each the workload that systems without it do instead; empty for none. Raises
    SystemFailed, unless it is a peer that fails: that one does not get that workload again.
    """
    runs: Runs = defaultdict(lambda: defaultdict(list))
    failed: set[tuple[str, str]] = set()
    with ExitStack() as stack:
        systems = [
            stack.enter_context(closing(System(package, name, folder, limit_s))) for name in names
        ]
        for work in [*works] * rounds:
            expected: list[float] = []
            for system in systems:
                name = system.name
                if (work, name) in failed:
                    continue
                try:
                    if not (known := work if work in system.works() else works[work]):
                        continue
                    answer = checked(system, known, expected)
                except SystemFailed as error:
                    if name in (names[0], OURS):
                        raise
                    failed.add((work, name))
                    print(f"{work:20}without {error}", flush=True)
                    continue
                expected = expected or answer["summary"]
                runs[work][name].append(answer)
                figures = f"{answer['cpu_s']:7.2f} CPU s{answer['seconds']:8.2f} s"
                print(f"{work:20}{name:12}{figures}", flush=True)
    return runs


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
    if expected and not _equal(expected, answer["summary"]):
        raise SystemFailed(f"{system.name}: its result of {work} is not the expected one")
    return answer


def _equal(one: Sequence[float], other: Sequence[float]) -> bool:
    """Whether two summaries agree; sums of fractions depend on their order."""
    return len(one) == len(other) and all(
        a == b or (isinstance(a, float) and isclose(a, b)) for a, b in zip(one, other, strict=True)
    )
