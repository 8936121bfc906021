"""`BlockParser`: the rows of a dataset's CSV as tables of texts, with their lines.

Arrow parses the blocks that have only one reading. Any other block takes the way of `csv_reader`,
which so alone defines the result.
"""

from __future__ import annotations

import codecs
import io
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

import numpy as np
import pyarrow as pa
from pyarrow import compute, csv

from peerdisco.dataflow.reader_kinds import has_quoting
from peerdisco.dataflow.texts.csv_exact import fields_of, is_marked
from peerdisco.dataflow.texts.csv_rows import DELIMITERS, TableParser

BLOCK_BYTES = 2 << 20
UNNAMED = "unnamed"
"""The name of the only column without one, as pandas writes its index."""

_QUOTE, _FEED, _RETURN = b'"\n\r'
_RAGGED = (
    "; correct the row, or set such rows aside with max_bad_records=. If the header is further "
    "down, pass the number of lines above it as skip=; if it lacks names, pass header=[...]"
)


class Header(NamedTuple):
    """The columns of a file. Rows may lack those after the first `least`, which had no names."""

    names: Sequence[str]
    least: int


def header_of(fields: Sequence[str]) -> Header:
    """Give a name of its own to each column: repeated and missing ones as DuckDB does."""
    least = max((place for place, one in enumerate(fields, 1) if one), default=len(fields))
    names: dict[str, str] = {}
    for place, field in enumerate(fields):
        is_alone = place < least and fields[:least].count("") == 1
        stem = field or (UNNAMED if is_alone else f"column{place:0{len(str(len(fields) - 1))}}")
        name, number = stem, 0
        while name.lower() in names:
            name = f"{stem}_{(number := number + 1)}"
        names[name.lower()] = name
    return Header(list(names.values()), least)


class Bad(NamedTuple):
    """A bad record, which may stand for several `rows`."""

    line: int
    problem: str
    record: object
    rows: int = 1


class Block(NamedTuple):
    """Some rows, in which empty fields are null; the line of each; and the bad rows among them.

    Attributes:
        quoted: Columns that exact CSV shows to be text, if the parser `tells_quotes`.
    """

    texts: pa.Table
    lines: Sequence[int]
    bad: Sequence[Bad] = ()
    quoted: Collection[str] = ()


class BlockParser(TableParser):
    """A parser that can pass whole blocks to Arrow. It leaves bad rows to its caller."""

    def __init__(self, name: str, text: io.TextIOWrapper, quoting: bool | None) -> None:
        self._lines = _Lines(text.detach().read1)  # type: ignore[attr-defined]  # it is buffered
        super().__init__(name, self._lines, quoting)
        self._bad_rows: list[Bad] = []
        self.tells_quotes = False

    def columns(self) -> list[str]:
        """The fields of the first row, whether or not they are fit for names."""
        fields = next(self.rows(), [])
        if self._bad_rows:
            self._begin -= self.line() - self._bad_rows[0].line
            raise self._bad(self._bad_rows[0].problem.removesuffix(self.advice))
        is_standard = self.delimiter == "," and has_quoting(self._quoting) and not self._begin
        self.is_output |= is_standard and is_marked("".join(self._row_lines))
        return fields if self.is_output else [field.strip() for field in fields]

    def blocks(self, header: Header, wanted: Sequence[str]) -> Iterator[Block]:
        """Yield these columns, at least one, of all further rows."""
        ahead = islice(self._text, self._lines.count - self.passed)
        self._lines.put_back("".join(ahead).encode())
        while data := self._lines.take():
            yield self._by_arrow(data, header, wanted) or self._by_python(data, header, wanted)

    def _goes_on(self) -> bool:
        return True

    def _set_aside(self, problem: str, text: str, count: int = 1) -> None:
        self._bad_rows.append(Bad(self.line(), problem + self.advice, text, count))

    def _is_of_nulls(self, fields: Sequence[str]) -> bool:
        """Also if the first field has quotes and the last has none, unlike in an empty row."""
        text = "".join(self._row_lines).rstrip("\r\n")
        is_set_off = text.startswith('"') and (len(fields) == 1 or not text.endswith('"'))
        return is_set_off or super()._is_of_nulls(fields)

    def _by_python(self, data: bytes, header: Header, wanted: Sequence[str]) -> Block:
        self._text = self._lines_until(self.passed + self._lines.put_back(data))
        names, width = header.names, len(header.names)
        rows: list[Sequence[str | None]] = []
        lines: list[int] = []
        quoted: set[str] = set()
        for fields in self.rows():
            if len(fields) < header.least or any(fields[width:]):
                self._set_ragged_aside(fields, names[: header.least])
                continue
            row = [field or None for field in fields] + [None] * (width - len(fields))
            if self._has_exact_quotes() and row != [None]:
                for place, field in enumerate(islice(fields_of("".join(self._row_lines)), width)):
                    if field.startswith('"'):
                        row[place] = fields[place]
                        quoted.add(names[place])
            rows.append(row)
            lines.append(self.line())
        columns = {
            name: pa.array([row[place] for row in rows], pa.string())
            for name, place in zip(wanted, map(names.index, wanted), strict=True)
        }
        bad, self._bad_rows = self._bad_rows, []
        return Block(pa.table(columns), lines, bad, quoted)

    def _lines_until(self, end: int) -> Iterator[str]:
        """Yield lines until so many are passed, and further while a row goes on."""
        given = self.passed
        while self.passed < max(end, given) and (line := next(self._lines, "")):
            given += 1
            yield line

    def _set_ragged_aside(self, fields: list[str], names: Sequence[str]) -> None:
        while len(fields) > len(names) and not fields[-1]:
            fields.pop()
        problem = f"the row has {len(fields)} fields, but there are {len(names)} columns"
        advice = "" if self.watcher else _RAGGED
        self._set_aside(problem + advice, "".join(self._row_lines), self._joined(names))

    def _has_exact_quotes(self) -> bool:
        """In a single column, `""` is null all the same, since an empty line would be no row."""
        is_standard = self.delimiter == "," and has_quoting(self._quoting) and not self.spaced
        return self.is_output and is_standard

    def _by_arrow(self, data: bytes, header: Header, wanted: Sequence[str]) -> Block | None:
        """Parse the whole rows in some lines, if none is blank or bad; else return None."""
        if self.spaced or self.delimiter not in DELIMITERS or data.startswith(codecs.BOM_UTF8):
            return None
        has_quotes = has_quoting(self._quoting) and b'"' in data
        if has_quotes and self.tells_quotes and self.is_output:
            return None
        found = _rows_in(data if data.endswith(b"\n") else data + b"\n", self.delimiter, has_quotes)
        if found is None:
            return None
        starts, line_count, size = found
        if len(starts) < line_count and self._quoting is None and self.delimiter == "\t":
            return None  # that gets a warning
        texts = self._parsed(data[:size], header, wanted)
        if texts is None or len(texts) != len(starts):
            return None
        self._lines.put_back(data[size:])
        self._begin, self.passed = self.passed, self.passed + line_count
        first = self.line()
        if len(starts) == line_count:
            return Block(texts, range(first, first + line_count))
        return Block(texts, [first + start for start in starts])

    def _parsed(self, data: bytes, header: Header, wanted: Sequence[str]) -> pa.Table | None:
        first_row = io.TextIOWrapper(io.BytesIO(data), "utf-8", newline="")
        places = [str(place) for place in range(len(next(self.parser(first_row))))]
        chosen = [str(header.names.index(name)) for name in wanted]
        beyond = places[len(header.names) :]
        kinds = dict.fromkeys(["0", *chosen, *beyond], pa.string())
        if len(places) < max(1, header.least):
            return None
        try:
            table = csv.read_csv(
                pa.BufferReader(data),
                csv.ReadOptions(column_names=places, use_threads=False, block_size=len(data) + 1),
                csv.ParseOptions(
                    delimiter=self.delimiter, quote_char=has_quoting(self._quoting) and '"'
                ),
                csv.ConvertOptions(
                    check_utf8=False,
                    column_types=kinds,
                    null_values=[""],
                    strings_can_be_null=True,
                    quoted_strings_can_be_null=len(places) == 1 or not self._has_exact_quotes(),
                    include_columns=list(kinds),
                    include_missing_columns=True,
                ),
            )
        except pa.ArrowInvalid:
            return None
        is_ragged = any(table[place].null_count < len(table) for place in beyond)
        if is_ragged or (not self.is_output and self._may_have_blank_row(table, data)):
            return None
        return pa.Table.from_arrays([table[place] for place in chosen], list(wanted))

    def _may_have_blank_row(self, table: pa.Table, data: bytes) -> bool:
        """The columns at hand mostly rule that out, and a search of the text is slow."""
        blank = True
        for column in table.columns:
            blank = compute.and_(blank, compute.utf8_is_space(column).fill_null(True))
            if not compute.any(blank).as_py():
                return False
        text = pa.scalar(data.removesuffix(b"\n"), pa.string())
        pattern = rf'(?m)^["{self.delimiter}\pZ\pC]*$'
        return bool(compute.match_substring_regex(text, pattern).as_py())


def _rows_in(
    data: bytes, delimiter: str, has_quotes: bool
) -> tuple[Sequence[int], int, int] | None:
    """The line on which each whole row starts, from 0; and the lines and bytes of all these.

    None if a quote is not at the edge of a field, or a carriage return alone ends a line.
    """
    codes = np.frombuffer(data, np.uint8)
    if b"\r" in data and (codes[np.flatnonzero(codes == _RETURN) + 1] != _FEED).any():
        return None
    if not has_quotes:
        count = int(np.count_nonzero(codes == _FEED))
        return range(count), count, len(data)
    quotes, feeds = np.flatnonzero(codes == _QUOTE), np.flatnonzero(codes == _FEED)
    ends = np.flatnonzero(np.searchsorted(quotes, feeds) & 1 == 0)  # after whole pairs of quotes
    is_edge = np.zeros(256, bool)
    is_edge[[_QUOTE, _FEED, _RETURN, ord(delimiter)]] = True
    # Before the first byte, numpy finds the last, which ends a line.
    outside = np.concatenate([codes[quotes[::2] - 1], codes[quotes[1::2] + 1]])
    if not len(ends) or not is_edge[outside].all():
        return None
    count = int(ends[-1]) + 1
    starts = range(count) if len(ends) == count else [0, *(ends[:-1] + 1).tolist()]
    return starts, count, int(feeds[count - 1]) + 1


class _Lines:
    """A text of valid UTF-8, as single lines or as blocks of them.

    Attributes:
        count: How many single lines it has given.
    """

    def __init__(self, read: Callable[[], bytes]) -> None:
        self._read = read
        self._lines: deque[bytes] = deque()
        self._rest = b""
        self.count = 0

    def __iter__(self) -> _Lines:
        return self

    def __next__(self) -> str:
        if not self._lines and not self.put_back(self.take(io.DEFAULT_BUFFER_SIZE)):
            raise StopIteration
        self.count += 1
        return self._lines.popleft().decode()

    def take(self, size: int = 0) -> bytes:
        """The lines up to that which reaches this size, or BLOCK_BYTES."""
        self._rest = b"".join([*self._lines, self._rest])
        self._lines.clear()
        parts, lacking = [], size or BLOCK_BYTES
        while part := self._rest or self._read():
            # No part ends between the two bytes of a line end.
            start = max(0, lacking - 1)
            end = part.find(b"\n", start) + 1 or part.find(b"\r", start) + 1
            parts.append(part[: end or None])
            self._rest, lacking = part[end or len(part) :], lacking - len(part)
            if end:
                break
        return b"".join(parts)

    def put_back(self, data: bytes) -> int:
        """Undo the taking of whole lines, and return their number."""
        lines = data.splitlines(keepends=True)
        self._lines.extendleft(reversed(lines))
        return len(lines)
