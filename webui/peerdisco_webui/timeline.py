"""What a timeline shows: a row for each node, bars for what lasts, marks for moments.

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


class Bar(msgspec.Struct, frozen=True, array_like=True):
    """Something that lasted, such as an attempt; bars that overlap are drawn below each other."""

    start: float
    end: float
    look: Look
    text: str


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """A moment: a failure, a retry, a new coordinator.

    Attributes:
        key: For the page: the event `choose` of the element has it, and so has its method.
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
    """One node."""

    name: str
    bars: tuple[Bar, ...] = ()
    marks: tuple[Mark, ...] = ()


class Timeline(msgspec.Struct, frozen=True):
    """All of it.

    Attributes:
        end: Length in seconds.
        rows: From top to bottom.
        legend: What the looks of the bars mean here.
        signs: The same for marks.
        phases: Moments that concern all rows, with a label.
        links: Messages between rows.
    """

    end: float
    rows: tuple[Row, ...]
    legend: dict[Look, str] = {}
    signs: dict[Look, str] = {}
    phases: tuple[tuple[float, str], ...] = ()
    links: tuple[Link, ...] = ()

    def __html__(self) -> str:
        """For templates, which escape everything else."""
        return self.encode()

    def encode(self) -> str:
        """JSON that cannot end the script element around it."""
        return msgspec.json.encode(self).decode().replace("<", "\\u003c")
