"""Writes CSV for datasets so that `read` returns the same values. See `texts/csv_exact.py`.

It differs from the CSV of ordinary jobs only where a value would otherwise be misread.
"""

import json
import re
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from peerdisco.dataflow.texts.csv_exact import mark_header
from peerdisco.dataflow.writing.cells import NUMBERS, as_text
from peerdisco.spec.running_task import RUNNING

_BLANK = "[\t-\r\x1c- \x85\xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000]"
_SIGN = "[-+\N{MINUS SIGN}]?"
_I = "[i\u0130\u0131]"  # Python folds the two Turkish letters to i, but Arrow does not.
_WORDS = rf"NA|N/A|n/a|#N/A|null|NULL|None|\\N|(?i:true|false|{_SIGN}(nan|{_I}nf({_I}n{_I}ty)?))"
_DIGITS = f"{_SIGN}[.,]?[0-9]([-+.,:/'\u20190-9eEtTzZ]|{_BLANK})*([AaPp][Mm])?"
_AMOUNTS = rf"[-+(]*[$€£¥]?{_BLANK}?{_DIGITS}[$€£¥%]?[-)]?"
_MONTH = "(?i:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[A-Za-z]*"
_DATES = (
    f"([A-Za-z]+,? )?(([0-9]+[-/. ]+)?{_MONTH}[-/. ]+[0-9]+[-/., ]"
    f"|[0-9]+[-/. ]+{_MONTH}[-/., ]+[0-9]|[0-9]+[-/.][0-9]+[-/.][0-9]).*"
)
NO_TEXT = f"{_BLANK}*(|{_WORDS}|{_AMOUNTS}|{_DATES}){_BLANK}*"
"""Matches strings that could be misread as null, a number or a time. Valid in Arrow and Python."""
_IS_NO_TEXT = re.compile(NO_TEXT)
_SPECIAL = re.compile(r'[,"\r\n]')
_SPECIAL_AT_FIRST = re.compile(r'[,;\t|"\r\n]|^\s|\s$')
"""In a header and in a single column, readers look for other delimiters, too."""
_EMPTY = "its empty strings as nulls: write Parquet to keep them"

type Mapper = Callable[[Callable[[Any], Any], Iterable[Any]], Iterator[Any]]
"""The built-in `map`, or a function that returns the same results with threads."""


@dataclass
class ExactCsv:
    """Formats the header and the rows of one table as exact CSV.

    Attributes:
        is_known: Whether readers will know that the file is exact.
        has_mark: Whether the header must carry the mark that identifies the file as exact.
    """

    is_known: bool
    has_mark: bool = False
    _only_name: str | None = field(default=None, init=False)
    _has_empty_text: bool = field(default=False, init=False)

    @classmethod
    def of_file(cls, tables: Iterable[Any], map_in_order: Mapper = map) -> ExactCsv:
        """Create a formatter for tables that are written to a single file.

        The header marks the file as exact CSV if the values need that and the column names allow
        it.
        """
        tables = iter(tables)
        if (first := next(tables, None)) is None:
            return cls(is_known=False)
        if mark_header(_names(first.column_names)) is None:
            _warn_of_changes(first.column_names, chain([first], tables))
            return cls(is_known=False)
        has_mark = any(map_in_order(_needs_mark, chain([first], tables)))
        return cls(is_known=has_mark, has_mark=has_mark)

    def header(self, columns: Sequence[str]) -> str:
        if self._only_name is None and len(columns) == 1:
            self._only_name = columns[0]
            self._warn_of_empty_text()
        names = _names(columns)
        return ",".join((self.has_mark and mark_header(names)) or names) + "\n"

    def rows(self, values: Sequence[Sequence[Any]], cells: Sequence[Sequence[str]]) -> list[str]:
        """Format columns as CSV lines. `cells` contains the text of each of the `values`."""
        if self.is_known and len(cells) == 1 and not self._has_empty_text:
            pairs = zip(values[0], cells[0], strict=True)
            self._has_empty_text = any(value is not None for value, cell in pairs if not cell)
            self._warn_of_empty_text()
        special = _SPECIAL if len(cells) > 1 else _SPECIAL_AT_FIRST
        fields = [self._fields(*pair, special) for pair in zip(values, cells, strict=True)]
        lines: Iterable[str] = map(",".join, zip(*fields, strict=True))
        if len(cells) == 1 or not self.is_known:
            lines = map(_protect_blank_row, lines)
        return [f"{line}\n" for line in lines]

    def _warn_of_empty_text(self) -> None:
        """Warn that a single-column file cannot distinguish empty strings from nulls.

        This is checked after both the header and the rows, since either may be formatted first.
        """
        if self._has_empty_text and self._only_name is not None:
            _warn(self._only_name, _EMPTY)

    def _fields(
        self, values: Sequence[Any], cells: Sequence[str], special: re.Pattern[str]
    ) -> Sequence[str]:
        if set(map(type, values)) <= NUMBERS:
            return cells
        return [
            _quote(cell)
            if special.search(cell)
            or (self.is_known and type(value) in (str, bytes) and _IS_NO_TEXT.fullmatch(cell))
            else cell
            for value, cell in zip(values, cells, strict=True)
        ]


def values_in(column: Any) -> list[Any]:
    """Convert an Arrow column to Python values, using strings for those that would be misread."""
    import pyarrow as pa

    from peerdisco.dataflow.columns.arrays import values_of
    from peerdisco.dataflow.columns.nesting import types_within

    kind = column.type
    if (pa.types.is_timestamp(kind) or pa.types.is_time(kind)) and kind.unit == "ns":
        coarse = pa.time64("us") if pa.types.is_time(kind) else pa.timestamp("us", kind.tz)
        with suppress(pa.ArrowInvalid):
            return values_of(column.cast(coarse))
        return [value and _Spelled(value) for value in column.cast(pa.string()).to_pylist()]
    values = values_of(column)
    is_spelled = (pa.types.is_temporal, pa.types.is_decimal)  # Python would print constructors
    if kind.num_fields and any(
        check(value) for value in types_within(kind) for check in is_spelled
    ):
        encoder = json.JSONEncoder(ensure_ascii=False, default=as_text)
        return [value if value is None else _Spelled(encoder.encode(value)) for value in values]
    return values


class _Spelled(str):
    """The formatted text of a value that is not a string, and so must not be quoted like one."""


def _names(columns: Sequence[str]) -> list[str]:
    return [
        _quote(name) if not name or _SPECIAL_AT_FIRST.search(name) else name for name in columns
    ]


def _quote(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def _protect_blank_row(line: str) -> str:
    """Quote the first field of a blank row, or readers would skip it."""
    if line.replace(",", "").strip():
        return line
    first, comma, rest = line.partition(",")
    return _quote(first) + comma + rest


def _needs_mark(table: Any) -> bool:
    import pyarrow as pa
    from pyarrow import compute

    names = table.column_names
    if any(_IS_NO_TEXT.fullmatch(name) or name != name.strip() for name in names):
        return True
    if table.columns[1:] and table[0].type == pa.string() and _count(table[0], re.escape(names[0])):
        return True  # The row might pass for a repeated header.
    is_blank = True
    for column in table.columns:
        is_blank = compute.and_(is_blank, column.is_null())
        if _has_empty_text(column) or (column.type == pa.string() and _count(column, NO_TEXT)):
            return True
    return bool(compute.any(is_blank).as_py())


def _warn_of_changes(names: Sequence[str], tables: Iterable[Any]) -> None:
    """Warn about each column that would be misread because the file is not marked as exact CSV."""
    import pyarrow as pa

    empty = set[str]()
    like_values = set[str]()
    surely_text = set[str]()
    for table in tables:
        for name, column in zip(names, table.columns, strict=True):
            if _has_empty_text(column):
                empty.add(name)
            if column.type == pa.string() and name not in surely_text:
                count = len(column) - column.null_count
                if _count(column, NO_TEXT) < count or _count(column, "0[0-9]+"):
                    surely_text.add(name)
                elif count:
                    like_values.add(name)
    for name in names:
        if name != name.strip():
            _warn(name, "its name without the spaces around it: rename it, or write Parquet")
        elif name in empty:
            _warn(name, _EMPTY)
        elif name in like_values - surely_text:
            _warn(name, f"its strings as other values: pass it schema={{{name!r}: str}}")


def _has_empty_text(column: Any) -> bool:
    import pyarrow as pa
    from pyarrow import compute

    is_text = column.type in (pa.string(), pa.binary())
    return is_text and compute.min(compute.binary_length(column)).as_py() == 0


def _count(texts: Any, pattern: str) -> int:
    from pyarrow import compute

    return compute.sum(compute.match_substring_regex(texts, f"^(?:{pattern})$")).as_py() or 0


def _warn(name: str, change: str) -> None:
    message = f"this CSV cannot hold the column {name!r} exactly, and `read` may return {change}"
    (RUNNING.warn or warnings.warn)(message)
