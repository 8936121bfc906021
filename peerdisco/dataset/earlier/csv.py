"""The CSV reader for jobs from 0.4.0 clients, whose pickles refer to these functions.

Such a client chooses a fixed parser for each column, and types are never widened.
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
from peerdisco.dataset.tables.rows import convert_in_chunks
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
    """Yield Arrow batches with the requested CSV columns, or all columns if `columns` is None.

    Raises BadRow if a value does not fit the type of its column.
    """
    parser, header = opened_table(TableParser, fd, url, **dialect)
    names = {name: name or "unnamed" for name in spellings if name in (header or ())}
    names = {name: column for name, column in names.items() if columns is None or column in columns}
    fields = [(column, spellings[name].kind) for name, column in names.items()]
    schema = pa.schema(fields or [(FILLER, pa.null())])
    file = origin_of(url)[0]

    def rows() -> Iterator[dict[str, Any]]:
        for record in parser.records(header or []):
            try:
                yield {
                    column: _value(name, record[name], spellings[name])
                    for name, column in names.items()
                }
            except BadRow as error:
                if parser.watcher is None:
                    raise BadRow(f"{file}, line {parser.line()}: {error}") from None
                parser.watcher.set_aside(error, record, file=file, line=parser.line())

    with at_lines(url, lambda _=0: 0):
        for table in convert_in_chunks(rows(), lambda batch: pa.Table.from_pylist(batch, schema)):
            yield from table.to_batches()


def _value(name: str, text: str, spelling: Spelling) -> Any:
    if spelling.parse is str:
        return text or None
    text = text.strip()
    try:
        return None if text in MISSING else spelling.parse(text)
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
    text = text.replace("\N{MINUS SIGN}", "-")
    if not _NUMBERS[name].fullmatch(text):
        raise ValueError(text)
    thousands = name[1]
    point = name[-2]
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
    timestamp = datetime.fromisoformat(text if _ISO.match(text) else "")
    if (timestamp.tzinfo is not None) != has_zone or re.search(r"[.,]\d{6}0*[1-9]", text):
        raise ValueError(text)
    return timestamp.astimezone(UTC) if has_zone else timestamp


def _by_pattern(pattern: str, has_time: bool, text: str) -> date:
    timestamp = datetime.strptime(text, pattern)  # noqa: DTZ007 - the pattern decides
    return timestamp if has_time else timestamp.date()


def _cast(parse: Callable[[str], Any], kind: pa.DataType, text: str) -> Any:
    return array_as([parse(text)], kind)[0].as_py()


PARSERS = {
    parser.__name__: parser
    for parser in (
        *(_integer, _number, _guessed_float, _boolean, _nothing),
        *(_iso_date, _iso_moment, _by_pattern, _cast),
    )
}
