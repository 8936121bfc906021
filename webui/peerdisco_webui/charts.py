"""Turns the usage `History` of a cluster or a node into SVG paths and labels for charts.

Pure: it does no I/O and reads no clock.

`templates/cluster_parts.html` draws the result.
"""

import math
from collections.abc import Callable, Sequence

import msgspec

from peerdisco_common.rest.activity import History, Point
from peerdisco_common.units import size

HEIGHT = 100
"""The height of a chart in SVG units. The width is the number of time steps."""
WINDOWS_MIN = (10, 60)
"""The time spans that charts can show, in minutes.

The default is the shortest that fits the data.
"""


class Curve(msgspec.Struct, frozen=True):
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


class Chart(msgspec.Struct, frozen=True):
    """A chart whose curves share one vertical scale, from 0 to `top`."""

    title: str
    top: str
    steps: int
    minutes: int
    curves: tuple[Curve, ...]


class _ChartSpec(msgspec.Struct, frozen=True):
    """The specification of one chart.

    Attributes:
        curves: For each curve, the field of `Point` that it shows, its label and its kind.
        format_value: Formats a value for display.
        top_min: The minimum for the top of the vertical scale.
        factor: Multiplies the values, for example to turn a rate per second into one per minute.
    """

    title: str
    curves: tuple[tuple[str, str, str], ...]
    format_value: Callable[[float], str]
    top_min: float
    factor: float = 1.0


def _format_number(value: float) -> str:
    """Format a number with only as many decimals as are useful: `0.04`, `2.5`, `1,200`."""
    if value >= 9.95:
        return f"{value:,.0f}"
    return f"{round(value, 2 if value < 0.1 else 1):g}"


def _format_bytes(value: float) -> str:
    return size(round(value)).replace(".0 ", " ")


_SPECS = (
    _ChartSpec(
        title="Slots, on average",
        curves=(("slots_busy", "busy", "main"), ("slots", "in total", "limit")),
        format_value=_format_number,
        top_min=1,
    ),
    _ChartSpec(
        title="Tasks per minute",
        curves=(("tasks_done", "done", "done"), ("tasks_failed", "failed", "failed")),
        format_value=_format_number,
        top_min=10,
        factor=60,
    ),
    _ChartSpec(
        title="Bytes per second",
        curves=(("read_bytes", "read", "main"), ("written_bytes", "written", "second")),
        format_value=_format_bytes,
        top_min=1000,
    ),
    _ChartSpec(
        title="CPU",
        curves=(("cpus_used", "cores", "main"),),
        format_value=_format_number,
        top_min=1,
    ),
    _ChartSpec(
        title="Memory",
        curves=(("memory_bytes", "used", "main"),),
        format_value=_format_bytes,
        top_min=1e6,
    ),
)


def build_charts(history: History, minutes: int = 0) -> tuple[Chart, ...]:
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
    return tuple(_build_chart(spec, points, ends, steps, minutes) for spec in _SPECS)


def _build_chart(
    spec: _ChartSpec, points: Sequence[Point], ends: Sequence[int], steps: int, minutes: int
) -> Chart:
    """Build one chart. `ends` holds the x coordinate at which each point's time step ends."""
    series = [
        [getattr(point, name) * spec.factor for point in points] for name, _, _ in spec.curves
    ]
    highest = max(spec.top_min, *map(max, series))
    # A limit, such as the number of slots, is drawn along the top edge, so it is not rounded up.
    has_limit = any(kind == "limit" for _, _, kind in spec.curves)
    top = highest if has_limit else _round_up(highest)
    curves = []
    for (_, label, kind), values in zip(spec.curves, series, strict=True):
        line, area = _build_paths(ends, [round(HEIGHT * (1 - value / top)) for value in values])
        if kind == "failed" and not any(values):  # a red line at zero would look like trouble
            line = area = ""
        is_current = ends[-1] >= steps - 1
        curves.append(
            Curve(
                label=label,
                kind=kind,
                line=line,
                area=area,
                latest=spec.format_value(values[-1]) if is_current else "",
                mean=spec.format_value(sum(values) / len(values)),
                peak=spec.format_value(max(values)),
            )
        )
    return Chart(spec.title, spec.format_value(top), steps, minutes, tuple(curves))


def _build_paths(ends: Sequence[int], heights: Sequence[int]) -> tuple[str, str]:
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
