"""Draws `benchmarks/comparison.svg` from the tables in `benchmarks/README.md`.

The chart shows every table whose last column is headed "Ratio to ...", so the page remains the only
place where a figure is written down.
"""

import math
import re
from collections.abc import Iterator
from html import escape
from pathlib import Path

PAGE = Path(__file__).parents[1] / "benchmarks/README.md"
CHART = PAGE.with_name("comparison.svg")
TABLE = re.compile(r"\| (Ratio to [^|]+) \|\n\|[-|]+\n((?:\|.*\n)+)")
CAPTION = "Relative CPU time of peerdisco. Lower is better. Lines show 95% confidence intervals."
ROW_HEIGHT = 22
WIDTH = 760


def draw_chart() -> str:
    """Return the chart as SVG text."""
    shapes: list[str] = []
    y = 50
    for title, rows in TABLE.findall(PAGE.read_text(encoding="utf-8")):
        y += ROW_HEIGHT + 8
        shapes.append(f'<text x="12" y="{y}" font-weight="bold">{escape(title)}</text>')
        for row in rows.splitlines():
            y += ROW_HEIGHT
            shapes.extend(_draw_row(row, y))
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {y + 24}"',
        ' font-family="sans-serif" font-size="13">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="12" y="24">{CAPTION}</text>',
        *_draw_axis(bottom=y + 10),
        *shapes,
        "</svg>",
    ]
    return "\n".join(lines) + "\n"


def _draw_axis(bottom: int) -> Iterator[str]:
    for ratio in (0.25, 0.5, 1, 2, 4):
        x = _position(ratio)
        colour = "#444" if ratio == 1 else "#ddd"
        yield f'<text x="{x}" y="56" text-anchor="middle">{ratio}</text>'
        yield f'<path d="M{x} 62V{bottom}" stroke="{colour}"/>'


def _draw_row(row: str, y: int) -> Iterator[str]:
    cells = row.strip("| ").split(" | ")
    ratio, *interval = map(float, re.findall(r"[\d.]+", cells[-1]))
    yield f'<text x="24" y="{y}">{escape(cells[0])}</text>'
    if interval:
        left, right = map(_position, interval)
        yield f'<path d="M{left} {y - 4}H{right}" stroke="#1f5fa8" stroke-width="2"/>'
    yield f'<circle cx="{_position(ratio)}" cy="{y - 4}" r="4" fill="#1f5fa8"/>'


def _position(ratio: float) -> int:
    """Return the x coordinate on a log scale, where half and double are equally far from 1."""
    return round(540 + 100 * math.log2(ratio))


if __name__ == "__main__":
    CHART.write_text(draw_chart(), encoding="utf-8")
