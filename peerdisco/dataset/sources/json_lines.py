"""The readers of a dataset's JSON lines, where no function gets the values as they are.

They parse a block of lines at a time, and build only the values of wanted keys. What `json_reader`
makes of a line defines the result.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import filterfalse, islice
from operator import attrgetter
from typing import Any, BinaryIO, TypeVar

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
from peerdisco.dataset.tables.rows import Chunk, chunk_of, fitted
from peerdisco.dataset.tables.schemas import Wanted, conformed, is_wanted, lowered, narrowed
from peerdisco.errors import BadQuery
from peerdisco.functions.readers import json_lines, json_problem, json_reader
from peerdisco.native import types_of

T = TypeVar("T")

BLOCK_BYTES, BLOCK_LINES = 1 << 20, 1 << 14
KEYS_MAX = 256
"""Lines with more keys among them are parsed whole."""


@reads(ReaderKind.LINES)
def json_chunks(
    fd: BinaryIO, _size: int, url: str, _params: object, *, wanted: Wanted
) -> Iterator[Chunk]:
    """Yield the values of the wanted columns, whose types are not known yet. Raises BadRow."""
    return _blocks(fd, url, _Parser(wanted).chunk)


ALL_CHUNKS = partial(json_chunks, wanted=None)


def is_json(source: Source | None) -> bool:
    """Whether a source reads JSON lines whose types are learnt."""
    return source is not None and _line_reader(source) in (json_reader, ALL_CHUNKS)


def with_line_reader(source: Source, reader: Callable[..., Any]) -> Source:
    """Replace the reader that parses a source's lines, which `json_files.py` may have wrapped."""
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
    """Yield these columns of a schema, or all. Raises BadRow."""
    own = narrowed(schema, None if columns is None else lowered(columns))
    checked = schema if skipping_watcher() else own
    names = lowered(checked.names)
    usual, exact = _Parser(names), _Parser(names, exact_number)
    texts = [field.name for field in checked if field.type == pa.string()]
    if any(pa.types.is_decimal(one) for kind in checked.types for one in types_within(kind)):
        usual = exact

    def batch(lines: list[bytes]) -> pa.RecordBatch:
        try:
            chunk = usual.chunk(lines)
            if any(float in types_of(chunk.columns.get(name, [])) for name in texts):
                chunk = exact.chunk(lines)
            table = fitted(chunk, schema, checked, has_json=True)
        except BadQuery as error:
            raise BadRow(str(error)) from None
        return batches_of(conformed(table, own).combine_chunks())[0]

    return _blocks(fd, url, batch)


def _blocks(fd: BinaryIO, url: str, convert: Callable[[list[bytes]], T]) -> Iterator[T]:
    """Convert the lines in blocks; halving a block that fails finds its bad lines."""
    name, before = origin_of(url)
    watcher, lines, count = skipping_watcher(), json_lines(fd, name), 1
    unit = "item" if isinstance(fd, DocumentItems) else "line"
    block: list[bytes] = []
    numbers: list[int] = []

    def line_of(row: int = 0) -> int:
        if not numbers:
            numbers.extend(n for n, line in enumerate(block, before + 1) if not line.isspace())
        return numbers[row] if row < len(numbers) else before + 1

    with at_lines(url, line_of):
        while whole := list(islice(lines, count)):
            size, waiting = sum(map(len, whole)), [whole]
            count = max(1, min(8 * count, BLOCK_LINES, BLOCK_BYTES * count // max(1, size)))
            while waiting:
                block = waiting.pop()
                numbers.clear()
                try:
                    made = convert(block)
                except (BadRow, ValueError, RecursionError) as error:
                    if half := len(block) // 2:
                        waiting += block[half:], block[:half]
                        continue
                    is_misfit = isinstance(error, BadRow)
                    problem, remedy = (str(error), "") if is_misfit else _problem(error)
                    if watcher is None:
                        message = f"{name}, {unit} {before + 1}: {problem}. {remedy}"
                        raise (BadQuery if is_misfit else BadRow)(message.strip(". ")) from error
                    watcher.set_aside(BadRow(problem), block[0], file=name, line=before + 1)
                else:
                    yield made
                before += len(block)


def _problem(error: Exception) -> tuple[str, str]:
    problem, remedy = json_problem(error)
    if not isinstance(error, UnicodeDecodeError):
        remedy = "JSON lines have a whole value on each line; the format 'json' also reads an array"
    return problem, remedy


class _Parser:
    """Parses lines whole until it knows their keys; from then on it skips the unwanted values."""

    def __init__(self, wanted: Wanted, parse_float: Callable[[str], Any] | None = None) -> None:
        self._wanted, self._parse_float = wanted, parse_float
        self._whole = msgspec.json.Decoder(float_hook=parse_float)
        self._keys: dict[str, str] = {}
        """The attribute for each key so far."""
        self._by_keys: msgspec.json.Decoder[Any] | None = None

    def chunk(self, lines: list[bytes]) -> Chunk:
        """Raises ValueError, RecursionError and BadQuery."""
        if self._by_keys is not None:
            with suppress(ValueError, TypeError, RecursionError, msgspec.DecodeError):
                return self._of_known_keys(self._by_keys, lines)
        values = [self._value(line) for line in lines if not line.isspace()]
        if len(self._keys) <= KEYS_MAX:
            self._learn({key: None for one in values if type(one) is dict for key in one})
        return chunk_of(values, self._wanted)

    def _value(self, line: bytes) -> Any:
        try:
            return self._whole.decode(line)
        except (ValueError, msgspec.DecodeError):  # Python also takes NaN and lone surrogates
            return json.loads(line, parse_float=self._parse_float)

    def _of_known_keys(self, decoder: msgspec.json.Decoder[Any], lines: list[bytes]) -> Chunk:
        for line in filterfalse(bytes.isascii, lines):
            line.decode()  # what is skipped is not checked
        rows = list(map(decoder.decode, lines))
        wanted = (pair for pair in self._keys.items() if is_wanted(pair[0], self._wanted))
        return Chunk({key: list(map(attrgetter(name), rows)) for key, name in wanted}, len(rows))

    def _learn(self, keys: dict[str, None]) -> None:
        if keys.keys() <= self._keys.keys():
            return
        self._keys = {key: f"f{number}" for number, key in enumerate(self._keys | keys)}
        self._by_keys = None
        fields = [
            (name, Any if is_wanted(key, self._wanted) else msgspec.Raw, None)
            for key, name in self._keys.items()
        ]
        if len(fields) <= KEYS_MAX:
            with suppress(ValueError):  # msgspec takes no key that needs an escape
                names = {name: key for key, name in self._keys.items()}
                row = msgspec.defstruct(
                    "Row", fields, rename=names, forbid_unknown_fields=True, gc=False
                )
                self._by_keys = msgspec.json.Decoder(row, float_hook=self._parse_float)
