"""The formats of dates and times that are strings, and whether comparing them as text is right."""

import re
from collections.abc import Collection, Iterable
from typing import NamedTuple

DAY = r"\d{4}[-/]\d\d?[-/]\d\d?|\d\d?[-/]\d\d?[-/]\d\d(?:\d\d)?|\d\d?\.\d\d?\.\d{4}"
_CLOCK = r"\d\d?:[0-5]\d(?::\d\d(?:\.\d+)?)?(?: ?[AaPp][Mm])?"
_TIME = re.compile(
    rf"(?P<local>(?:{DAY})(?:[T ]{_CLOCK})?|{_CLOCK})(?P<zone> ?(Z|UTC|[+-]\d\d(:?\d\d)?))?"
)
_UTC = r"(?: ?(?:Z|UTC|[+-][0:]+))?"
_ISO = re.compile(r"(0000[-/]00[-/]00([T ]|$))?(00:00(:00(\.0+)?)?)?")
_FIELD = re.compile(r"(?P<fraction>(?<=:\d\d\.)\d+)|\d+")
_FRACTION = re.compile(r"(?<=:00)\.0+")
_MARKERS = frozenset({"", "-", "na", "n/a", "null"})


class TimeFormat(NamedTuple):
    """The way in which a time is written.

    Attributes:
        shape: The time without its zone, with zeros for all digits, and with padded fields.
        padded: The positions of the fields that have a leading zero.
        unpadded: The positions of the fields that have a single digit.
    """

    shape: str
    zone: str
    padded: frozenset[int]
    unpadded: frozenset[int]

    @property
    def is_iso(self) -> bool:
        return bool(_ISO.fullmatch(self.shape)) and not self.unpadded

    @property
    def ordered_shape(self) -> str:
        """The shape without a fraction of a second, unless its length affects the order."""
        return self.shape if self.zone == "Z" else _FRACTION.sub("", self.shape)

    def matches(self, other: TimeFormat) -> bool:
        """Return True if both formats write the same time as the same string."""
        is_padded_alike = not (self.padded & other.unpadded or self.unpadded & other.padded)
        return (self.shape, self.zone) == (other.shape, other.zone) and is_padded_alike

    def extends(self, start: TimeFormat) -> bool:
        """Return True if this format only adds smaller units to that of the start of a range."""
        is_utc = not start.zone and re.fullmatch(_UTC, self.zone)
        return bool(is_utc) and start.is_iso and self.shape.startswith(start.shape)

    def to_regex(self, *, is_start: bool = False) -> str:
        """Return a pattern for the times that can be ordered together with this ISO format."""
        if is_start and not self.zone:
            return re.escape(self.shape).replace("0", r"\d") + rf"[T \d:.]*{_UTC}"
        digits = re.escape(self.ordered_shape).replace("0", r"\d")
        return digits + ("Z" if self.zone == "Z" else rf"(?:\.\d+)?{re.escape(self.zone)}")


def find_format(text: object) -> TimeFormat | None:
    """Return the format of a string that is a date or a time, or None for any other value."""
    match = _TIME.fullmatch(text) if isinstance(text, str) else None
    if match is None:
        return None
    local = match["local"]
    fields = [field[0] for field in _FIELD.finditer(local) if not field["fraction"]]
    return TimeFormat(
        _FIELD.sub(lambda field: "0" * max(len(field[0]), 1 if field["fraction"] else 2), local),
        match["zone"] or "",
        frozenset(place for place, field in enumerate(fields) if re.fullmatch(r"0\d", field)),
        frozenset(place for place, field in enumerate(fields) if len(field) == 1),
    )


def list_formats(values: Iterable[object]) -> dict[TimeFormat, str]:
    """Return an example of each format, or nothing unless all values are times or missing."""
    examples: dict[TimeFormat, str] = {}
    for value in values:
        if time_format := find_format(value):
            examples.setdefault(time_format, str(value))
        elif value is not None and not (isinstance(value, str) and value.lower() in _MARKERS):
            return {}
    return examples


def sort_as_text(formats: Collection[TimeFormat]) -> bool:
    """Return True if all times have one ISO format and zone, so that their text has their order."""
    kinds = {(time_format.ordered_shape, time_format.zone) for time_format in formats}
    return len(kinds) == 1 and all(time_format.is_iso for time_format in formats)
