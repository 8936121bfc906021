"""Reads CSV for the jobs of programs with 0.4.0, which name these functions in their packs.

Such a program has chosen each column's parser itself, and knows of no widening.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, date, datetime
from typing import Any, BinaryIO

import pyarrow as pa

from peerdisco.dataflow.columns.conversion import array_as
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.row_watcher import at_lines
from peerdisco.dataflow.texts.csv_rows import TableParser, opened_table
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.sources.csv.spellings import COMMA, MISSING, POINT, Spelling
from peerdisco.dataset.tables.rows import in_tables
from peerdisco.dataset.tables.schemas import FILLER

_NUMBER = r"[-+]?((\d+|[1-9]\d{{0,2}}([{1}' \xa0\u202f]\d{{3}})+)([{0}]\d*)?|[{0}]\d+)(e[-+]?\d+)?"
_NUMBERS = {
    name: re.compile(_NUMBER.format(*marks) + "|[-+]?(nan|inf(inity)?)", re.ASCII | re.IGNORECASE)
    for name, marks in ((POINT, ".,"), (COMMA, ",."))
}
_CODE = re.compile(r"0\d+|\+\d{7,}|-?\d{19,}")
_ISO = re.compile(r"\d{4}-\d\d-\d\d")


@reads(ReaderKind.ROWS)
def csv_tables(
    fd: BinaryIO,
    _size: int,
    url: str,
    _params: object,
    *,
    columns: Sequence[str] | None,
    spellings: Mapping[str, Spelling],
    **dialect: Any,
) -> Iterator[pa.RecordBatch]:
    """Yield these columns, or all. Raises BadRow."""
    parser, header = opened_table(TableParser, fd, url, **dialect)
    names = {name: name or "unnamed" for name in spellings if name in (header or ())}
    names = {name: own for name, own in names.items() if columns is None or own in columns}
    fields = [(own, spellings[name].kind) for name, own in names.items()]
    schema, file = pa.schema(fields or [(FILLER, pa.null())]), origin_of(url)[0]

    def rows() -> Iterator[dict[str, Any]]:
        for record in parser.records(header or []):
            try:
                yield {
                    own: _value(name, record[name], spellings[name]) for name, own in names.items()
                }
            except BadRow as error:
                if parser.watcher is None:
                    raise BadRow(f"{file}, line {parser.line()}: {error}") from None
                parser.watcher.set_aside(error, record, file=file, line=parser.line())

    with at_lines(url, lambda _=0: 0):
        for table in in_tables(rows(), lambda some: pa.Table.from_pylist(some, schema)):
            yield from table.to_batches()


def _value(name: str, text: str, spelling: Spelling) -> Any:
    if spelling.parse is str:
        return text or None
    try:
        return None if (text := text.strip()) in MISSING else spelling.parse(text)
    except ValueError:
        raise BadRow(
            f"{text!r:.100} does not fit the column {name!r}, which is read as {spelling.name}: "
            "correct it, or name another type in schema="
        ) from None


def _integer(text: str) -> int:
    number = int(text)
    is_plain = str(number) == text or (f"{number:+}" == text and not _CODE.fullmatch(text))
    if not is_plain or number.bit_length() > 63:
        raise ValueError(text)
    return number


def _number(name: str, make: Callable[[str], Any], text: str) -> Any:
    if not _NUMBERS[name].fullmatch(text := text.replace("\N{MINUS SIGN}", "-")):
        raise ValueError(text)
    thousands, point = name[1], name[-2]
    return make(re.sub(f"[{thousands}' \xa0\u202f]", "", text).replace(point, "."))


def _guessed_float(text: str) -> float:
    if text.lstrip("+-").isdigit() and (_CODE.fullmatch(text) or float(text) != int(text)):
        raise ValueError(text)
    return float(text)


def _boolean(text: str) -> bool:
    return bool(["false", "true"].index(text.lower()))


def _nothing(text: str) -> None:
    raise ValueError(text)


def _iso_date(text: str) -> date:
    return date.fromisoformat(text if _ISO.match(text) else "")


def _iso_moment(has_zone: bool, text: str) -> datetime:
    moment = datetime.fromisoformat(text if _ISO.match(text) else "")
    if (moment.tzinfo is not None) != has_zone or re.search(r"[.,]\d{6}0*[1-9]", text):
        raise ValueError(text)
    return moment.astimezone(UTC) if has_zone else moment


def _by_pattern(pattern: str, has_time: bool, text: str) -> date:
    moment = datetime.strptime(text, pattern)  # noqa: DTZ007 - the pattern decides
    return moment if has_time else moment.date()


def _cast(parse: Callable[[str], Any], kind: pa.DataType, text: str) -> Any:
    return array_as([parse(text)], kind)[0].as_py()


PARSERS = {
    one.__name__: one
    for one in (
        *(_integer, _number, _guessed_float, _boolean, _nothing),
        *(_iso_date, _iso_moment, _by_pattern, _cast),
    )
}
