"""Fast columnar readers for JSON lines, used when no Python function needs the raw rows.

The readers parse a block of lines at a time, and decode only the required keys. Their results must
be the same as those of `json_reader`.
"""

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import filterfalse, islice
from operator import attrgetter
from typing import Any, BinaryIO

import msgspec
import pyarrow as pa

from peerdisco.dataflow.columns.frames import batches_of
from peerdisco.dataflow.columns.json_types import exact_number
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.row_watcher import at_lines, skipping_watcher
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataflow.texts.json_documents import DocumentItems
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.nested_json import ColumnParser
from peerdisco.dataset.tables.rows import Chunk, convert_to_schema, rows_to_chunk
from peerdisco.dataset.tables.schemas import (
    RequiredColumns,
    conformed,
    is_wanted,
    lowercase_names,
    narrow_schema,
)
from peerdisco.errors import BadQuery
from peerdisco.functions.readers import json_lines, json_problem, json_reader
from peerdisco.native import types_of

BLOCK_BYTES = 1 << 20
BLOCK_LINES = 1 << 14
_NULL = msgspec.Raw(b"null")
KEYS_MAX = 256
"""The maximum number of distinct keys for selective parsing. Beyond it, lines are fully parsed."""


@reads(ReaderKind.LINES)
def json_chunks(
    fd: BinaryIO, _size: int, url: str, _params: object, *, wanted: RequiredColumns
) -> Iterator[Chunk]:
    """Parse JSON lines, and yield chunks with the values of the `wanted` columns."""
    return _blocks(fd, url, _Parser(wanted, uses_arrow=True).chunk)


ALL_CHUNKS = partial(json_chunks, wanted=None)


def is_json(source: Source | None) -> bool:
    """Return True if the source reads JSON without a declared schema."""
    return source is not None and _line_reader(source) in (json_reader, ALL_CHUNKS)


def with_line_reader(source: Source, reader: Callable[..., Any]) -> Source:
    """Return a copy of a JSON source that parses its lines with `reader`.

    Any wrapper that `json_files.py` has put around the previous reader is kept.
    """
    if source.reader is not None and _line_reader(source) is not source.reader:
        reader = partial(source.reader, line_reader=reader)
    return replace(source, reader=reader)


def _line_reader(source: Source) -> object:
    return getattr(source.reader, "keywords", {}).get("line_reader", source.reader)


@reads(ReaderKind.LINES)
def json_tables(
    fd: BinaryIO,
    _size: int,
    url: str,
    _params: object,
    *,
    schema: pa.Schema,
    columns: Sequence[str] | None,
) -> Iterator[pa.RecordBatch]:
    """Parse JSON lines into Arrow batches with a declared schema.

    Only `columns` are returned, unless that is None. Raises BadRow for an invalid line.
    """
    required = narrow_schema(schema, None if columns is None else lowercase_names(columns))
    checked = schema if skipping_watcher() else required
    names = lowercase_names(checked.names)
    parser = _Parser(names)
    exact_parser = _Parser(names, exact_number)
    string_columns = [field.name for field in checked if field.type == pa.string()]
    if any(pa.types.is_decimal(inner) for kind in checked.types for inner in types_within(kind)):
        parser = exact_parser

    def batch(lines: list[bytes]) -> pa.RecordBatch:
        try:
            chunk = parser.chunk(lines)
            if any(float in types_of(chunk.columns.get(name, [])) for name in string_columns):
                chunk = exact_parser.chunk(lines)
            table = convert_to_schema(chunk, schema, checked, has_json=True)
        except BadQuery as error:
            raise BadRow(str(error)) from None
        return batches_of(conformed(table, required).combine_chunks())[0]

    return _blocks(fd, url, batch)


def _blocks[T](fd: BinaryIO, url: str, convert: Callable[[list[bytes]], T]) -> Iterator[T]:
    """Convert a file's lines in blocks, bisecting any failing block to find its bad lines."""
    name, before = origin_of(url)
    watcher = skipping_watcher()
    lines = json_lines(fd, name)
    count = 1
    unit = "item" if isinstance(fd, DocumentItems) else "line"
    block: list[bytes] = []
    numbers: list[int] = []

    def line_of(row: int = 0) -> int:
        if not numbers:
            numbers.extend(n for n, line in enumerate(block, before + 1) if not line.isspace())
        return numbers[row] if row < len(numbers) else before + 1

    with at_lines(url, line_of):
        while next_lines := list(islice(lines, count)):
            size = sum(map(len, next_lines))
            waiting = [next_lines]
            count = max(1, min(8 * count, BLOCK_LINES, BLOCK_BYTES * count // max(1, size)))
            while waiting:
                block = waiting.pop()
                numbers.clear()
                try:
                    result = convert(block)
                except (BadRow, ValueError, RecursionError) as error:
                    half = len(block) // 2
                    if half:
                        waiting += block[half:], block[:half]
                        continue
                    is_invalid_value = isinstance(error, BadRow)
                    problem, remedy = (
                        (str(error), "") if is_invalid_value else _problem(error, name)
                    )
                    if watcher is None:
                        message = f"{name}, {unit} {before + 1}: {problem}. {remedy}"
                        raise (BadQuery if is_invalid_value else BadRow)(
                            message.strip(". ")
                        ) from error
                    watcher.set_aside(BadRow(problem), block[0], file=name, line=before + 1)
                else:
                    yield result
                before += len(block)


def _problem(error: Exception, name: str) -> tuple[str, str]:
    problem, remedy = json_problem(error)
    if isinstance(error, UnicodeDecodeError):
        return problem, "If the text has another encoding, pass it to read, as in encoding='cp1252'"
    if isinstance(error, RecursionError):
        return problem, remedy
    remedy = "In JSON lines, each line must contain one complete value"
    is_detected = ".json." in f"{name.lower()}."  # Such a file already has the format 'json'.
    return problem, remedy if is_detected else f"{remedy}; the format 'json' also reads an array"


class _Parser:
    """A JSON lines parser that skips unwanted values once it has seen which keys occur.

    With `uses_arrow`, a nested column may be a `ParsedColumn` in place of a list.
    """

    def __init__(
        self,
        wanted: RequiredColumns,
        parse_float: Callable[[str], Any] | None = None,
        *,
        uses_arrow: bool = False,
    ) -> None:
        self._uses_arrow = uses_arrow
        self._nested: dict[str, ColumnParser] = {}
        """The parser of each wanted key that has had an array or an object."""
        self._wanted = wanted
        self._parse_float = parse_float
        self._whole = msgspec.json.Decoder(float_hook=parse_float)
        self._keys: dict[str, str] = {}
        """The attribute name in the generated row class for each JSON key seen so far."""
        self._by_keys: msgspec.json.Decoder[Any] | None = None

    def chunk(self, lines: list[bytes]) -> Chunk:
        """Parse a block of JSON lines into columns of Python values.

        Raises ValueError, RecursionError or BadQuery for invalid input.
        """
        chunk = self._parse(lines)
        for key, values in chunk.columns.items() if self._uses_arrow else ():
            is_new = key in self._keys and key not in self._nested
            if is_new and not types_of(values).isdisjoint((list, dict)):
                self._nested[key] = ColumnParser(key)
                self._build_decoder()
        return chunk

    def _parse(self, lines: list[bytes]) -> Chunk:
        if self._by_keys is not None:
            with suppress(ValueError, TypeError, RecursionError, msgspec.DecodeError):
                return self._parse_known_keys(self._by_keys, lines)
        values = [self._value(line) for line in lines if not line.isspace()]
        if len(self._keys) <= KEYS_MAX:
            self._add_keys({key: None for value in values if type(value) is dict for key in value})
        return rows_to_chunk(values, self._wanted)

    def _value(self, line: bytes) -> Any:
        try:
            return self._whole.decode(line)
        # The standard library also accepts NaN and lone surrogates.
        except ValueError, msgspec.DecodeError:
            return json.loads(line, parse_float=self._parse_float)

    def _parse_known_keys(self, decoder: msgspec.json.Decoder[Any], lines: list[bytes]) -> Chunk:
        for line in filterfalse(bytes.isascii, lines):
            line.decode()  # Validate the UTF-8, which msgspec does not do for skipped values.
        rows = list(map(decoder.decode, lines))
        wanted = (pair for pair in self._keys.items() if is_wanted(pair[0], self._wanted))
        columns: dict[str, Any] = {key: list(map(attrgetter(name), rows)) for key, name in wanted}
        for key, parser in self._nested.items():
            columns[key] = parser.parse(columns[key])
        return Chunk(columns, len(rows))

    def _add_keys(self, keys: dict[str, None]) -> None:
        if keys.keys() <= self._keys.keys():
            return
        self._keys = {key: f"f{number}" for number, key in enumerate(self._keys | keys)}
        self._build_decoder()

    def _build_decoder(self) -> None:
        self._by_keys = None
        fields = [
            (name, Any, None)
            if is_wanted(key, self._wanted) and key not in self._nested
            else (name, msgspec.Raw, _NULL)
            for key, name in self._keys.items()
        ]
        if len(fields) <= KEYS_MAX:
            with suppress(ValueError):  # msgspec rejects keys that need escaping.
                names = {name: key for key, name in self._keys.items()}
                row = msgspec.defstruct(
                    "Row", fields, rename=names, forbid_unknown_fields=True, gc=False
                )
                self._by_keys = msgspec.json.Decoder(row, float_hook=self._parse_float)
