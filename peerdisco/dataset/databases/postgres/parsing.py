"""Converts the text that PostgreSQL prints for a column to Arrow values, without loss."""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import with_inner_arrays
from peerdisco.dataflow.columns.widening import SQL_DIGITS_MAX
from peerdisco.dataflow.errors import shown
from peerdisco.dataset.databases.postgres.column_types import ColumnType
from peerdisco.dataset.task_warnings import warn_in_task
from peerdisco.errors import BadQuery

_ELEMENT = re.compile(r'"((?:[^"\\]|\\.)*+)"|([^,]+)', re.DOTALL)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)
_INTERVAL = re.compile(r"(?:([-+]?\d+) days? ?)?(?:([-+]?)(\d+):(\d+):(\d+)(?:\.(\d+))?)?")
_STANDARD_DAYS = re.compile(r"(?:[-+]0-0 )?([-+]?)(\d+) ([-+]?)(?=\d)")
"""The start of an interval in the style sql_standard, whose time has the days' sign by default."""
_REGROUPED = (
    r"(^|[^:\d])(2[4-9]|[3-9]\d|\d{3,}):\d\d:"
    r"|(^|[^-\d])[1-9]\d* (days? )?-\d+:|-[1-9]\d* (days? )?\+(0*[1-9]\d*:|0+:[\d:.]*[1-9])"
)
"""Matches an interval with 24 hours or more, or whose days and time have different signs."""


class ColumnParser:
    """Parses the batches of one result column.

    A `numeric` column without a usable precision stays text, while its digits are counted. Its
    decimal type is known after the last batch.
    """

    def __init__(self, name: str, column_type: ColumnType, declared: pa.DataType | None) -> None:
        self.name = name
        self._type = column_type
        self._declared = declared
        scalar = column_type.element or column_type
        self._counts_digits = scalar.name == "numeric" and scalar.arrow_type == pa.string()
        self._watches_days = scalar.name == "interval"
        self._whole_digits = 0
        self._scale = 0

    @property
    def final_type(self) -> pa.DataType:
        if self._declared is not None:
            return self._declared
        if not self._counts_digits:
            return self._type.arrow_type
        decimal = pa.decimal128(SQL_DIGITS_MAX, self._scale)
        return pa.list_(decimal) if self._type.element else decimal

    def parse(self, texts: pa.Array) -> pa.Array:
        """Convert one batch, or raise BadQuery with the column and the value."""
        if self._declared == pa.string():
            return texts
        try:
            values = _parse(texts, self._type)
            if self._declared is not None:
                return converted(values, self._declared)
            if self._watches_days:
                self._warn_of_regrouped_days(texts)
            if self._counts_digits:
                self._count_digits(values.flatten() if self._type.element else values)
            return values
        except Misfit as misfit:
            raise BadQuery(
                f"the column {self.name!r} ({self._type.shown}) has a value that cannot be read "
                f"without loss: {misfit}. Convert it in the statement, or read the column as text "
                f"with schema={{{self.name!r}: str}}"
            ) from None

    def _warn_of_regrouped_days(self, texts: pa.Array) -> None:
        """Warn once if an interval would be written back with different days and hours.

        For example, `36:00:00` keeps its length, but is written back as `1 day 12:00:00`.
        """
        if compute.any(compute.match_substring_regex(texts, _REGROUPED)).as_py():
            self._watches_days = False
            warn_in_task(
                f"the column {self.name!r} has an interval such as 36:00:00, which keeps its "
                "length, but is written back as 1 day 12:00:00. To keep its days and hours, pass "
                f"schema={{{self.name!r}: str}}. If only the length matters, pass 'interval' there"
            )

    def _count_digits(self, texts: pa.Array) -> None:
        texts = texts.drop_null()
        if not len(texts):
            return
        digits = compute.ascii_ltrim(texts, "-0")
        for text in texts.filter(compute.ascii_is_alpha(digits))[:1].to_pylist():
            raise Misfit(shown(text), "numeric", ValueError("a decimal must be finite"))
        lengths = compute.binary_length(digits).to_numpy()
        points = compute.find_substring(digits, ".").to_numpy()
        scales = (lengths - points - 1) * (points >= 0)
        wholes = lengths - scales - (points >= 0)
        widest = scales.argmax() if scales.max() > self._scale else wholes.argmax()
        self._scale = max(self._scale, int(scales.max()))
        self._whole_digits = max(self._whole_digits, int(wholes.max()))
        if self._whole_digits + self._scale > SQL_DIGITS_MAX:
            reason = (
                f"the column needs {self._whole_digits} digits before the point and {self._scale} "
                f"after it, but a decimal has at most {SQL_DIGITS_MAX}; round() may help"
            )
            raise Misfit(shown(texts[widest].as_py()), "numeric", ValueError(reason))


def _parse(texts: pa.Array, column_type: ColumnType) -> pa.Array:
    data_type = column_type.arrow_type
    if column_type.element:
        lists = _parse_each(texts, _split_array, pa.list_(pa.string()))
        return with_inner_arrays(lists, [_parse(lists.flatten(), column_type.element)], data_type)
    match column_type.name:
        case "bool":
            return compute.equal(texts, "t")
        case "bytea":
            return _parse_each(texts, lambda text: bytes.fromhex(text[2:]), data_type)
        case "interval":
            return _parse_each(texts, _parse_interval, data_type)
        case "json" | "jsonb":
            return pa.ExtensionArray.from_storage(JSON, texts)
    # The server prints values of exactly this type, so Arrow's own parser cannot round them.
    with suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return texts.cast(data_type)
    if column_type.name == "timestamptz":
        return _parse_each(texts, _parse_instant, data_type)
    return converted(texts, data_type)


def _parse_each(texts: pa.Array, parse: Callable[[str], Any], data_type: pa.DataType) -> pa.Array:
    values = []
    for text in texts.to_pylist():
        try:
            values.append(None if text is None else parse(text))
        except ValueError as error:
            raise Misfit(shown(text), "text", error) from None
    return pa.array(values, data_type)


def _split_array(text: str) -> list[str | None]:
    if text.startswith(("{{", "[")):
        raise ValueError(
            "only arrays that have one dimension and start at index 1 can be read as lists; "
            "to_jsonb() may help"
        )
    return [
        None if bare == "NULL" else bare or _ESCAPE.sub(r"\1", quoted)
        for quoted, bare in _ELEMENT.findall(text[1:-1])
    ]


def _parse_instant(text: str) -> datetime:
    """Parse a `timestamptz` value.

    Its year must be from 1 to 9999 in UTC, but may be outside that range in local time.
    """
    year, _, rest = text.removesuffix(" BC").partition("-")
    try:
        # The calendar repeats every 400 years.
        cycles, offset = divmod((1 - int(year) if text.endswith(" BC") else int(year)) - 2000, 400)
        shifted = datetime.fromisoformat(f"{2000 + offset}-{rest}").astimezone(UTC)
        return shifted.replace(year=shifted.year + 400 * cycles)
    except ValueError:
        raise ValueError("the date is outside the years 1 to 9999") from None


def _parse_interval(text: str) -> int:
    """Return the length of an interval in microseconds."""
    if text.endswith("infinity"):
        raise ValueError("a duration must be finite")
    if start := _STANDARD_DAYS.match(text):
        text = f"{start[1]}{start[2]} days {start[3] or start[1]}{text[start.end() :]}"
    match = _INTERVAL.fullmatch("" if text == "0" else text)
    if not match:
        raise ValueError(
            "months and years have no fixed length, so the interval cannot become a duration"
        )
    days, sign, hours, minutes, seconds, fraction = match.groups("0")
    clock = ((int(hours) * 60 + int(minutes)) * 60 + int(seconds)) * 10**6
    clock += int(fraction.ljust(6, "0"))
    length = int(days) * 86_400 * 10**6 + (-clock if sign == "-" else clock)
    if abs(length) >= 1 << 63:
        raise ValueError("the interval is too long for a duration")
    return length
