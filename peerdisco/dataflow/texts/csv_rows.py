"""CSV tables: their reader, and how to split them at row ends.

Quoted fields may contain newlines, so a row is not a line. The standard library's parser finds the
rows in both cases. Ambiguous input is an error whose message names the remedy.
"""

from __future__ import annotations

import csv
import io
import re
import warnings
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import ReadOptions, identify
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts import streams
from peerdisco.dataflow.texts.decoding import lines
from peerdisco.dataflow.texts.lines import FRAME_BYTES_MAX, START_BYTES_MAX
from peerdisco.dataflow.texts.streams import LongLine, blocks_of_lines

DELIMITERS = ",;\t|"
"""The candidates that are detected in the first row."""
LINES_AHEAD = 20
"""Lines examined to decide whether a first row without a delimiter is the header."""
BEGINNING_BYTES = 4096
"""Enough for a header and any lines above it."""

_QUOTED = re.compile(r'"[^"]*("|$)')
_SEPARATOR = re.compile(r"sep=(.)\s", re.IGNORECASE)
"""The first line with which spreadsheets declare their delimiter."""

_COMMAS = bytes.maketrans(DELIMITERS.encode() + b"\r", b",,,,,")

_ON_ONE_LINE = re.compile(rb'"(?<=[,\n]")[^"\n]*"(?=[,\n]|\Z)')
"""A quoted field without a line end. It begins with the quote, since that is found fast."""

_MEANINGS = {
    "unexpected end": "a quote in the row that starts here is never closed",
    "field larger": "a quote in the row that starts here is probably never closed",
    "expected after": "unexpected text after a closing quote; double the quotes within a field",
}
"""What the parser's errors mean."""


@reads(ReaderKind.ROWS)
def csv_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",
    params: Any = None,  # noqa: ARG001 - the signature of a reader
    *,
    header: bool | Sequence[str] = True,
    delimiter: str | None = None,
    skip: int = 0,
    encoding: str | None = None,
) -> Iterator[Any]:
    """A `map_reader` for tables: each row is a dictionary, by the names in the first row.

    Values are text. Empty rows are left out. `functools.partial` gives options, as in
    `map_reader=partial(csv_reader, delimiter=";")`.

    Args:
        fd: The table, compressed or not, or a chunk of it.
        size: Has no effect.
        url: What the file is called in errors.
        params: Has no effect.
        header: False for rows that are lists, or the names of the columns of a table that has none.
        delimiter: What separates the fields; default: the comma, semicolon, tab or bar in the
            first row.
        skip: Number of lines to skip before the first row.
        encoding: Of the text; when left out, UTF-8 or as a byte order mark says.

    Raises BadRow, UnreadableKind and CorruptRecords.
    """
    name = url or str(getattr(fd, "name", "a table"))
    form, fd = identify(fd, name)
    if form.is_compressed:
        fd = form.text(fd, ReadOptions(name=name))
    text = _split(fd, encoding, name)
    first = list(islice(text, 1))
    table = _Table(name, chain(first, text))
    beginning = streams.beginning_of(fd)
    top = _Table(name, _split(io.BytesIO(beginning), encoding)) if beginning else table
    top.begin(skip, delimiter)
    columns = top.columns() if header is True else header
    table.delimiter, table.spaced = top.delimiter, top.spaced
    if columns is False:
        yield from table.rows()
    else:
        yield from table.records(list(columns))


def blocks_of_rows(file: BinaryIO, limit: int, size: int) -> Iterator[bytes]:
    """Like `blocks_of_lines`, but the blocks consist of whole rows.

    A caller that stores them as separate chunks must store `beginning_of` the first block with the
    later ones, so that `csv_reader` finds the header. The delimiter need not be known: an opening
    quote follows one of DELIMITERS. Raises LongLine for a row of more than `limit` bytes.
    """
    held, scanned, offset = b"", 0, 0
    for block in blocks_of_lines(file, limit, size):
        held += block
        if len(held) < min(2 * scanned, limit):
            continue  # a row of many lines is not scanned again for each of them
        end = _end_of_rows(held) if b'"' in held else len(held)
        if end:
            yield held[:end]
        offset, held = offset + end, held[end:]
        scanned = len(held)
        if scanned > limit:
            raise LongLine(offset)
    if held:
        yield held


def beginning_of(block: bytes) -> bytes:
    """The first lines of a table, header included, out of its first block."""
    end = block.rfind(b"\n", 0, BEGINNING_BYTES) + 1
    return block[: end or block.find(b"\n", 0, START_BYTES_MAX) + 1]


def header_of(beginning: bytes) -> tuple[bytes, bool]:
    """The lines up to and including a table's header, and whether the detection is certain.

    The first row is data if it has numbers in the columns where later rows do; then there is no
    header. A table without numbers gives no evidence, and its first row counts as the header.
    """
    table = _Table("", _split(io.BytesIO(beginning), None))
    rows: list[list[str]] = []
    lines = 0
    with suppress(BadRow):  # the last row may be truncated
        table.begin(0, None)
        for row in table.rows():
            lines = lines or table.passed
            rows.append(row)
    votes = 0
    for name, *values in zip(*rows, strict=False):
        if values and all(map(_is_number, values)):
            votes += -1 if _is_number(name) else 1
    header = b"".join(islice(io.BytesIO(beginning), lines)) if votes >= 0 else b""
    return header, votes != 0


def _is_number(text: str) -> bool:
    try:
        return bool(text) and float(text) is not None
    except ValueError:
        return False


class _Table:
    """A parser for the lines of a table; `passed` counts the lines read."""

    def __init__(self, name: str, text: Iterable[str]) -> None:
        self._name = name
        self._text = iter(text)
        self._begin = self.passed = 0  # `_begin`: lines before the current row
        self.delimiter = ","
        self.spaced = False

    def begin(self, skip: int, delimiter: str | None) -> None:
        """Go to the first row, and find out what separates the fields."""
        self.passed += sum(1 for _ in islice(self._text, skip))
        first_line = next(self._text, "")
        if declared := _SEPARATOR.fullmatch(first_line):
            delimiter = delimiter or declared[1]
            self.passed += 1
        else:
            self._text = chain([first_line], self._text)
        ahead: list[str] = []
        for line in self._text:
            if line.strip():
                ahead = [line, *islice(self._text, LINES_AHEAD - 1)]
                break
            self.passed += 1
        self._begin = self.passed
        self._text = chain(ahead, self._text)
        first, *later = [_QUOTED.sub("", line) for line in ahead] or [""]
        found = [each for each in DELIMITERS if each in first]
        if delimiter is None and len(found) > 1:
            raise self._bad(
                f"the delimiter may be {found[0]!r} or {found[1]!r}; specify it, as in "
                f"delimiter={found[1]!r}"
            )
        if delimiter is None and not found and any(set(DELIMITERS) & set(line) for line in later):
            raise self._bad(
                "this row has one field, but later rows have more; specify the number of "
                "lines above the header, as in skip=2, or the delimiter, as in "
                "delimiter=','"
            )
        self.delimiter = delimiter or "".join(found) or ","
        self.spaced = 0 < first.count(self.delimiter) == first.count(self.delimiter + " ")

    def columns(self) -> list[str]:
        """The names in the first row."""
        names = [field.strip() for field in next(self.rows(), [""])]
        while len(names) > 1 and not names[-1]:
            names.pop()
        twice = next((name for name in names if names.count(name) > 1), None)
        if twice is not None:
            raise self._bad(
                f"two columns are named {twice!r}; pass the column names yourself, as in "
                "header=['one', 'two'], skip=1"
            )
        return names

    def records(self, columns: list[str]) -> Iterator[dict[str, str]]:
        """The rows by the names of their columns."""
        for fields in self.rows():
            if len(fields) != len(columns):
                while len(fields) > len(columns) and not fields[-1]:
                    fields.pop()
                if len(fields) != len(columns):
                    raise self._bad(
                        f"the row has {len(fields)} fields, but there are {len(columns)} "
                        "columns; correct the row, or read rows as lists (header=False). "
                        "If the header is further down, specify the number of lines "
                        "above it, as in skip=2"
                    )
            yield dict(zip(columns, fields, strict=True))

    def rows(self) -> Iterator[list[str]]:
        """The fields of each row that is not empty."""
        csv.field_size_limit(max(csv.field_size_limit(), FRAME_BYTES_MAX))
        parser = csv.reader(
            self._text, delimiter=self.delimiter, skipinitialspace=self.spaced, strict=True
        )
        above = self.passed
        try:
            for fields in parser:
                self._begin, self.passed = self.passed, above + parser.line_num
                if any(map(str.strip, fields)):
                    yield fields
        except csv.Error as error:
            self._begin = self.passed
            meanings = (words for part, words in _MEANINGS.items() if part in str(error))
            raise self._bad(next(meanings, str(error))) from error

    def _bad(self, what: str) -> BadRow:
        return BadRow(f"{self._name}, line {self._begin + 1}: {what}")


def _split(file: BinaryIO, encoding: str | None, name: str = "") -> Iterator[str]:
    """The lines of a table, where a carriage return outside of quotes ends a row too."""
    text = lines(file, encoding, name=name, warn=warnings.warn)
    text.reconfigure(newline="")
    return text


def _end_of_rows(block: bytes) -> int:
    """Where the last whole row in a block of lines ends."""
    csv.field_size_limit(max(csv.field_size_limit(), FRAME_BYTES_MAX))
    fields = block.translate(_COMMAS)
    if 2 * _ON_ONE_LINE.subn(b"", b"\n" + fields)[1] == fields.count(b'"'):
        return len(block)  # all quotes are around fields that end where they began
    text = fields.decode("latin-1")
    # The line that is added becomes a row of its own, or the end of one that is not whole.
    parser = csv.reader(chain(io.StringIO(text, newline="\n"), [""]), skipinitialspace=True)
    whole = lines = 0
    for _ in parser:
        whole, lines = lines, parser.line_num
    return sum(map(len, islice(io.BytesIO(block), whole)))
