"""Estimates the ratio of two costs, with a confidence interval, on a machine of varying speed.

Consecutive runs see about the same machine speed, so each round yields its own ratio. The estimate
is the geometric mean of these ratios. The 95 % confidence interval is computed from their
logarithms, using Student's t distribution.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import exp, log, sqrt
from statistics import fmean, stdev
from typing import Any

ERROR_MAX = 0.05
"""A ratio is precise enough when its confidence interval is within this fraction of its value."""
ROUNDS_MIN = 5
"""The minimum number of rounds, including the warm-up. Fewer rounds could agree by chance."""
ROUNDS_MAX = 31
STUDENT = (12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23)
"""The 97.5 % quantiles of Student's t distribution, for 1 to 10 degrees of freedom."""


@dataclass(frozen=True, slots=True)
class Ratio:
    """An estimated ratio, its confidence interval, and the number of rounds that were measured.

    `range` is None if there were too few rounds to compute an interval.
    """

    value: float
    range: tuple[float, float] | None
    rounds: int

    @property
    def known(self) -> bool:
        """Whether the estimate is precise enough to stop measuring."""
        if self.range is None or self.rounds < ROUNDS_MIN:
            return False
        return self.range[1] <= self.value * (1 + ERROR_MAX)

    def __str__(self) -> str:
        ends = " ({:.2f} to {:.2f})".format(*self.range) if self.range else ""
        warning = "" if self.known else f"; too few rounds for a precision of {ERROR_MAX:.0%}"
        return f"{self.value:.2f}{ends} after round {self.rounds}{warning}"


def measure(
    ours: Callable[[], float], theirs: Callable[[], float], rounds_max: int = ROUNDS_MAX
) -> Ratio | None:
    """Call two functions alternately until the ratio of the costs that they return is precise."""
    pairs: list[tuple[float, float]] = []
    ratio = None
    while len(pairs) < rounds_max and not (ratio and ratio.known):
        costs = {side: run() for side, run in in_turn([(0, ours), (1, theirs)], len(pairs))}
        pairs.append((costs[0], costs[1]))
        ratio = estimate(pairs)
    return ratio


def in_turn[T](sides: Sequence[T], round_number: int) -> Sequence[T]:
    """Return the compared alternatives in the order in which they run in this round.

    The order is reversed in odd rounds, so that no alternative benefits from its position.
    """
    return sides[::-1] if round_number % 2 else sides


def estimate(pairs: Sequence[tuple[float, float]]) -> Ratio | None:
    """Estimate the ratio between two costs that were measured repeatedly.

    `pairs` contains the numerator and the denominator from each round.

    The first round is a warm-up, and is ignored unless it is the only one. Return None if there are
    no rounds, or if a cost is zero because the clock was too coarse.
    """
    counted = pairs[1:] or pairs
    if not counted or not all(first and second for first, second in counted):
        return None
    logs = [log(first / second) for first, second in counted]
    mean = fmean(logs)
    degrees = len(logs) - 1
    if not degrees:
        return Ratio(exp(mean), None, len(pairs))
    # Beyond the table, this formula is within 0.01.
    quantile = STUDENT[degrees - 1] if degrees <= len(STUDENT) else 1.96 + 2.6 / degrees
    error = quantile * stdev(logs) / sqrt(len(logs))
    return Ratio(exp(mean), (exp(mean - error), exp(mean + error)), len(pairs))


def report(key: str, ratio: Ratio | None) -> dict[str, Any]:
    """Print a ratio, and return it as the JSON fields `key` and `key_range` (its interval)."""
    if ratio is None:
        return {key: None, f"{key}_range": None}
    print(f"{key:32}{ratio}", flush=True)
    low, high = (round(end, 2) for end in ratio.range) if ratio.range else (None, None)
    interval = {"low": low, "high": high, "rounds": ratio.rounds, "known": ratio.known}
    return {key: round(ratio.value, 2), f"{key}_range": interval}
