"""The reader of CSV tables; `csv_parts.py` splits them.

Quoted fields may contain newlines, so a row is not a line. The standard library's parser finds the
rows. Ambiguous input is an error whose message names the remedy.
"""

import csv
import io
import re
import warnings
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import ReadOptions, identify_content
from peerdisco.dataflow.reader_kinds import Header, ReaderKind, has_quoting, reads
from peerdisco.dataflow.row_watcher import at_lines, skipping_watcher
from peerdisco.dataflow.texts import streams
from peerdisco.dataflow.texts.decoding import lines, origin_of
from peerdisco.dataflow.texts.lines import FRAME_BYTES_MAX, LinesFile
from peerdisco.spec.running_task import RUNNING, RowWatcher
from peerdisco.spec.writing.written_output import is_part

type Skip = int | tuple[str, ...]
"""The number of lines above the header, or the possible texts of the header's line."""

DELIMITERS = ",;\t|"
"""The delimiters that are looked for in the first row."""
LINES_AHEAD = 20
"""Lines examined to decide whether a first row without a delimiter is the header."""
TITLE_LINES_MAX = 1000
"""How far down a header is searched by its text."""

SEPARATOR = re.compile(r"sep=(.)(\r\n|\s)", re.IGNORECASE)
"""The first line with which spreadsheets declare their delimiter."""
_QUOTED = re.compile(r'"[^"]*("|$)')
_FIELD = re.compile(r'("[^"]*")+')
_LINE_END = re.compile(r"\r\n?|\n")

_AS_CSV = "Store it with `peerdisco ddfs chunk --reader csv` (reader='csv') in the format zstd"
_NO_QUOTING = "if quotes are ordinary characters in this table, pass quoting=False"
NEVER_CLOSED = "a quote in the row that starts here is never closed"
_MEANINGS = {
    "unexpected end": NEVER_CLOSED,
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
    quoting: bool | None = None,
) -> Generator[Any, None, Header | None]:
    r"""Yield each row of a CSV file as a dictionary. Pass this function as a job's `map_reader`.

    The first row provides the column names, and all values are strings. Rows in which every field
    is blank are skipped, unless the file was written as a job's `output`. Spaces around column
    names are removed. Leading spaces in values are removed only if a space follows every delimiter
    in the first row, as in `id, name`.

    To set options, use `functools.partial`, as in `map_reader=partial(csv_reader, delimiter=";")`.

    Args:
        fd: The binary file, which may be compressed or may be a chunk of a larger file.
        size: Ignored.
        url: The file name to use in error messages.
        params: Ignored.
        header: The column names, for a file without a header row. Pass False to receive each row as
            a list.
        delimiter: The field separator. By default, a comma, semicolon, tab or vertical bar is
            detected in the first row.
        skip: The number of lines to skip before the first row.
        encoding: The text encoding. The default is UTF-8, unless the file has a byte order mark.
        quoting: Pass False if quotes are ordinary characters, as in many tab-separated files. By
            default, quotes enclose fields, but a tab-separated file is refused if quotes join lines
            that could be rows of their own.

    Raises:
        BadRow: A row is malformed.
        UnreadableKind: The file has a format that cannot be read as text.
        CorruptRecords: The file is damaged.

    Example:
        >>> from io import BytesIO
        >>> from peerdisco import csv_reader
        >>> list(csv_reader(BytesIO(b"city;sales\nOslo;3\n")))
        [{'city': 'Oslo', 'sales': '3'}]
    """
    table, columns = opened_table(TableParser, fd, url, header, delimiter, skip, encoding, quoting)
    with at_lines(url, table.line):
        if columns is None:
            yield from table.rows()
            return None
        yield from table.records(columns)
    return Header(tuple(columns)) if any(columns) else None


def opened_table[Parser: TableParser](
    make: Callable[[str, io.TextIOWrapper, bool | None], Parser],
    fd: BinaryIO,
    url: str,
    header: bool | Sequence[str] = True,
    delimiter: str | None = None,
    skip: Skip = 0,
    encoding: str | None = None,
    quoting: bool | None = None,
) -> tuple[Parser, list[str] | None]:
    """Open a CSV file, and return a parser at its first data row and the column names.

    See `csv_reader` and `Skip` for the options.
    """
    name = url or str(getattr(fd, "name", "a table"))
    form, fd = identify_content(fd, name)
    stored = form.is_chunk or isinstance(getattr(fd, "raw", None), LinesFile)
    fd = form.text(fd, ReadOptions(name=name))
    text = lines(fd, encoding, name=name, warn=_warn, stored=stored, exact_ends=True)
    table = top = make(name, text, quoting)
    table.read_ahead()  # a stream knows its beginning after the first read
    beginning = streams.beginning_of(fd)
    file, lines_before = origin_of(name)
    if beginning or lines_before:
        above = lines(io.BytesIO(beginning), encoding, stored=stored, exact_ends=True)
        top = make(file, above, quoting)
        if top.begin(skip, delimiter):
            table.delimiter, table.spaced = top.delimiter, top.spaced
        elif header is True or _exceeds(skip, max(lines_before, len(beginning.splitlines()))):
            raise BadRow(_without_header(name, is_table=bool(beginning)))
        else:
            table.advice = f". The file was split as plain lines, maybe within a row. {_AS_CSV}"
            table.begin(0, delimiter)
            if table.spaced:
                _warn(
                    f"{file} was split as plain lines, so each part has to guess whether spaces "
                    f"after delimiters belong to the fields. {_AS_CSV}"
                )
    else:
        table.begin(skip, delimiter)
    columns = top.columns() if header is True else header
    table.is_output = top.is_output
    table.watcher = skipping_watcher()  # only now, since a bad header cannot be skipped
    return table, None if columns is False else list(columns)


def _exceeds(skip: Skip, lines: int) -> bool:
    return not isinstance(skip, int) or skip > lines


def _without_header(name: str, *, is_table: bool) -> str:
    remedy = (
        "the header is too far down. Store the file whole, with `peerdisco ddfs push`"
        if is_table
        else "it was split as plain lines. Store the original file with `peerdisco ddfs chunk "
        "--reader csv` (reader='csv') in the format zstd, or name the columns, as in "
        "header=['one', 'two'], skip=1"
    )
    return f"{name}: this part of the table was stored without the header, because {remedy}"


def _one_field(later: Sequence[str], lines_above: int) -> str:
    """Return the error message for a first row with no delimiter, when later rows have one."""
    skip = next(n for n, line in enumerate(later, lines_above) if set(DELIMITERS) & set(line))
    unused = next((each for each in DELIMITERS if each not in "".join(later)), "\x1f")
    return (
        f"this row has one field, but later rows have more. If the header is line {skip + 1}, "
        f"pass skip={skip}; if the table has only one column, pass a delimiter that is not in "
        f"it, such as delimiter={unused!r}"
    )


def _warn(message: str) -> None:
    if (of_task := RUNNING.warn) is not None:
        of_task(message)
    else:  # unlike `warnings.warn`, this warns each time
        warnings.warn_explicit(message, UserWarning, "csv_reader", 0)


def remove_quoted_parts(line: str) -> str:
    """Return a line with its quoted parts removed."""
    return _QUOTED.sub("", line)


def _outside_quotes(lines: Sequence[str]) -> list[str]:
    """Return lines with their quoted parts removed.

    If the first field spans several lines, those lines are joined into one.
    """
    field = _FIELD.match("".join(lines))
    joined = 1 + (len(_LINE_END.findall(field[0])) if field else 0)
    return [remove_quoted_parts(line) for line in ("".join(lines[:joined]), *lines[joined:])]


class TableParser:
    """Parses the rows of a CSV file. `passed` is the number of lines read so far."""

    def __init__(self, name: str, text: Iterable[str], quoting: bool | None) -> None:
        self._name = name
        self._text = iter(text)
        self._quoting = quoting
        # A job's own output always uses commas, and a blank row in it is a record of nulls.
        self.is_output = is_part(origin_of(name)[0].rpartition("/")[2])
        self._begin = self.passed = 0  # `_begin`: lines before the current row
        self.delimiter = ","
        self.spaced = False
        self.advice = ""  # ends each error message
        self.watcher: RowWatcher | None = None  # takes the bad rows
        self._row_lines: list[str] = []  # kept only if it `_goes_on`

    def line(self) -> int:
        """Return the number of the line in the file on which the current row starts."""
        return origin_of(self._name)[1] + self._begin + 1

    def read_ahead(self) -> None:
        self._text = chain(list(islice(self._text, 1)), self._text)

    def begin(self, skip: Skip, delimiter: str | None) -> bool:
        """Advance to the first row and detect the delimiter. Return False if there is no row."""
        delimiter = delimiter or ("," if self.is_output else None)
        if isinstance(skip, tuple):
            start = list(islice(self._text, TITLE_LINES_MAX))
            self._text = chain(start, self._text)
            skip = next((number for number, line in enumerate(start) if line.strip() in skip), 0)
        self.passed += sum(1 for _ in islice(self._text, skip))
        first_line = next(self._text, "")
        if declared := SEPARATOR.fullmatch(first_line):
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
        first, *later = (_outside_quotes(ahead) if has_quoting(self._quoting) else ahead) or [""]
        delimiters = [character for character in DELIMITERS if character in first]
        if delimiter is None and len(delimiters) > 1:
            raise self._bad(
                f"the delimiter may be {delimiters[0]!r} or {delimiters[1]!r}; specify it, as in "
                f"delimiter={delimiters[1]!r}"
            )
        if (
            delimiter is None
            and not delimiters
            and any(set(DELIMITERS) & set(line) for line in later)
        ):
            raise self._bad(_one_field(later, self.passed + len(ahead) - len(later)))
        self.delimiter = delimiter or "".join(delimiters) or ","
        self.spaced = 0 < first.count(self.delimiter) == first.count(self.delimiter + " ")
        return bool(ahead)

    def parser(self, text: Iterable[str], *, strict: bool = False) -> Any:
        """Create a `csv.reader` for some lines, with this table's dialect."""
        csv.field_size_limit(max(csv.field_size_limit(), FRAME_BYTES_MAX))
        return csv.reader(
            text,
            delimiter=self.delimiter,
            skipinitialspace=self.spaced,
            quoting=csv.QUOTE_MINIMAL if has_quoting(self._quoting) else csv.QUOTE_NONE,
            strict=strict,
        )

    def columns(self) -> list[str]:
        """Read the header row, and return the column names. Raises BadRow for duplicate names."""
        names = [field.strip() for field in next(self.rows(), [""])]
        while len(names) > 1 and not names[-1]:
            names.pop()
        duplicate = next((name for name, count in Counter(names).items() if count > 1), None)
        if duplicate is not None:
            raise self._bad(
                f"two columns are named {duplicate!r}; pass the column names yourself, as in "
                "header=['one', 'two'], skip=1"
            )
        return names

    def records(self, columns: list[str]) -> Iterator[dict[str, str]]:
        """Yield each row as a dictionary that is keyed by the column names."""
        for fields in self.rows():
            if len(fields) != len(columns):
                while len(fields) > len(columns) and not fields[-1]:
                    fields.pop()
                if len(fields) != len(columns):
                    problem = (
                        f"the row has {len(fields)} fields, but there are {len(columns)} columns"
                    )
                    if self.watcher is not None:
                        self._set_aside(problem, "".join(self._row_lines), self._joined(columns))
                        continue
                    raise self._bad(
                        f"{problem}; correct the row, or read rows as lists (header=False). "
                        "If the header is further down, pass the number of lines above it "
                        "as `skip`"
                    )
            yield dict(zip(columns, fields, strict=True))

    def rows(self) -> Iterator[list[str]]:
        """Yield the fields of each row that is not blank."""
        is_doubtful = self._quoting is None and self.delimiter == "\t"
        again: list[str] = []
        while True:
            text = self._remembered(again) if self._goes_on() else self._text
            parser = self.parser(text, strict=True)
            above = self.passed
            try:
                for fields in self._watched(parser) if is_doubtful else parser:
                    self._begin, self.passed = self.passed, above + parser.line_num
                    if any(map(str.strip, fields)) or self._is_of_nulls(fields):
                        yield fields
            except csv.Error as error:
                self._begin, problem = self.passed, self._meaning(str(error))
                if not self._goes_on():
                    raise self._bad(problem) from error
            else:
                return
            # A stray quote swallows the good rows after it, so only its own line is bad.
            self._set_aside(problem, self._row_lines[0])
            again += reversed(self._row_lines[1:])
            self.passed += 1

    def _goes_on(self) -> bool:
        """Return True if bad rows are skipped and reported instead of raising an error."""
        return self.watcher is not None

    def _is_of_nulls(self, fields: Sequence[str]) -> bool:
        """Return True if a blank row counts as a record of nulls, as it does in a job's output."""
        return bool(fields) and self.is_output

    def _remembered(self, again: list[str]) -> Iterator[str]:
        """Yield the lines in `again`, and then the unread lines of the file.

        The lines of the current row are remembered, so that they can be parsed again.
        """
        passed = -1
        while (line := again.pop() if again else next(self._text, None)) is not None:
            if passed != self.passed:
                passed = self.passed
                self._row_lines = []
            self._row_lines.append(line)
            yield line

    def _joined(self, columns: Sequence[str]) -> int:
        """Estimate how many rows a bad row contains, since two stray quotes merge several rows."""
        between = self._row_lines[1:-1]
        whole = sum(line.count(self.delimiter) == len(columns) - 1 for line in between)
        return whole + 2 if whole else 1

    def _set_aside(self, problem: str, text: str, count: int = 1) -> None:
        assert self.watcher is not None
        file = origin_of(self._name)[0]
        error = BadRow(problem + self.advice)
        self.watcher.set_aside(error, text, count=count, file=file, line=self.line())

    def _watched(self, parser: Any) -> Iterator[list[str]]:
        """Yield the rows of a tab-separated table, in which quotes may be ordinary characters.

        Raises BadRow if quotes join lines that would also be complete rows without them.
        """
        lines_read = 0
        for fields in parser:
            if parser.line_num > lines_read + 1:
                first, *between, last = _LINE_END.split("\t".join(fields))
                tabs = {line.count("\t") for line in (first, *filter(str.strip, between), last)}
                if len(tabs) == 1 and min(tabs) >= len(fields) - 1:
                    raise BadRow(
                        f"{self._place(self.passed)}: a quote joins {parser.line_num - lines_read} "
                        f"lines into one row; {_NO_QUOTING}, otherwise quoting=True"
                    )
            lines_read = parser.line_num
            yield fields

    def _meaning(self, error: str) -> str:
        meaning = next((words for part, words in _MEANINGS.items() if part in error), None)
        if meaning is None:
            return error
        if "unexpected end" in error and origin_of(self._name)[0] != self._name:
            meaning += (
                " in this part of the file. If the file was split within the row, store it with "
                "`peerdisco ddfs chunk --reader csv`, or whole with `peerdisco ddfs push`"
            )
        return f"{meaning}; {_NO_QUOTING}"

    def _place(self, lines_above: int) -> str:
        file, lines_before = origin_of(self._name)
        return f"{file}, line {lines_before + lines_above + 1}"

    def _bad(self, what: str) -> BadRow:
        return BadRow(f"{self._place(self._begin)}: {what}{self.advice}")
