"""Compares tables as collections of rows, in which duplicates count and order does not.

Pure: it does no I/O and reads no clock.
"""

import dataclasses
import hashlib
import math
import pickle
from collections import Counter, deque
from collections.abc import Collection, Mapping
from typing import Any

import msgspec

ROWS_SHOWN_MAX = 3
CELL_CHARACTERS_MAX = 60
FLOAT_DIGITS = 12
"""Later digits of a sum depend on the order in which tasks have finished."""
FILE_HASH = "file sha256"
"""The only column of a file that cannot be decoded."""
_EXACT_REPRS = ("builtins", "datetime", "decimal", "uuid")

Row = tuple[tuple[str, str | float], ...]
"""The names and values of a row's columns. Every value but a finite float is a string."""
type Tables = dict[str, Counter[Row]]


class Rows(msgspec.Struct, frozen=True):
    """A number of rows, and a few of them."""

    count: int
    examples: list[str]


class Difference(msgspec.Struct, frozen=True):
    """How a table differs from the same table in the first trial.

    Attributes:
        doubled: Additional copies of expected rows.
        columns: If rows have only changed, the columns whose values differ.
        note: Says if the table exists in only one of the trials.
    """

    table: str
    lost: Rows
    doubled: Rows
    unexpected: Rows
    columns: list[str]
    note: str


def to_row(record: object, ignored_columns: Collection[str] = ()) -> Row:
    """Convert a dictionary, a key-value pair or any other record to a row."""
    if isinstance(record, tuple) and len(record) == 2:
        key, value = record
        has_columns = isinstance(value, Mapping) and not value.keys() & {"key", "value"}
        record = {"key": key, **(value if has_columns else {"value": value})}
    fields = record if isinstance(record, Mapping) else {"value": record}
    cells = (
        (str(name), value if type(value) is float and math.isfinite(value) else _to_text(value))
        for name, value in fields.items()
        if name not in ignored_columns
    )
    return tuple(sorted(cells, key=lambda cell: cell[0]))


def _to_text(value: Any) -> str:
    if hasattr(value, "tolist"):
        value = value.tolist()
    if dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, float):
        return f"{value:.{FLOAT_DIGITS}g}"
    if isinstance(value, Mapping):
        items = (f"{_to_text(key)}: {_to_text(item)}" for key, item in value.items())
        return f"{{{', '.join(sorted(items))}}}"
    if isinstance(value, set | frozenset):
        return f"{{{', '.join(sorted(map(_to_text, value)))}}}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_to_text, value))}]"
    if hasattr(value, "isoformat"):
        return str(value.isoformat())
    if type(value).__module__ in _EXACT_REPRS:
        return repr(value)
    # The `repr` of any other object may leave out some of its contents.
    return f"<{type(value).__name__} {hashlib.sha256(pickle.dumps(value)).hexdigest()}>"


def compare_tables(expected: Tables, actual: Tables) -> list[Difference]:
    """Return a difference for each table that is not the same in both trials."""
    differences = []
    for name in sorted(expected.keys() | actual.keys()):
        old, new = expected.get(name, Counter()), actual.get(name, Counter())
        lost, extra = old - new, new - old
        _remove_rounding_errors(lost, extra)
        lost, extra = +lost, +extra
        note = "is missing" if name not in actual else "is new" if name not in expected else ""
        if lost or extra or note:
            doubled = Counter({row: count for row, count in extra.items() if row in old})
            columns = _find_changed_columns(lost, extra) if lost.total() == extra.total() else []
            rows = _summarize(lost), _summarize(doubled), _summarize(extra - doubled)
            differences.append(Difference(name, *rows, columns, note))
    return differences


def _remove_rounding_errors(lost: Counter[Row], extra: Counter[Row]) -> None:
    """Remove the pairs of rows that differ only in the last digits of their floats."""

    def without_floats(row: Row) -> Row:
        return tuple((name, value if isinstance(value, str) else 0.0) for name, value in row)

    def floats(row: Row) -> list[float]:
        return [value for _, value in row if isinstance(value, float)]

    def order(row: Row) -> list[float]:
        return [float(_to_text(value)) for value in floats(row)]

    candidates: dict[Row, deque[Row]] = {}
    for row in sorted(extra.elements(), key=order):
        candidates.setdefault(without_floats(row), deque()).append(row)
    for row in sorted(lost.elements(), key=order):
        if others := candidates.get(without_floats(row)):
            other = others.popleft()
            pairs = zip(floats(row), floats(other), strict=True)
            if all(math.isclose(*pair, rel_tol=10**-FLOAT_DIGITS) for pair in pairs):
                lost[row] -= 1
                extra[other] -= 1


def _find_changed_columns(lost: Counter[Row], extra: Counter[Row]) -> list[str]:
    cells = Counter(cell for row in lost.elements() for cell in row)
    cells.subtract(cell for row in extra.elements() for cell in row)
    return sorted({name for (name, _), count in cells.items() if count})


def _summarize(rows: Counter[Row]) -> Rows:
    texts = (", ".join(f"{name}={_show(value)}" for name, value in row) for row in rows)
    return Rows(rows.total(), sorted(texts)[:ROWS_SHOWN_MAX])


def _show(value: str | float) -> str:
    text = value if isinstance(value, str) else f"{value:.{FLOAT_DIGITS + 2}g}"
    return text if len(text) <= CELL_CHARACTERS_MAX else f"{text[:CELL_CHARACTERS_MAX]}..."
