"""Recognizes strings in the forms that PostgreSQL prints, so that they can be written back.

A column that was read with `schema={"column": str}` contains such strings. Many of them, such as
the date `infinity`, have no equivalent in a dataset, so only the server can parse them. The
patterns match only strings that the server reads exactly, whatever its settings are.
"""

import re
from collections.abc import Callable

from peerdisco.dataset.databases.postgres.column_types import ColumnType

_DATE = r"\d{4,7}-\d\d-\d\d"
_TIME = r"([01]\d|2[0-3]):[0-5]\d:[0-5]\d"  # The server would turn second 60 into the next minute.
_OFFSET = r"[-+]\d\d(:\d\d){0,2}"
_INFINITY = "-?infinity"
_NOT_FINITE = "NaN|-?Infinity"
_FIXED_PATTERNS = {
    "bool": "[tf]",
    "bytea": r"\\x([0-9a-f]{2})*",
    "date": rf"{_INFINITY}|{_DATE}( BC)?",
    "float4": _NOT_FINITE,
    "float8": _NOT_FINITE,
    "numeric": _NOT_FINITE,
    "time": "24:00:00",
}
_INTERVAL_FIELDS = ("year", "month", "day", "hour", "minute", "second")
# The server ignores only ASCII white space, so other spaces are part of an element.
_ARRAY_BOUNDS = re.compile(r"\s*((\[-?\d+:-?\d+\])+=)?(?=\{)", re.ASCII)
_ARRAY_ELEMENT = re.compile(
    r'"((?:[^"\\]|\\.)*+)"|((?:[^\s",{}\\]|\\.)(?:\s*(?:[^\s",{}\\]|\\.))*+)', re.DOTALL | re.ASCII
)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)


def find_pattern(column_type: ColumnType) -> str | None:
    """Return a regular expression for the strings that go to the server unchanged, if any."""
    fraction = rf"(\.\d{{1,{column_type.precision}}})?" if column_type.precision else ""
    timestamp = f"{_DATE} {_TIME}{fraction}"
    match column_type.name:
        case "timestamp":
            pattern = rf"{_INFINITY}|{timestamp}( BC)?"
        case "timestamptz":
            pattern = rf"{_INFINITY}|{timestamp}{_OFFSET}( BC)?"
        case "interval":
            pattern = _build_interval_pattern(column_type, fraction)
        case name if name in _FIXED_PATTERNS:
            pattern = _FIXED_PATTERNS[name]
        case _:
            return None
    return f"^({pattern})$"


def _build_interval_pattern(column_type: ColumnType, fraction: str) -> str:
    """Build a regular expression for the interval strings that a column can store exactly.

    It matches the styles `postgres` and `sql_standard`, but no units that the column's type would
    drop.
    """
    last_field = column_type.shown.split()[-1]
    finest = _INTERVAL_FIELDS.index(last_field if last_field in _INTERVAL_FIELDS else "second")

    def digits(field: str) -> str:
        return r"\d+" if _INTERVAL_FIELDS.index(field) <= finest else "0+"

    if last_field in _INTERVAL_FIELDS[:-1]:
        fraction = ""
    clock = f"[-+]?{digits('hour')}:{digits('minute')}:{digits('second')}{fraction}"
    months = f"[-+]?{digits('month')} mons?"
    days = f"[-+]?{digits('day')}"
    postgres = rf"([-+]?\d+ years? ?)?({months} ?)?({days} days? ?)?({clock})?"
    standard = rf"0|[-+]?\d+-{digits('month')}( {days} {clock})?|{days} {clock}"
    return f"{_INFINITY}|{postgres}|{standard}"


def is_array(text: str) -> bool:
    """Return True if a string begins like an array, with any number of dimensions."""
    return _ARRAY_BOUNDS.match(text) is not None


def replace_elements(text: str, replace: Callable[[str], str]) -> str:
    """Return the string of an array after applying `replace` to each element that is not null."""

    def substitute(match: re.Match[str]) -> str:
        if match[2] and match[2].lower() == "null":
            return "NULL"
        element = replace(_ESCAPE.sub(r"\1", match[1] if match[2] is None else match[2]))
        return '"' + element.replace("\\", "\\\\").replace('"', '\\"') + '"'

    start = text.index("{")
    return text[:start] + _ARRAY_ELEMENT.sub(substitute, text[start:])
