"""The data of a timeline, with a row for each node, bars for intervals and marks for events.

`static/timeline.js` draws it. To add a timeline to any page, put the JSON of a `Timeline` into a
`<script type="application/json">` inside a `<time-line>` element. All times are in seconds from the
start of the timeline.
"""

import enum

import msgspec


class Look(enum.StrEnum):
    """The style of a bar or mark in a timeline.

    Each style has its own colour and shape or pattern.
    """

    GOOD = "good"
    ACTIVE = "active"
    QUIET = "quiet"
    WARNING = "warning"
    FAILED = "failed"
    ABSENT = "absent"
    CHANGE = "change"
    REPEAT = "repeat"


class Bar(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """An interval in a timeline, such as a task attempt. Overlapping bars are stacked.

    Attributes:
        hue: The number of a colour in `static/stages.css` that overrides the colour of `look`.
        parts: The percentage of the bar for each of the timeline's `parts`.
        details: An additional line for the bar's tooltip.
    """

    start: float
    end: float
    look: Look
    text: str
    hue: int = -1
    parts: tuple[int, ...] = ()
    details: str = ""


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """A point event in a timeline, such as a failure, a retry or a change of coordinator.

    Attributes:
        key: Identifies the mark in the element's `choose` event and method.
    """

    at: float
    look: Look
    text: str
    key: int = -1


class Link(msgspec.Struct, frozen=True, array_like=True):
    """A message between two rows of a timeline, given by their indexes. It is shown on demand."""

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
        legend: The caption for each style of bar.
        signs: The caption for each style of mark.
        phases: The times and labels of events that concern all rows.
        hues: The index and the caption of each bar colour.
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
    """The JSON from `Timeline.encode`, marked as safe so that templates do not escape it."""

    __slots__ = ()

    def __html__(self) -> str:
        return self
