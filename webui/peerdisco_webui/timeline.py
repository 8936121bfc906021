"""What a timeline shows: a row for each node, bars for intervals, marks for events.

`static/timeline.js` draws it, in any page: put the JSON of a `Timeline` into a `<time-line>`
element, within `<script type="application/json">`. Times are seconds from the beginning.
"""

from __future__ import annotations

import enum

import msgspec


class Look(enum.StrEnum):
    """How something is drawn: each has a colour and a shape or pattern of its own."""

    GOOD = "good"
    ACTIVE = "active"
    QUIET = "quiet"
    WARNING = "warning"
    FAILED = "failed"
    ABSENT = "absent"
    CHANGE = "change"


class Bar(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """An interval, such as an attempt; overlapping bars are drawn below each other.

    Attributes:
        hue: The number of a colour in `static/stages.css` that overrides the colour of `look`.
        parts: The percentage of the bar for each of the timeline's `parts`.
        details: A further line of its tooltip.
    """

    start: float
    end: float
    look: Look
    text: str
    hue: int = -1
    parts: tuple[int, ...] = ()
    details: str = ""


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """An event: a failure, a retry, a new coordinator.

    Attributes:
        key: Identifies the mark in the element's `choose` event and method.
    """

    at: float
    look: Look
    text: str
    key: int = -1


class Link(msgspec.Struct, frozen=True, array_like=True):
    """A message from one row to another, by their indexes; shown on demand."""

    at: float
    source: int
    target: int
    text: str


class Row(msgspec.Struct, frozen=True):
    """One node's row in a timeline."""

    name: str
    bars: tuple[Bar, ...] = ()
    marks: tuple[Mark, ...] = ()


class Timeline(msgspec.Struct, frozen=True):
    """A timeline as `static/timeline.js` draws it.

    Attributes:
        end: Length in seconds.
        legend: What the looks of the bars mean here.
        signs: What the looks of the marks mean here.
        phases: Moments that concern all rows, with a label.
        hues: What the colours of bars mean here.
        parts: The names of the parts of bars; `static/timeline.js` has a pattern for each.
    """

    end: float
    rows: tuple[Row, ...]
    legend: dict[Look, str] = {}
    signs: dict[Look, str] = {}
    phases: tuple[tuple[float, str], ...] = ()
    links: tuple[Link, ...] = ()
    hues: tuple[tuple[int, str], ...] = ()
    parts: tuple[str, ...] = ()

    def encode(self) -> str:
        """Encode the timeline as JSON that is safe inside a `<script>` element."""
        return msgspec.json.encode(self).decode().replace("<", "\\u003c")


class Encoded(str):
    """The result of `Timeline.encode`, for templates, which escape everything else."""

    __slots__ = ()

    def __html__(self) -> str:
        return self
