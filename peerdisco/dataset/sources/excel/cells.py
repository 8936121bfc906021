"""Converts the cells of a sheet to strings that the CSV modules parse to the same values.

A workbook stores dates, times and codes such as `00123` as plain numbers. Only a cell's number
format tells them apart.
"""

from __future__ import annotations

import enum
import re
from datetime import datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

FORMATS_MAX = 1024
"""The number of classified number formats that each process caches."""
WHOLE_MAX = 1 << 53
"""Beyond this size, a float no longer holds every integer."""
DAYS_MAX = 2_957_003
"""The number of days that fit before the year 10000 in both date systems."""
LEAP_DAY = 60
"""The number of 29 February 1900, which Excel counts although that day never existed."""
REGIONAL_FORMATS = {
    **dict.fromkeys((*range(27, 32), 36, *range(50, 59), *range(71, 75), 81), "yyyy-mm-dd"),
    **dict.fromkeys((*range(32, 36), 75, 76, 78, 80), "h:mm:ss"),
    77: "yyyy-mm-dd h:mm",
    79: "[h]:mm:ss",
}
"""Equivalents of the built-in Chinese, Japanese, Korean and Thai date formats, by their IDs."""

_START_1900 = datetime(1899, 12, 30)  # noqa: DTZ001 - workbooks have no time zones
_START_1904 = datetime(1904, 1, 1)  # noqa: DTZ001 - likewise
_DAY_MS = 86_400_000
_DECORATION = re.compile(r'"[^"]*"|[\\_*].|\[(?!(h+|m+|s+)\])[^\]]*\]|general|standard')
"""Matches literal text, padding, colours, conditions and locales in a lowercase number format."""
_DIGIT_PLACE = re.compile(r"[#?]|(?<![.,0])0")
_PADDED = re.compile(r"00[0 ()/-]*")


class Kind(enum.Enum):
    """What a cell contains.

    Attributes:
        ERROR: An error value, such as `#DIV/0!`.
        NO_RESULT: A formula whose result the workbook does not store.
        DOUBTFUL_ZERO: A formula whose result is 0 in a workbook that asks to be calculated.
    """

    TEXT = enum.auto()
    NUMBER = enum.auto()
    BOOLEAN = enum.auto()
    DATE = enum.auto()
    TIME = enum.auto()
    DURATION = enum.auto()
    ERROR = enum.auto()
    NO_RESULT = enum.auto()
    DOUBTFUL_ZERO = enum.auto()


class Cell(NamedTuple):
    """A cell that is not empty."""

    kind: Kind
    text: str


class Row(NamedTuple):
    """A non-empty row of a sheet.

    Rows are numbered from 1. The cells are keyed by their column position, starting at 0.
    """

    number: int
    cells: dict[int, Cell]


class _Format(NamedTuple):
    has_date: bool = False
    has_time: bool = False
    is_duration: bool = False
    digits: int = 0


def convert_number(value: float, number_format: str, *, is_1904: bool) -> Cell:
    """Interpret a stored number according to the number format of its cell.

    The result is a date, a time, a duration, a zero-padded code or a plain number.
    """
    shown = _classify(number_format)
    if shown.is_duration and abs(value) <= DAYS_MAX:
        return Cell(Kind.DURATION, str(timedelta(milliseconds=round(value * _DAY_MS))))
    if (shown.has_date or shown.has_time) and 0 <= value <= DAYS_MAX:
        return _convert_days(value, shown, is_1904=is_1904)
    if abs(value) < WHOLE_MAX and value == int(value):
        value = int(value)
    if shown.digits and isinstance(value, int) and value >= 0:
        return Cell(Kind.TEXT, str(value).zfill(shown.digits))
    return Cell(Kind.NUMBER, repr(value))


def _convert_days(value: float, shown: _Format, *, is_1904: bool) -> Cell:
    # A float has too few digits for microseconds, so Excel itself stops at milliseconds.
    days, milliseconds = divmod(round(value * _DAY_MS), _DAY_MS)
    start = _START_1904 if is_1904 else _START_1900 + timedelta(days < LEAP_DAY)
    timestamp = start + timedelta(days, milliseconds=milliseconds)
    if not days and not (is_1904 and shown.has_date):
        return Cell(Kind.TIME, timestamp.time().isoformat())
    if not shown.has_date and value < LEAP_DAY:  # such as a sum of hours that exceeds a day
        return Cell(Kind.DURATION, str(timedelta(days, milliseconds=milliseconds)))
    if days == LEAP_DAY and not is_1904:
        return Cell(Kind.DATE, "1900-02-29")
    has_time = shown.has_time or milliseconds
    return Cell(Kind.DATE, timestamp.isoformat(" ") if has_time else timestamp.date().isoformat())


@lru_cache(FORMATS_MAX)
def _classify(number_format: str) -> _Format:
    codes = _DECORATION.sub("", number_format.lower()).partition(";")[0].strip()
    if _PADDED.fullmatch(codes.lstrip("(")):
        return _Format(digits=codes.count("0"))
    if _DIGIT_PLACE.search(codes):
        return _Format()
    has_time = "h" in codes or "s" in codes
    has_date = "y" in codes or "d" in codes or ("m" in codes and not has_time)
    return _Format(has_date, has_time, is_duration="[" in codes)


def name_cell(row: int, column: int) -> str:
    """Return a name such as `B7`, for a row number from 1 and a column position from 0."""
    letters = ""
    while column >= 0:
        column, letter = divmod(column, 26)
        letters = chr(ord("A") + letter) + letters
        column -= 1
    return f"{letters}{row}"
