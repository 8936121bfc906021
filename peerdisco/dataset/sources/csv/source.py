"""The source of CSV files: their dialect, columns and types, from a sample on the client.

`texts.py` finds rows, `spellings.py` and `columns.py` read values, `types.py` and
`doubts.py` guess and warn. In tasks, `tables.py` puts them together.
"""

from __future__ import annotations

import io
import re
from bisect import bisect
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import text_of, unpacked
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_exact import is_marked, marked_name
from peerdisco.dataflow.texts.csv_parts import Layout
from peerdisco.dataflow.texts.csv_rows import DELIMITERS, NEVER_CLOSED
from peerdisco.dataflow.texts.decoding import origin_of, utf8
from peerdisco.dataflow.texts.lines import START_BYTES_MAX
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.csv.columns import Column
from peerdisco.dataset.sources.csv.spellings import COMMA, DIGITS, POINT, named
from peerdisco.dataset.sources.csv.tables import csv_tables
from peerdisco.dataset.sources.csv.texts import UNNAMED, BlockParser, header_of
from peerdisco.dataset.sources.csv.types import Sampled, guessed
from peerdisco.dataset.sources.declared import (
    Columns,
    check_declared,
    declared_schema,
)
from peerdisco.dataset.sources.drift import Drift, stamps_of
from peerdisco.dataset.sources.files import File, of_each, warn_of_folders
from peerdisco.dataset.sources.source import Source
from peerdisco.spec.written_output import is_part

SAMPLE_BYTES, SAMPLE_ROWS, FILE_ROWS_MIN = 2 << 20, 20_000, 5
"""The types of CSV are guessed from so much, which is divided among the files."""

DOUBTS_MAX = 3
"""The most warnings about the files of one source."""

_TOTAL = re.compile(r'"?((grand )?total|sum|summe|gesamt):?"?[,;\t|]', re.IGNORECASE)


@dataclass(frozen=True)
class _Sample:
    """The first rows of a file; `quoted` has the columns that exact CSV shows to be text.

    Attributes:
        marked: The name whose quotes show that it is exact, if only they do.
    """

    file: str
    dialect: tuple[str, int]
    texts: pa.Table
    is_whole: bool
    quoted: Collection[str]
    doubts: Sequence[str]
    marked: str


def csv_source(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    options: Mapping[str, Any],
) -> Source:
    """Give a source the reader and the columns of its CSV files. Raises BadInput and BadQuery."""
    chunked = {file for file, above in (origin_of(one.name) for one in files) if above}
    stamps = stamps_of(files)
    firsts = [file for file in files if not origin_of(file.name)[1]]
    found = of_each(cluster, firsts, partial(_sample, source.encoding, options, len(firsts)))
    if isinstance(found, Exception):
        raise BadInput(
            f"cannot read {source.name} on this machine, to find its columns: {found}"
        ) from found
    samples = list(filter(None, found))
    dialects = {one.dialect: one.file for one in reversed(samples)}
    if len(dialects) > 1:
        raise BadInput(
            " and ".join(
                f"{file} has the delimiter {delimiter!r} and its header in line {skip + 1}"
                for (delimiter, skip), file in islice(dialects.items(), 2)
            )
            + ": read them one by one, and join them with union"
        )
    for doubt in islice((doubt for one in samples for doubt in one.doubts), DOUBTS_MAX):
        warn(doubt)
    columns = _by_column(samples, chunked)
    warn_of_folders(source.name, files, columns)
    names = {name.lower(): name for name in columns} | {"": UNNAMED}
    declared = {names.get(name.lower(), name): kind for name, kind in declared.items()}
    check_declared(source.name, declared, list(columns))
    kinds = {name: _declared(name, kind) for name, kind in declared.items()}
    delimiter, skip = next(iter(dialects), (",", 0))
    guess = guessed(columns or dict.fromkeys(kinds, Sampled(())), delimiter, kinds, warn)
    read = Read(decoding.tables, False, guess.schema, guess)
    reader = partial(csv_tables, guess=guess, **{**options, "delimiter": delimiter, "skip": skip})
    may_widen = any(not (one.is_whole or name in kinds) for name, one in columns.items())
    find_columns = partial(_find_columns, source.encoding, options)
    drift = Drift(_column_names(samples), stamps, find_columns)
    source = replace(source, may_widen=may_widen, drift=drift, is_from_csv=True)
    return replace(source, read=read, reader=reader, schema=guess.schema, selects=True)


def _find_columns(
    encoding: str | None, options: Mapping[str, Any], cluster: Cluster, files: Sequence[File]
) -> pa.Schema | None:
    firsts = [file for file in files if not origin_of(file.name)[1]]
    found = of_each(cluster, firsts, partial(_sample, encoding, options, len(firsts)))
    return None if isinstance(found, Exception) else _column_names(list(filter(None, found)))


def _column_names(samples: Sequence[_Sample]) -> pa.Schema:
    """Return the columns without types, since tasks check each value against its type."""
    return pa.schema({name: pa.null() for one in samples for name in one.texts.column_names})


def _declared(name: str, kind: Any) -> Column | pa.DataType:
    """What `schema=` names: a type, a spelling, or both as in `bigint like 1.234,5`."""
    number, _, mark = str(kind).rpartition(" like ")
    if number and mark in (POINT, COMMA):
        return Column(name, DIGITS[mark], declared_schema({name: number}).types[0])
    spelling = named(str(kind))
    return Column(name, spelling) if spelling else declared_schema({name: kind}).types[0]


def _by_column(samples: Sequence[_Sample], chunked: Collection[str]) -> dict[str, Sampled]:
    """Names that differ in case are one column, which is called as in its first file."""
    places: dict[str, list[tuple[_Sample, str]]] = {}
    for one in samples:
        for name in one.texts.column_names:
            places.setdefault(name.lower(), []).append((one, name))
    return {
        found[0][1]: Sampled(
            [(one.file, one.texts[name].combine_chunks()) for one, name in found],
            is_whole=all(one.is_whole and one.file not in chunked for one, _ in found),
            is_text=any(name in one.quoted for one, name in found),
            has_mark=any({name} == {one.marked} == set(one.quoted) for one, name in found),
        )
        for found in places.values()
    }


def _sample(
    encoding: str | None, options: Mapping[str, Any], count: int, content: Any, file: File
) -> _Sample | None:
    """Read the header and the first rows of one of `count` files; None if it is empty."""
    name, size = origin_of(file.name)[0], max(START_BYTES_MAX, SAMPLE_BYTES // count)
    text, is_cut = _start(content, name, encoding, size)
    doubts: list[str] = []
    delimiter, skip = _dialect(name, text, options, doubts)
    lines = io.TextIOWrapper(io.BytesIO(text.encode()), "utf-8", newline="")
    parser = BlockParser(name, lines, options.get("quoting"))
    parser.tells_quotes = True
    if not parser.begin(skip, delimiter) or not (
        fields := options.get("header") or parser.columns()
    ):
        return None
    header, rows_max = header_of(fields), max(FILE_ROWS_MIN, SAMPLE_ROWS // count)
    tables, quoted = [pa.schema(dict.fromkeys(header.names, "string")).empty_table()], set[str]()
    for block in parser.blocks(header, header.names):
        # Where the sample has cut a row of several lines, these must not count as rows.
        ends = [one.line for one in block.bad if is_cut and NEVER_CLOSED in one.problem]
        tables.append(block.texts[: bisect(block.lines, ends[0]) if ends else None])
        quoted.update(block.quoted)
    texts = pa.concat_tables(tables)
    is_whole, texts = not is_cut and len(texts) <= rows_max, texts[:rows_max]
    while texts.num_columns > header.least and texts.columns[-1].null_count == len(texts):
        texts = texts.remove_column(texts.num_columns - 1)
    last = text.rstrip().rpartition("\n")[2]
    if not is_cut and len(texts) > 1 and not parser.is_output and _TOTAL.match(last):
        doubts.append(
            f"{name}: the last row, {last!r:.60}, counts as data; filter it out if it is a total"
        )
    marked = "" if is_part(name.rpartition("/")[2]) else marked_name(text)
    return _Sample(name, (parser.delimiter, skip), texts, is_whole, quoted, doubts, marked)


def _start(content: Any, name: str, encoding: str | None, size: int) -> tuple[str, bool]:
    """The whole lines in the first bytes of a file, and whether more follow."""
    form, content = unpacked(content, name)
    data = utf8(text_of(content, name), encoding or None, stored=form.is_chunk).read(size)
    is_cut = len(data) == size
    try:
        return (data[: max(map(data.rfind, b"\r\n")) + 1] if is_cut else data).decode(), is_cut
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise BadRow(
            f"{name}, line {line}: not valid UTF-8. Pass its encoding, as in encoding='cp1252'"
        ) from None


def _dialect(
    name: str, text: str, options: Mapping[str, Any], doubts: list[str]
) -> tuple[str | None, int]:
    """The delimiter, if the first rows show one, and the number of lines above the header."""
    delimiter, skip = options.get("delimiter"), options.get("skip")
    if is_part(name.rpartition("/")[2]) or (not options and is_marked(text)):
        return ",", 0
    if delimiter is None or skip is None:
        start, quoting = text.encode(), options.get("quoting") is not False
        layout = Layout(start[:START_BYTES_MAX], Dialect(delimiter, None, quoting))
        delimiter = layout.delimiter if layout.delimiter in DELIMITERS else delimiter
        if skip is None and "header" not in options:
            top = Layout(start[:START_BYTES_MAX], Dialect(delimiter, 0, quoting))
            layout = top if layout.notes and top.begins_widest() else layout
            skip = _title_lines(name, layout, text, doubts)
    return delimiter, skip or 0


def _title_lines(name: str, layout: Layout, text: str, doubts: list[str]) -> int:
    short_header = _about_short_header(layout, text)
    if not layout.has_header()[0]:
        if short_header:
            raise BadRow(
                f"{name} has no header that fits its rows{short_header}. If it is a title and the "
                f"numbers below it are the header, pass only skip={layout.notes}"
            )
        raise BadRow(
            f"{name} seems to have no header, since its first row has numbers: pass the names of "
            f"its columns as header=[...], or skip={layout.notes} if that row is the header"
        )
    if layout.notes:
        doubts.append(
            f"{name}: the header is taken from line {layout.notes + 1}, below "
            f"{text.strip().splitlines()[0]!r:.60}; pass skip={layout.notes} to confirm that"
            f"{short_header}"
        )
    return layout.notes


def _about_short_header(layout: Layout, text: str) -> str:
    """Return advice if the last line that is skipped as a title may be a header."""
    above = [line for line in text.splitlines()[: layout.notes] if line.strip()]
    if not above:
        return ""
    return (
        f". If {above[-1]!r:.60} is a header with too few names, complete it, or name all columns "
        f"with header=[...] together with skip={layout.notes}"
    )
