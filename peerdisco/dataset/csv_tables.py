"""The reader of a dataset's CSV: the rows of `csv_reader`, as tables with types.

Arrow parses and converts what has only one reading. All else takes the way of `csv_reader` and of
each column's `Spelling`, so these alone define the result.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, BinaryIO

import pyarrow as pa
from pyarrow import compute, csv

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.row_watcher import at_lines
from peerdisco.dataflow.texts.csv_rows import DELIMITERS, TableParser, opened_table
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.csv_types import MISSING, Spelling, column_name
from peerdisco.dataset.rows import in_tables
from peerdisco.dataset.schemas import FILLER

BLOCK_CHARACTERS = 2 << 20


@reads(ReaderKind.ROWS)
def csv_tables(
    fd: BinaryIO,
    _size: int,
    url: str,
    _params: object,
    *,
    spellings: Mapping[str, Spelling],
    columns: Sequence[str] | None,
    **dialect: Any,
) -> Iterator[pa.RecordBatch]:
    """Yield these columns, or all; `dialect` has options of `csv_reader`. Raises BadRow."""
    parser, header = opened_table(fd, url, **dialect)
    names = header or []
    wanted = [n for n in spellings if n in names and (columns is None or column_name(n) in columns)]
    file, lines = origin_of(url)[0], list[int]()
    with at_lines(url, lambda row=0: lines[row] if lines else 0):
        for texts, numbers in _texts(parser, names, wanted):
            misfits: dict[int, str] = {}
            typed = {column_name(n): _typed(texts[n], n, spellings[n], misfits) for n in wanted}
            batch = pa.record_batch(typed or {FILLER: pa.nulls(len(texts))})
            for row, problem in sorted(misfits.items()):
                if parser.watcher is None:
                    raise BadRow(f"{file}, line {numbers[row]}: {problem}")
                (record,) = texts.slice(row, 1).to_pylist()
                parser.watcher.set_aside(BadRow(problem), record, file=file, line=numbers[row])
            lines = list(numbers)
            if misfits:
                kept = [row for row in range(len(texts)) if row not in misfits]
                batch, lines = batch.take(pa.array(kept, "int64")), [lines[row] for row in kept]
            yield batch


def _texts(
    parser: TableParser, names: list[str], wanted: list[str]
) -> Iterator[tuple[pa.Table, Sequence[int]]]:
    """Yield tables of texts, each with the lines of its rows."""
    schema = pa.schema(dict.fromkeys(names if parser.watcher else wanted or names[:1], "string"))
    while block := parser.take_lines(BLOCK_CHARACTERS):
        if (table := _parsed("".join(block), parser, names, schema)) is None:
            parser.put_back(block)
            break
        yield table, range(parser.line(), parser.line() + len(block))
    numbers: list[int] = []

    def convert(some: list[tuple[int, Any]]) -> pa.Table:
        numbers[:] = (line for line, _ in some)
        return pa.Table.from_pylist([row for _, row in some], schema)

    for table in in_tables(((parser.line(), row) for row in parser.records(names)), convert):
        yield table, numbers


def _parsed(text: str, parser: TableParser, names: list[str], schema: pa.Schema) -> pa.Table | None:
    """Parse lines that are each one whole row, which is not blank; else return None."""
    if parser.spaced or parser.delimiter not in DELIMITERS or text.startswith("\ufeff"):
        return None
    data, mark = pa.array([text.removesuffix("\n") + "\n"]), parser.delimiter
    field = rf'([^"{mark}\r\n]*|"([^"\r\n]|"")*")' if parser.has_quoting else rf'[^"{mark}\r\n]*'
    is_regular = _all_match(data, rf"({field}([{mark}]{field})*\r?\n)*")
    blank = rf'(^|\n)["{mark}\pZ\pC]*\n'
    if is_regular and not compute.match_substring_regex(data, blank)[0].as_py():
        with suppress(pa.ArrowInvalid):
            return csv.read_csv(
                pa.BufferReader(data[0].as_buffer()),
                csv.ReadOptions(column_names=names, use_threads=False, block_size=data.nbytes),
                csv.ParseOptions(delimiter=mark),
                csv.ConvertOptions(column_types=schema, include_columns=schema.names),
            )
    return None


def _all_match(texts: Any, pattern: str) -> bool:
    return compute.all(compute.match_substring_regex(texts, f"^({pattern})$")).as_py() is not False


def _typed(column: Any, name: str, spelling: Spelling, misfits: dict[int, str]) -> Any:
    """Convert a column, and note what is wrong with the rows that do not fit."""
    texts = column.combine_chunks()
    texts = compute.if_else(compute.equal(texts, ""), None, texts)
    if spelling.parse is str:
        return texts
    encoded = texts.dictionary_encode()
    if spelling.plain and _all_match(encoded.dictionary, spelling.plain):
        with suppress(pa.ArrowInvalid):
            plain = compute.replace_substring(encoded.dictionary, ",", ".")
            return plain.cast(spelling.kind).take(encoded.indices)
    values, bad = [], {}
    for index, text in enumerate(map(str.strip, encoded.dictionary.to_pylist())):
        try:
            values.append(None if text in MISSING else spelling.parse(text))
        except ValueError:
            values.append(None)
            bad[index] = (
                f"{text!r:.100} does not fit the column {name!r}, which is read as "
                f"{spelling.name}: correct it, or name another type in schema="
            )
    for row, index in enumerate(encoded.indices.to_pylist() if bad else ()):
        if index in bad:
            misfits.setdefault(row, bad[index])
    return pa.array(values, spelling.kind).take(encoded.indices)
