"""The ratio of two costs on a machine whose speed varies, and how well it is known.

Runs that follow each other meet about the same speed, so each round gives a ratio of its own. The
result is their geometric mean, with Student's 95 % confidence interval of their logarithms.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import exp, log, sqrt
from statistics import fmean, stdev
from typing import Any, TypeVar

ERROR_MAX = 0.05
"""A ratio is known when its interval reaches no further than this share of it."""
ROUNDS_MIN, ROUNDS_MAX = 5, 31
"""With the first, which only warms up. Fewer rounds could agree by chance."""
STUDENT = (12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23)
"""The 97.5 % quantile of the t distribution, from one degree of freedom on."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Ratio:
    """A ratio, its confidence interval if there were rounds enough for one, and their number."""

    value: float
    range: tuple[float, float] | None
    rounds: int

    @property
    def known(self) -> bool:
        """Whether more rounds are needless."""
        if self.range is None or self.rounds < ROUNDS_MIN:
            return False
        return self.range[1] <= self.value * (1 + ERROR_MAX)

    def __str__(self) -> str:
        ends = " ({:.2f} to {:.2f})".format(*self.range) if self.range else ""
        doubt = "" if self.known else f": the limit came before it was known within {ERROR_MAX:.0%}"
        return f"{self.value:.2f}{ends} after round {self.rounds}{doubt}"


def measure(
    ours: Callable[[], float], theirs: Callable[[], float], rounds_max: int = ROUNDS_MAX
) -> Ratio | None:
    """The ratio of the costs that two functions return, which take turns until it is known."""
    pairs: list[tuple[float, float]] = []
    found = None
    while len(pairs) < rounds_max and not (found and found.known):
        costs = {side: run() for side, run in in_turn([(0, ours), (1, theirs)], len(pairs))}
        pairs.append((costs[0], costs[1]))
        found = estimate(pairs)
    return found


def in_turn(sides: Sequence[T], round_number: int) -> Sequence[T]:
    """The order of a round. Every other is reversed, so that no side always follows another."""
    return sides[::-1] if round_number % 2 else sides


def estimate(pairs: Sequence[tuple[float, float]]) -> Ratio | None:
    """The ratio of each round's first cost to its second; None if the clock was too coarse."""
    counted = pairs[1:] or pairs
    if not counted or not all(one and other for one, other in counted):
        return None
    logs = [log(one / other) for one, other in counted]
    mean, freedom = fmean(logs), len(logs) - 1
    if not freedom:
        return Ratio(exp(mean), None, len(pairs))
    # Beyond the table, this formula is within 0.01.
    quantile = STUDENT[freedom - 1] if freedom <= len(STUDENT) else 1.96 + 2.6 / freedom
    error = quantile * stdev(logs) / sqrt(len(logs))
    return Ratio(exp(mean), (exp(mean - error), exp(mean + error)), len(pairs))


def report(key: str, ratio: Ratio | None) -> dict[str, Any]:
    """Print a ratio, and return it for the last line: `key`, and `key_range` with its interval."""
    if ratio is None:
        return {key: None, f"{key}_range": None}
    print(f"{key:32}{ratio}", flush=True)
    low, high = (round(end, 2) for end in ratio.range) if ratio.range else (None, None)
    interval = {"low": low, "high": high, "rounds": ratio.rounds, "known": ratio.known}
    return {key: round(ratio.value, 2), f"{key}_range": interval}
