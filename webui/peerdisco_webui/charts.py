"""Turns a cluster's or a node's `History` into SVG paths and labels for charts. Pure.

`templates/cluster_parts.html` draws the result.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from peerdisco_common.rest.activity import History, Point
from peerdisco_common.units import size

HEIGHT = 100
"""The height of a chart in SVG units. The width is the number of time steps."""
WINDOWS_MIN = (10, 60)
"""The time spans that charts can show, in minutes.

The default is the shortest that fits the data.
"""


@dataclass(frozen=True, slots=True)
class Curve:
    """One curve of a chart.

    `line` and `area` are SVG paths, which have gaps at the time steps without data. `latest` is the
    formatted current value, or empty if the last data point is old.
    """

    label: str
    kind: str
    line: str
    area: str
    latest: str
    mean: str
    peak: str


@dataclass(frozen=True, slots=True)
class Chart:
    """A chart whose curves share one vertical scale, from 0 to `top`."""

    title: str
    top: str
    steps: int
    minutes: int
    curves: tuple[Curve, ...]


@dataclass(frozen=True, slots=True)
class _Plan:
    """The specification of one chart.

    Attributes:
        curves: For each curve, the field of `Point` that it shows, its label and its kind.
        words: Formats a value for display.
        least: The minimum for the top of the vertical scale.
        factor: Multiplies the values, for example to turn a rate per second into one per minute.
    """

    title: str
    curves: tuple[tuple[str, str, str], ...]
    words: Callable[[float], str]
    least: float
    factor: float = 1.0


def amount(value: float) -> str:
    """Format a number with only as many decimals as are useful: `0.04`, `2.5`, `1,200`."""
    if value >= 9.95:
        return f"{value:,.0f}"
    return f"{round(value, 2 if value < 0.1 else 1):g}"


def _bytes(value: float) -> str:
    return size(round(value)).replace(".0 ", " ")


_PLANS = (
    _Plan(
        "Slots, on average",
        (("slots_busy", "busy", "main"), ("slots", "in all", "limit")),
        amount,
        1,
    ),
    _Plan(
        "Tasks a minute",
        (("tasks_done", "done", "done"), ("tasks_failed", "failed", "failed")),
        amount,
        10,
        factor=60,
    ),
    _Plan(
        "Bytes a second",
        (("read_bytes", "read", "main"), ("written_bytes", "written", "second")),
        _bytes,
        1000,
    ),
    _Plan("CPU", (("cpus_used", "cores", "main"),), amount, 1),
    _Plan("Memory", (("memory_bytes", "used", "main"),), _bytes, 1e6),
)


def charts(history: History, minutes: int = 0) -> tuple[Chart, ...]:
    """Build the five charts for the last `minutes` of a history, or none if there is no data.

    If `minutes` is 0, the shortest time span that includes all data points is used.
    """
    if history.points and not minutes:
        age_min = (history.until - history.points[0].at + history.step_s) / 60
        minutes = next((window for window in WINDOWS_MIN if window >= age_min), WINDOWS_MIN[-1])
    points = [point for point in history.points if point.at > history.until - minutes * 60]
    if not points:
        return ()
    steps = round(minutes * 60 / history.step_s)
    ends = [steps - round((history.until - point.at) / history.step_s) for point in points]
    return tuple(_chart(plan, points, ends, steps, minutes) for plan in _PLANS)


def _chart(
    plan: _Plan, points: Sequence[Point], ends: Sequence[int], steps: int, minutes: int
) -> Chart:
    series = [
        [getattr(point, name) * plan.factor for point in points] for name, _, _ in plan.curves
    ]
    highest = max(plan.least, *map(max, series))
    top = highest if plan.curves[-1][2] == "limit" else _round_up(highest)
    curves = []
    for (_, label, kind), values in zip(plan.curves, series, strict=True):
        line, area = _paths(ends, [round(HEIGHT * (1 - value / top)) for value in values])
        if kind == "failed" and not any(values):  # a red line at zero would look like trouble
            line = area = ""
        latest = plan.words(values[-1]) if ends[-1] >= steps - 1 else ""
        mean, peak = plan.words(sum(values) / len(values)), plan.words(max(values))
        curves.append(Curve(label, kind, line, area, latest, mean, peak))
    return Chart(plan.title, plan.words(top), steps, minutes, tuple(curves))


def _paths(ends: Sequence[int], heights: Sequence[int]) -> tuple[str, str]:
    """Build the SVG paths of a curve's line and area. Each value is drawn flat over its time step.

    `ends` holds the x coordinate at which each step ends, and `heights` holds its y coordinate.
    """
    # Each run of consecutive steps is one subpath: its starting x and y, and its path commands.
    runs: list[tuple[int, int, list[str]]] = []
    for index, (end, y) in enumerate(zip(ends, heights, strict=True)):
        if index == 0 or end != ends[index - 1] + 1:
            runs.append((end - 1, y, [f"H{end}"]))
        elif y == heights[index - 1]:
            runs[-1][2][-1] = f"H{end}"
        else:
            runs[-1][2].extend((f"V{y}", f"H{end}"))
    line = "".join(f"M{x} {y}{''.join(moves)}" for x, y, moves in runs)
    area = "".join(f"M{x} {HEIGHT}V{y}{''.join(moves)}V{HEIGHT}Z" for x, y, moves in runs)
    return line, area


def _round_up(value: float) -> float:
    """Round a positive value up to a round number for the top of a chart's scale."""
    unit = 10.0 ** math.floor(math.log10(value))
    return next(unit * digit for digit in (1, 2, 3, 4, 5, 6, 8, 10, 20) if unit * digit >= value)
