"""Decides how the columns of a result are stored in a sheet, so that no value changes."""

from datetime import date
from decimal import Decimal
from typing import Any

import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.errors import BadQuery

DIGITS_MAX = 15
"""Excel shows only this many significant digits, and drops the others when a cell is edited."""
CHARACTERS_MAX = 32_767
"""The longest string in a cell, in UTF-16 code units."""
WIDTH_MIN, WIDTH_MAX = 10, 50

_DAY_MS = 86_400_000
_UNIT_DIGITS = {"s": 0, "ms": 3, "us": 6, "ns": 9}
_DAY_ZERO = date(1899, 12, 30)
_UNIX_EPOCH_MS = (date(1970, 1, 1) - _DAY_ZERO).days * _DAY_MS
_FIRST_MS = (date(1900, 3, 1) - _DAY_ZERO).days * _DAY_MS
"""Spreadsheet programs disagree about earlier dates, because Excel counts 29 February 1900."""
_END_MS = ((date.max - _DAY_ZERO).days + 1) * _DAY_MS


class SheetColumn:
    """A column of a sheet. Pass all its values to `inspect` before you `convert` any of them.

    The constructor and `inspect` raise BadQuery if cells cannot hold the values, even as text.

    Attributes:
        reason: Why numbers or times must be stored as text, or an empty string.
        has_errors: Whether a value is NaN or infinite.
        width: The width that shows the values, in characters.
    """

    def __init__(self, field: pa.Field) -> None:
        self.name = field.name
        self.reason = ""
        self.has_errors = False
        self.width = min(WIDTH_MAX, max(WIDTH_MIN, len(field.name)))
        self._type = field.type
        self._has_milliseconds = False
        self._is_string = field.type in (pa.string(), JSON, pa.null())
        self._is_date = types.is_date(field.type) or types.is_timestamp(field.type)
        if not (self._is_string or types.is_primitive(field.type) or types.is_decimal(field.type)):
            raise BadQuery(
                f"the column {self.name!r} is {field.type}, which a sheet cannot hold. Drop the "
                "column, or convert it to a string with to_json() or hex()"
            )
        self._check_lengths([self.name], 1)

    @property
    def number_format(self) -> str:
        seconds = "ss.000" if self._has_milliseconds else "ss"
        if self._is_string or self.reason:
            return "@"  # Text then stays text when the cell is edited.
        if self._is_date:
            return "yyyy-mm-dd" if types.is_date(self._type) else f"yyyy-mm-dd hh:mm:{seconds}"
        if types.is_temporal(self._type):
            return f"hh:mm:{seconds}" if types.is_time(self._type) else f"[h]:mm:{seconds}"
        if types.is_decimal(self._type) and self._type.scale:
            return "0." + "0" * self._type.scale if self._type.scale <= DIGITS_MAX else "General"
        return "General" if types.is_floating(self._type) or types.is_boolean(self._type) else "0"

    def inspect(self, values: pa.ChunkedArray, first_row: int) -> None:
        """Examine consecutive values, of which the first is in the sheet's row `first_row`."""
        strings = self._spell(values)
        self._check_lengths(strings, first_row)
        if self._is_date and any("out of range" in string for string in strings if string):
            raise BadQuery(
                f"the column {self.name!r} has infinite or very distant dates, which a sheet "
                "cannot hold. Cast it to varchar"
            )
        self.width = min(WIDTH_MAX, max([self.width, *map(len, filter(None, strings))]))
        if types.is_floating(self._type):
            self.has_errors |= compute.all(compute.is_finite(values)).as_py() is False
        elif types.is_temporal(self._type):
            self.reason = self.reason or self._inspect_times(values.drop_null())
        elif types.is_integer(self._type) or types.is_decimal(self._type):
            digits = max(map(_count_digits, filter(None, strings)), default=0)
            if digits > DIGITS_MAX:
                self.reason = f"more than {DIGITS_MAX} digits. To round them, cast it to double"

    def convert(self, values: pa.ChunkedArray) -> list[Any]:
        """Return the contents of the cells, which are strings, floats, booleans or None."""
        if self._is_string or self.reason:
            return self._spell(values)
        if types.is_boolean(self._type):
            return list(values.to_pylist())
        if types.is_temporal(self._type):
            times = self._count_milliseconds(values)
            return [None if time is None else int(time) / _DAY_MS for time in times]
        # By way of its digits, the 32-bit float 0.1 does not become 0.10000000149.
        return [None if number is None else float(number) for number in self._spell(values)]

    def _check_lengths(self, strings: list[str | None], first_row: int) -> None:
        for row, string in enumerate(strings, first_row):
            if string and len(string) > CHARACTERS_MAX // 2:
                length = len(string.encode("utf-16-le")) // 2
                if length > CHARACTERS_MAX:
                    raise BadQuery(
                        f"the column {self.name!r:.100} has {length:,} characters in row {row} of "
                        f"the sheet, but a cell holds at most {CHARACTERS_MAX:,}. Shorten the "
                        "strings with left(), or write CSV or Parquet"
                    )

    def _inspect_times(self, values: pa.ChunkedArray) -> str:
        if len(values) and getattr(self._type, "tz", None):
            return "a time zone. For local times, convert it as in timezone('Europe/Berlin', t)"
        for time in self._count_milliseconds(values):
            if self._is_date and not _FIRST_MS <= time < _END_MS:
                return "dates before March 1900 or after 9999. For date cells, make these null"
            if not 0 <= time < _END_MS:
                return "negative or very long durations. For seconds, convert it with epoch()"
            if time % 1:
                return "fractions of a millisecond. For time cells, use date_trunc('second', t)"
            self._has_milliseconds |= bool(time % 1000)
        return ""

    def _count_milliseconds(self, values: pa.ChunkedArray) -> list[Any]:
        """Return exact numbers of milliseconds. Dates are counted from Excel's day 0."""
        tick_ms = Decimal(1000).scaleb(-_UNIT_DIGITS[getattr(self._type, "unit", "ms")])
        tick_ms = Decimal(_DAY_MS) if types.is_date32(self._type) else tick_ms
        start = _UNIX_EPOCH_MS if self._is_date else 0
        ticks = values.cast(f"int{self._type.bit_width}").to_pylist()
        return [None if count is None else start + count * tick_ms for count in ticks]

    def _spell(self, values: pa.ChunkedArray) -> list[str | None]:
        if types.is_duration(self._type):
            times = self._count_milliseconds(values)
            return [
                None if time is None else f"{(time / 1000).normalize():f} seconds" for time in times
            ]
        if types.is_decimal(self._type):
            return [None if number is None else f"{number:f}" for number in values.to_pylist()]
        return list(values.cast(pa.string()).to_pylist())


def _count_digits(number: str) -> int:
    whole, _, fraction = number.partition(".")
    return len((whole + fraction.rstrip("0")).lstrip("-0"))
