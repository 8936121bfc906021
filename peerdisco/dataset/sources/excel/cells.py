"""Converts the cells of a sheet to strings that the CSV modules parse to the same values.

A workbook stores dates, times and codes such as `00123` as plain numbers. Only a cell's number
format tells them apart.
"""

import enum
from contextlib import suppress
from datetime import datetime, timedelta
from typing import NamedTuple

from peerdisco.dataset.sources.excel.number_formats import Display, find_display

WHOLE_MAX = 1 << 53
"""Beyond this size, a float no longer holds every integer."""
DAYS_MAX = 2_958_466
"""The number of the first day after the year 9999, in the 1900 date system."""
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
_END = datetime(9999, 12, 31, 23, 59, 59, 999_000)  # noqa: DTZ001 - likewise
_DAY_MS = 86_400_000


class Kind(enum.Enum):
    """What a cell contains.

    Attributes:
        ERROR: An error value, such as `#DIV/0!`.
        NO_RESULT: A formula whose result the workbook does not store.
        DOUBTFUL_ZERO: A formula whose result is 0 in a workbook that asks to be calculated.
        MERGED_NUMBER: The number of a merged cell, in a row below that cell's first row.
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
    MERGED_NUMBER = enum.auto()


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


def convert_number(value: float, number_format: str, *, is_1904: bool) -> Cell:
    """Interpret a stored number according to the number format of its cell.

    The result is a date, a time, a duration, a zero-padded code or a plain number.
    """
    shown = find_display(number_format, value)
    if abs(value) <= DAYS_MAX and (shown.has_date or shown.has_time):
        with suppress(OverflowError):  # No year from 1 to 9999 has such a day.
            return _convert_days(value, shown, is_1904=is_1904)
    if abs(value) < WHOLE_MAX and value == int(value):
        value = int(value)
    if shown.digits and isinstance(value, int) and value >= 0:
        return Cell(Kind.TEXT, shown.prefix + str(value).zfill(shown.digits))
    return Cell(Kind.NUMBER, repr(value))


def _convert_days(value: float, shown: Display, *, is_1904: bool) -> Cell:
    # A float has too few digits for microseconds, so Excel itself stops at milliseconds.
    elapsed = timedelta(milliseconds=round(value * _DAY_MS))
    days = elapsed.days
    is_sum_of_hours = not shown.has_date and days != 0 and value < LEAP_DAY
    if shown.is_duration or is_sum_of_hours:
        return Cell(Kind.DURATION, str(elapsed))
    # Excel has no negative dates, but LibreOffice and openpyxl store earlier dates in that way.
    start = _START_1904 if is_1904 else _START_1900 + timedelta(0 < days < LEAP_DAY)
    if elapsed == _END - start + timedelta(milliseconds=1):  # `datetime.max` was rounded up.
        elapsed = _END - start
    timestamp = start + elapsed
    if not days and not (is_1904 and shown.has_date):
        return Cell(Kind.TIME, timestamp.time().isoformat())
    if days == LEAP_DAY and not is_1904:
        return Cell(Kind.DATE, "1900-02-29")
    has_time = shown.has_time or elapsed != timedelta(elapsed.days)
    return Cell(Kind.DATE, timestamp.isoformat(" ") if has_time else timestamp.date().isoformat())


def name_cell(row: int, column: int) -> str:
    """Return a name such as `B7`, for a row number from 1 and a column position from 0."""
    letters = ""
    while column >= 0:
        column, letter = divmod(column, 26)
        letters = chr(ord("A") + letter) + letters
        column -= 1
    return f"{letters}{row}"
