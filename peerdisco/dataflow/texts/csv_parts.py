"""Splits a CSV file at row boundaries, and finds the header that each part needs.

A job knows the dialect from its reader, but `ddfs chunk` has to guess it. If a wrong guess splits a
row, `csv_reader` later finds an unclosed quote and fails.
"""

import io
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import BinaryIO

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_rows import (
    DELIMITERS,
    SEPARATOR,
    TableParser,
    remove_quoted_parts,
)
from peerdisco.dataflow.texts.lines import START_BYTES_MAX
from peerdisco.dataflow.texts.streams import LongLine, blocks_of_lines

BEGINNING_BYTES = 4096
"""How much of a table's start its later chunks store, unless the header ends further down."""
NUMPY_BYTES_MIN = 1 << 16
"""A smaller block is not worth importing NumPy."""
SAMPLE_ROWS = 200
"""Rows from which a dialect is guessed."""
RARE_DELIMITERS = "^~\x01\x1f"
OWN_DELIMITERS_MAX = 8
"""How many other characters of the first row are tried as the delimiter."""
YEARS = range(1800, 2200)

_ON_ONE_LINE = re.compile(rb'"(?<=[,\n]")[^"\n]*"(?=[,\r\n]|\Z)')
"""Matches a quoted field without a line end; a leading quote makes the search fast."""
_TABLE_NAME = re.compile(r"\.(csv|tsv)(\.[a-z0-9]{1,4})?$", re.IGNORECASE)
_NAME = re.compile(r"[\w .()%/-]*")
_MISSING = ("", "NA", "N/A", "null", "NULL", "\\N")
_VALUE = re.compile(
    r"""(?P<time>(\d{1,4}([-/.])\w{1,3}\3\d{2,4}|\d\d?[ ][a-z]{3,9}[ ]\d{4}
        |[a-z]{3,9}[ ]\d\d?,[ ]\d{4})([ T]\d\d?:\d\d.*)?|\d\d?:\d\d(:[\d.]+)?([ ]?[ap]m)?)
    |(?P<number>-?[$€£¥]?[ ]?-?\d[\d.,]*[ ]?[$€£¥%]?)
    |(?P<boolean>true|false)
    |(?P<address>[^\s@]+@[^\s@]+\.\w+|https?://\S+|[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12})""",
    re.IGNORECASE | re.VERBOSE,
)
"""Matches the kinds of values that are unlikely names for a column of such values."""


class Layout:
    """The delimiter and header position of a CSV file, detected from its first bytes.

    Attributes:
        header_end: The offset after the first row below any notes; 0 if the sample lacks it.
        notes: The number of lines up to the end of these notes.
    """

    def __init__(self, sample: bytes, dialect: Dialect | None = None) -> None:
        dialect = dialect or Dialect()
        lines = sample.splitlines(keepends=True)
        if len(sample) >= START_BYTES_MAX:
            lines.pop()  # it may be incomplete
        text = [line.decode(errors="replace") for line in lines]
        delimiter = dialect.delimiter
        skip = dialect.skip
        if skip is None:
            delimiter, skip = _guess_dialect(text, dialect)
        self._quoting = dialect.quoting
        self._table = TableParser("", text, dialect.quoting)
        with suppress(BadRow):  # the reader reports it
            self._table.begin(skip, delimiter)
        self._notes_end = sum(map(len, lines[: dialect.skip or 0]))
        rows = list(_rows(self._table, text[self._table.passed :]))
        padded = _count_padded_notes([fields for fields, _ in rows]) if dialect.skip is None else 0
        self.notes = self._table.passed + rows[padded - 1][1] if padded else skip
        self.delimiter = self._table.delimiter
        del rows[:padded]
        self._has_notes = skip + padded > 0
        self._rows = [fields for fields, _ in rows]
        self.header_end = sum(map(len, lines[: self._table.passed + rows[0][1]])) if rows else 0

    def blocks(self, file: BinaryIO, limit: int, size: int) -> Iterator[bytes]:
        """Yield blocks of whole CSV rows of about `size` bytes.

        The first block includes the header.

        Raises LongLine for a row of more than `limit` bytes.
        """
        pending = b""
        scanned = 0
        offset = 0
        for block in blocks_of_lines(file, limit, size):
            pending += block
            if len(pending) < min(2 * scanned, limit) or offset + len(pending) < self.header_end:
                continue  # a row of many lines is not scanned again for each of them
            notes = max(0, self._notes_end - offset)
            end = notes + self._end_of_rows(pending[notes:])
            if end == notes or offset + end < self.header_end:
                end = 0
            if end:
                yield pending[:end]
            offset = offset + end
            pending = pending[end:]
            scanned = len(pending)
            if scanned > limit:
                raise LongLine(offset)
        if pending:
            yield pending

    def beginning(self, block: bytes) -> bytes:
        """Return the start of a CSV file, including its header, given the file's first block.

        Later chunks store these bytes, so that each chunk can be read on its own.
        """
        return block[: max(self.header_end, block.rfind(b"\n", 0, BEGINNING_BYTES) + 1)]

    def has_header(self) -> tuple[bool, bool]:
        """Return whether the first row is a header, and whether that answer is certain.

        A name above numbers or dates indicates a header. A value above others of its kind suggests
        data, less surely.
        """
        names = data = 0
        for position, (name, *cells) in enumerate(zip(*self._rows, strict=False)):
            if names and not _kind_of(name):  # Another name would change nothing.
                continue
            values = [cell for cell in cells if cell.strip() not in _MISSING]
            kind = _kind_of(values[0]) if values else ""
            if not kind or any(_kind_of(value) != kind for value in values):
                continue
            if _kind_of(name) == kind:
                data += not _is_year(name) or 2 * sum(map(_is_year, values)) > len(values)
            elif not position or name.strip() not in _MISSING:  # An index has no name.
                names += 1
        return bool(names or not data), bool(names and not data and not self._has_notes)

    def has_named_values(self) -> bool:
        """Return True if the first row has a name above numbers or dates, as only a header can."""
        return (
            any(
                _kind_of(name) != _kind_of(value) != ""
                for name, value, *_ in zip(*self._rows, strict=False)
            )
            if self._rows[1:]
            else False
        )

    def begins_widest(self) -> bool:
        """Return True if the first row fills every column that any row uses.

        Such a row is not a title.
        """
        filled = [{n for n, field in enumerate(row) if field.strip()} for row in self._rows]
        return all(columns <= filled[0] for columns in filled)

    def is_table(self) -> bool:
        """Return True if a text of unknown format looks like a CSV table with a header."""
        widths = {len(fields) for fields in self._rows[:-1]}  # the last may be incomplete
        is_regular = len(widths) == 1 and widths != {1} and self._table.delimiter in DELIMITERS
        return is_regular and all(map(_NAME.fullmatch, self._rows[0])) and self.has_header()[0]

    def _end_of_rows(self, block: bytes) -> int:
        """Return the offset at which the last complete CSV row in a block of lines ends."""
        if not self._quoting or b'"' not in block:
            return len(block)
        delimiter = self._table.delimiter.encode()
        if block.endswith(b"\n") and _ends_outside_quotes(block, delimiter):
            return len(block)
        if block.endswith(b"\n") and len(delimiter) == 1 and len(block) >= NUMPY_BYTES_MIN:
            with suppress(ModuleNotFoundError):  # A client may lack NumPy.
                from peerdisco.dataflow.texts.csv_row_ends import find_row_starts

                if rows := find_row_starts(block, self._table.delimiter, True):
                    return rows[2]
        fields = block
        if delimiter != b",":  # 0xFF, which UTF-8 never has, replaces the commas that are data
            fields = block.replace(b",", b"\xff").replace(delimiter, b",")
        if 2 * _ON_ONE_LINE.subn(b"", b"\n" + fields)[1] == fields.count(b'"'):
            return len(block)  # all quotes are around fields that end where they began
        lines = block.splitlines(keepends=True)
        text = io.StringIO(block.decode(errors="replace"), newline="")
        # The added empty line becomes a row of its own, or the end of an incomplete row.
        parser = self._table.parser(chain(text, [""]))
        whole = passed = 0
        for _ in parser:
            if passed and lines[passed - 1].endswith(b"\n"):  # a chunk must end with a newline
                whole = passed
            passed = parser.line_num
        return sum(map(len, lines[:whole]))


def is_table_name(name: str) -> bool:
    """Return True if a file's name says that the file is a CSV or TSV table."""
    return _TABLE_NAME.search(name) is not None


def header_of(beginning: bytes) -> tuple[bytes, bool]:
    """Return a CSV file's lines up to the end of its header, and whether that is certain."""
    layout = Layout(beginning, Dialect())
    has_header, is_sure = layout.has_header()
    return beginning[: layout.header_end] if has_header else b"", is_sure


def _ends_outside_quotes(block: bytes, delimiter: bytes) -> bool:
    """Return True if the last quote of a block proves that no quoted field remains open.

    A quote that follows text either closes its field, or is a plain character in an unquoted field.
    """
    before = block[: block.rindex(b'"')]
    text = before.rstrip(b" ")
    if not text or before.endswith(delimiter):
        return False
    return not text.endswith((delimiter, b'"', b"\r", b"\n"))


def _rows(table: TableParser, text: Sequence[str]) -> Iterator[tuple[list[str], int]]:
    """Iterate over the first complete, non-blank rows, each with the number of its last line."""
    parser = table.parser(chain(text, [""]))
    rows = ((fields, parser.line_num) for fields in parser if any(map(str.strip, fields)))
    return islice((row for row in rows if row[1] <= len(text)), SAMPLE_ROWS)


def _guess_dialect(text: Sequence[str], dialect: Dialect) -> tuple[str | None, int]:
    """Guess the delimiter that gives the most regular rows, and how many lines precede them."""
    if text and SEPARATOR.fullmatch(text[0]):
        return dialect.delimiter, 0
    first = remove_quoted_parts(next(filter(str.strip, text), "")).strip("\r\n")
    candidates = [character for character in dict.fromkeys(first) if not character.isalnum()][
        :OWN_DELIMITERS_MAX
    ]
    table = TableParser("", (), dialect.quoting)
    best = (0.5, 1, 0)
    guess = (dialect.delimiter or ",", 0)
    delimiters = dialect.delimiter or dict.fromkeys([*DELIMITERS, *RARE_DELIMITERS, *candidates])
    for delimiter in filter("".join(text).__contains__, delimiters):
        table.delimiter = delimiter
        table.spaced = 0 < first.count(delimiter) == first.count(delimiter + " ")
        rows = list(_rows(table, text))
        widths = [len(fields) for fields, _ in rows]
        wide = Counter(width for width in widths if width > 1)
        if not wide:
            continue
        [(usual, count)] = wide.most_common(1)
        notes = next(number for number, width in enumerate(widths) if width >= usual)
        # Rows of uneven width are accepted only for the common delimiters.
        below = widths[notes:]
        fitting = len(below) - below.count(1) if delimiter in DELIMITERS else count
        score = fitting / len(below), -notes, count
        if score > best and (count > 1 or not notes):
            best = score
            guess = (delimiter, rows[notes - 1][1] if notes else 0)
    return guess


def _count_padded_notes(rows: Sequence[Sequence[str]]) -> int:
    """Return how many leading rows are notes, such as titles, that are padded with empty cells.

    A header may also end with empty cells. Rows with several filled cells therefore count as notes
    only if the row after them has names above numeric columns.
    """
    if not rows or (rows[0][-1].strip() and len(rows[0]) == max(map(len, rows))):
        return 0
    filled = [sum(1 for field in fields if field.strip()) for fields in rows]
    widths = [max(n for n, field in enumerate(fields, 1) if field.strip()) for fields in rows]
    usual = max(Counter(reversed(widths)).most_common(1), default=(0, 0))[0]
    notes = next((number for number, width in enumerate(widths) if width >= usual), 0)
    if not notes or any(_is_number(name) and not _is_year(name) for name in rows[notes]):
        return 0
    columns = zip(*rows[notes:], strict=False)
    has_names = any(
        values and all(map(_is_number, values)) and not _is_number(name)
        for name, *values in columns
    )
    return notes if has_names or max(filled[:notes]) == 1 else 0


def _kind_of(text: str) -> str:
    match = _VALUE.fullmatch(text.strip())
    return "number" if _is_number(text) else str(match.lastgroup) if match else ""


def _is_number(text: str) -> bool:
    try:
        return bool(text) and float(text) is not None
    except ValueError:
        return False


def _is_year(text: str) -> bool:
    return len(text) == len(str(YEARS.start)) and text.isdecimal() and int(text) in YEARS
