"""Splitting of CSV files into tables of strings, with the line number of each row.

Arrow parses the blocks that are unambiguous. All other blocks use the Python parser behind
`csv_reader`, which therefore defines the correct result.
"""

import codecs
import io
from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

import pyarrow as pa
from pyarrow import compute, csv

from peerdisco.dataflow.reader_kinds import has_quoting
from peerdisco.dataflow.texts.csv_exact import fields_of, is_marked
from peerdisco.dataflow.texts.csv_row_ends import find_row_starts
from peerdisco.dataflow.texts.csv_rows import DELIMITERS, TableParser
from peerdisco.dataset.sources.csv.total_rows import TAIL_BYTES

BLOCK_BYTES = 2 << 20
UNNAMED = "unnamed"
"""The name for a file's only nameless column, which is typically a pandas index."""

_SHORT = "; to keep such rows with nulls at their end, pass null_padding=True. Otherwise"
_AROUND_NAME = '\N{ZERO WIDTH NO-BREAK SPACE}" '
"""What may surround a name in a repeated header, which can even have a byte order mark."""
_RAGGED = (
    " correct the row, or set such rows aside with max_bad_records=. If the header is further "
    "down, pass the number of lines above it as skip=; if it lacks names, pass header=[...]"
)


class Header(NamedTuple):
    """The column names of a CSV file.

    Each row must have at least `least` fields. Any further columns had no name, and are optional.
    """

    names: Sequence[str]
    least: int


def build_header(fields: Sequence[str]) -> Header:
    """Build a header with unique names, renaming duplicate and empty names as DuckDB does."""
    least = max((index for index, field in enumerate(fields, 1) if field), default=len(fields))
    by_position = number_columns(len(fields))
    names: dict[str, str] = {}
    unnamed_count = fields[:least].count("")
    for index, field in enumerate(fields):
        is_alone = index < least and unnamed_count == 1
        stem = field or (UNNAMED if is_alone else by_position[index])
        name = stem
        number = 0
        while name.lower() in names:
            number += 1
            name = f"{stem}_{number}"
        names[name.lower()] = name
    return Header(list(names.values()), least)


def number_columns(count: int) -> list[str]:
    """Return the names for the columns of a file without a header, as DuckDB chooses them."""
    return [f"column{index:0{len(str(count - 1))}}" for index in range(count)]


class BadRecord(NamedTuple):
    """A CSV record that could not be parsed. It counts as `rows` bad rows."""

    line: int
    problem: str
    record: object
    rows: int = 1


class Block(NamedTuple):
    """A block of CSV rows that have been split into fields.

    Attributes:
        texts: The fields as strings. Empty fields are null.
        lines: The line number of each row.
        bad: The records that could not be parsed.
        quoted: The columns whose quotes mark them as strings. This is complete only if the parser's
            `tells_quotes` is set.
    """

    texts: pa.Table
    lines: Sequence[int]
    bad: Sequence[BadRecord] = ()
    quoted: Collection[str] = ()


class BlockParser(TableParser):
    """A CSV parser that uses Arrow for whole blocks, and returns bad rows instead of raising.

    Attributes:
        pads_rows: Whether a row with too few fields is completed with nulls.
        header_row: The fields of the file's own header. A later row that equals them is skipped.
    """

    def __init__(self, name: str, text: io.TextIOWrapper, quoting: bool | None) -> None:
        self._lines = _Lines(text.detach().read1)  # type: ignore[attr-defined]  # it is buffered
        super().__init__(name, self._lines, quoting)
        self._bad_rows: list[BadRecord] = []
        self.tells_quotes = False
        self.pads_rows = False
        self.header_row: Sequence[str] = ()
        self.tail = b""
        """The end of the text that `blocks` has read."""

    def columns(self) -> list[str]:
        """Return the fields of the first row, without checking that they are valid names."""
        fields = next(self.rows(), [])
        if self._bad_rows:
            self._begin -= self.line() - self._bad_rows[0].line
            raise self._bad(self._bad_rows[0].problem.removesuffix(self.advice))
        is_standard = self.delimiter == "," and has_quoting(self._quoting) and not self._begin
        self.is_output |= is_standard and is_marked("".join(self._row_lines))
        return fields if self.is_output else [field.strip() for field in fields]

    def blocks(self, header: Header, wanted: Sequence[str], footer: int = 0) -> Iterator[Block]:
        """Yield the remaining rows in blocks that contain the `wanted` columns.

        `wanted` must name at least one column. The last `footer` lines that are not blank are left
        out.
        """
        ahead = islice(self._text, max(0, self._lines.count - self.passed))
        self._lines.put_back("".join(ahead).encode())
        if footer:
            self._lines.drop_last(footer, self.delimiter)
        while data := self._lines.take():
            self.tail = (self.tail + data[-TAIL_BYTES - 1 :])[-TAIL_BYTES - 1 :]
            yield self._parse_with_arrow(data, header, wanted) or self._parse_with_python(
                data, header, wanted
            )

    def _goes_on(self) -> bool:
        return True

    def _set_aside(self, problem: str, text: str, count: int = 1) -> None:
        self._bad_rows.append(BadRecord(self.line(), problem + self.advice, text, count))

    def _is_of_nulls(self, fields: Sequence[str]) -> bool:
        """Return True if a row of empty fields is a row of nulls, and not a blank line.

        This includes a row in which the first field is quoted and the last field is not.
        """
        text = "".join(self._row_lines).rstrip("\r\n")
        is_set_off = text.startswith('"') and (len(fields) == 1 or not text.endswith('"'))
        return is_set_off or super()._is_of_nulls(fields)

    def _parse_with_python(self, data: bytes, header: Header, wanted: Sequence[str]) -> Block:
        self._text = self._lines_until(self.passed + self._lines.put_back(data))
        names = header.names
        width = len(header.names)
        rows: list[Sequence[str | None]] = []
        lines: list[int] = []
        quoted: set[str] = set()
        for fields in self.rows():
            if self._repeats_header(fields):
                continue
            if (len(fields) < header.least and not self.pads_rows) or any(fields[width:]):
                self._set_ragged_aside(fields, names[: header.least])
                continue
            row = [field or None for field in fields] + [None] * (width - len(fields))
            if self._has_exact_quotes() and row != [None]:
                for index, field in enumerate(islice(fields_of("".join(self._row_lines)), width)):
                    if field.startswith('"'):
                        row[index] = fields[index]
                        quoted.add(names[index])
            rows.append(row)
            lines.append(self.line())
        columns = {
            name: pa.array([row[index] for row in rows], pa.string())
            for name, index in zip(wanted, map(names.index, wanted), strict=True)
        }
        bad = self._bad_rows
        self._bad_rows = []
        return Block(pa.table(columns), lines, bad, quoted)

    def _repeats_header(self, fields: Sequence[str]) -> bool:
        names = self.header_row
        if not 1 < len(names) == len(fields) or fields[1].strip() != names[1]:
            return False
        is_equal = [field.strip(_AROUND_NAME) for field in fields] == list(names)
        return is_equal and (not self.is_output or is_marked("".join(self._row_lines)))

    def _lines_until(self, end: int) -> Iterator[str]:
        """Yield lines up to line number `end`, and beyond it to finish a multi-line row."""
        yielded = self.passed
        while self.passed < max(end, yielded) and (line := next(self._lines, "")):
            yielded += 1
            yield line

    def _set_ragged_aside(self, fields: list[str], names: Sequence[str]) -> None:
        while len(fields) > len(names) and not fields[-1]:
            fields.pop()
        problem = f"the row has {len(fields)} fields, but there are {len(names)} columns"
        remedy = (_SHORT if len(fields) < len(names) else ";") + _RAGGED
        advice = "" if self.watcher else remedy
        self._set_aside(problem + advice, "".join(self._row_lines), self._joined(names))

    def _has_exact_quotes(self) -> bool:
        """Return True if quotes distinguish empty strings from nulls, as in peerdisco's output.

        In a single-column file, `""` still means null, because an empty line would not be a row.
        """
        is_standard = self.delimiter == "," and has_quoting(self._quoting) and not self.spaced
        return self.is_output and is_standard

    def _parse_with_arrow(self, data: bytes, header: Header, wanted: Sequence[str]) -> Block | None:
        """Parse a block with Arrow, or return None if it has blank, bad or ambiguous rows."""
        if self.spaced or self.delimiter not in DELIMITERS or data.startswith(codecs.BOM_UTF8):
            return None
        has_quotes = has_quoting(self._quoting) and b'"' in data
        if has_quotes and self.tells_quotes and self.is_output:
            return None
        layout = find_row_starts(
            data if data.endswith(b"\n") else data + b"\n", self.delimiter, has_quotes
        )
        if layout is None:
            return None
        starts, line_count, size = layout
        if len(starts) < line_count and self._quoting is None and self.delimiter == "\t":
            return None  # The Python parser checks whether these lines are one row.
        texts = self._read_arrow_table(data[:size], header, wanted)
        if texts is None and self.pads_rows and len(starts) == line_count and not self.is_output:
            texts = self._read_arrow_table(self._pad(data[:size], header), header, wanted)
        if texts is None or len(texts) != len(starts):
            return None
        self._lines.put_back(data[size:])
        self._begin = self.passed
        self.passed += line_count
        first = self.line()
        if len(starts) == line_count:
            return Block(texts, range(first, first + line_count))
        return Block(texts, [first + start for start in starts])

    def _pad(self, data: bytes, header: Header) -> bytes:
        """Add empty fields to the short rows of a block in which each line is one row.

        A row with a delimiter in quotes stays too short, so Arrow still refuses its block.
        """
        delimiter = self.delimiter.encode()
        needed = len(header.names) - 1
        rows = [line + delimiter * (needed - line.count(delimiter)) for line in data.splitlines()]
        return b"\n".join(rows) + b"\n"

    def _read_arrow_table(
        self, data: bytes, header: Header, wanted: Sequence[str]
    ) -> pa.Table | None:
        first_row = io.TextIOWrapper(io.BytesIO(data), "utf-8", newline="")
        positions = [str(index) for index in range(len(next(self.parser(first_row))))]
        chosen = [str(header.names.index(name)) for name in wanted]
        beyond = positions[len(header.names) :]
        # The column of the longest name is parsed only if a row may repeat the header.
        name = max(self.header_row[1:], key=len, default="")
        named = [str(self.header_row.index(name, 1))] if name and name.encode() in data else []
        kinds = dict.fromkeys(["0", *chosen, *named, *beyond], pa.string())
        if len(positions) < max(1, header.least):
            return None
        try:
            table = csv.read_csv(
                pa.BufferReader(data),
                csv.ReadOptions(
                    column_names=positions, use_threads=False, block_size=len(data) + 1
                ),
                csv.ParseOptions(
                    delimiter=self.delimiter, quote_char=has_quoting(self._quoting) and '"'
                ),
                csv.ConvertOptions(
                    check_utf8=False,
                    column_types=kinds,
                    null_values=[""],
                    strings_can_be_null=True,
                    quoted_strings_can_be_null=len(positions) == 1 or not self._has_exact_quotes(),
                    include_columns=list(kinds),
                    include_missing_columns=True,
                ),
            )
        except pa.ArrowInvalid:
            return None
        is_ragged = any(table[index].null_count < len(table) for index in beyond)
        is_name = (compute.equal(compute.utf8_trim(table[index], " "), name) for index in named)
        if any(compute.any(mask).as_py() for mask in is_name):
            return None
        if is_ragged or (not self.is_output and self._may_have_blank_row(table, data)):
            return None
        return pa.Table.from_arrays([table[index] for index in chosen], list(wanted))

    def _may_have_blank_row(self, table: pa.Table, data: bytes) -> bool:
        """Return True if the block may contain a blank row.

        The parsed columns are checked first, because searching the raw text is slow.
        """
        blank = True
        for column in table.columns:
            blank = compute.and_(blank, compute.utf8_is_space(column).fill_null(True))
            if not compute.any(blank).as_py():
                return False
        text = pa.scalar(data.removesuffix(b"\n"), pa.string())
        pattern = rf'(?m)^["{self.delimiter}\pZ\pC]*$'
        return bool(compute.match_substring_regex(text, pattern).as_py())


class _Lines:
    """A reader of valid UTF-8 text that can return single lines or blocks of lines.

    Attributes:
        count: The number of single lines returned so far.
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
        """Read whole lines until they total at least `size` bytes (default: `BLOCK_BYTES`)."""
        self._rest = b"".join([*self._lines, self._rest])
        self._lines.clear()
        parts = []
        lacking = size or BLOCK_BYTES
        while part := self._rest or self._read():
            # A part never ends between the CR and the LF of a line ending.
            start = max(0, lacking - 1)
            end = part.find(b"\n", start) + 1 or part.find(b"\r", start) + 1
            parts.append(part[: end or None])
            self._rest = part[end or len(part) :]
            lacking -= len(part)
            if end:
                break
        return b"".join(parts)

    def drop_last(self, count: int, delimiter: str) -> None:
        """Leave out the last `count` lines that are not blank, and all that follows them."""
        held = b"".join([*self._lines, self._rest])
        self._lines.clear()
        self._rest = b""
        read = self._read
        blank = f' \t\r\n"{delimiter}'.encode()

        def read_before_footer() -> bytes:
            nonlocal held
            while True:
                part = read()
                held += part
                end = len(held)
                for _ in range(count):
                    end = len(held[:end].rstrip(blank))
                    end = max(held.rfind(b"\n", 0, end), held.rfind(b"\r", 0, end)) + 1
                if end or not part:
                    data, held = held[:end], held[end:]
                    return data

        self._read = read_before_footer

    def put_back(self, data: bytes) -> int:
        """Push lines back so that they are read again, and return the number of lines."""
        lines = data.splitlines(keepends=True)
        self._lines.extendleft(reversed(lines))
        return len(lines)
