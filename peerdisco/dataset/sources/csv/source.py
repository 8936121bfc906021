"""Client-side detection of the dialect, columns and types of CSV files, from a sample.

The other modules of this package divide the work as follows:

- `texts.py` splits a file into rows of strings.
- `spellings.py` and `columns.py` parse the strings as typed values.
- `types.py` infers the types, and `ambiguity.py` warns about uncertain choices.
- `tables.py` combines these parts into the reader that tasks run.

*Exact CSV* is the dialect that peerdisco writes, in which quotes mark a value as a string.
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
from peerdisco.dataset.sources.csv.spellings import COMMA, DIGITS, POINT, format_from_name
from peerdisco.dataset.sources.csv.tables import csv_tables
from peerdisco.dataset.sources.csv.texts import UNNAMED, BlockParser, build_header
from peerdisco.dataset.sources.csv.types import ColumnSample, infer_columns
from peerdisco.dataset.sources.declared import (
    Columns,
    check_declared,
    declared_schema,
)
from peerdisco.dataset.sources.drift import Drift, fingerprint_files
from peerdisco.dataset.sources.files import File, inspect_files, warn_of_folders
from peerdisco.dataset.sources.source import Source
from peerdisco.spec.written_output import is_part

SAMPLE_BYTES = 2 << 20
SAMPLE_ROWS = 20_000
FILE_ROWS_MIN = 5
"""The size of the sample for type inference, which is divided among the files."""

WARNINGS_MAX = 3
"""The maximum number of warnings about the files of one source."""

_TOTAL = re.compile(r'"?((grand )?total|sum|summe|gesamt):?"?[,;\t|]', re.IGNORECASE)


@dataclass(frozen=True)
class _Sample:
    """The first rows of one CSV file, read for type inference.

    Attributes:
        dialect: The delimiter, and the number of lines above the header.
        is_whole: Whether the sample contains all rows of the file.
        quoted: The columns whose quotes mark them as strings, in a file that peerdisco wrote.
        marked: The quoted header name, if that is the only sign that peerdisco wrote the file.
    """

    file: str
    dialect: tuple[str, int]
    texts: pa.Table
    is_whole: bool
    quoted: Collection[str]
    warnings: Sequence[str]
    marked: str


def csv_source(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    options: Mapping[str, Any],
) -> Source:
    """Return the source with a CSV reader and a schema inferred from a sample of its files.

    Raises BadInput if the files are unreadable or their dialects differ, and BadQuery if a column's
    format is ambiguous.
    """
    chunked = {file for file, above in (origin_of(file.name) for file in files) if above}
    fingerprints = fingerprint_files(files)
    first_chunks = [file for file in files if not origin_of(file.name)[1]]
    inspected = inspect_files(
        cluster, first_chunks, partial(_read_sample, source.encoding, options, len(first_chunks))
    )
    if isinstance(inspected, Exception):
        raise BadInput(
            f"cannot read {source.name} on this machine, to find its columns: {inspected}"
        ) from inspected
    samples = list(filter(None, inspected))
    dialects = {sample.dialect: sample.file for sample in reversed(samples)}
    if len(dialects) > 1:
        raise BadInput(
            " and ".join(
                f"{file} has the delimiter {delimiter!r} and its header in line {skip + 1}"
                for (delimiter, skip), file in islice(dialects.items(), 2)
            )
            + ": read them one by one, and join them with union"
        )
    warnings = (warning for sample in samples for warning in sample.warnings)
    for warning in islice(warnings, WARNINGS_MAX):
        warn(warning)
    columns = _group_by_column(samples, chunked)
    warn_of_folders(source.name, files, columns)
    names = {name.lower(): name for name in columns} | {"": UNNAMED}
    declared = {names.get(name.lower(), name): kind for name, kind in declared.items()}
    check_declared(source.name, declared, list(columns))
    kinds = {name: _parse_declared_type(name, kind) for name, kind in declared.items()}
    delimiter, skip = next(iter(dialects), (",", 0))
    guess = infer_columns(columns or dict.fromkeys(kinds, ColumnSample(())), delimiter, kinds, warn)
    read = Read(decoding.tables, False, guess.schema, guess)
    reader = partial(csv_tables, guess=guess, **{**options, "delimiter": delimiter, "skip": skip})
    may_widen = any(not (column.is_whole or name in kinds) for name, column in columns.items())
    find_columns = partial(_find_columns, source.encoding, options)
    drift = Drift(_column_names(samples), fingerprints, find_columns)
    source = replace(source, may_widen=may_widen, drift=drift, is_from_csv=True)
    return replace(source, read=read, reader=reader, schema=guess.schema, selects=True)


def _find_columns(
    encoding: str | None, options: Mapping[str, Any], cluster: Cluster, files: Sequence[File]
) -> pa.Schema | None:
    first_chunks = [file for file in files if not origin_of(file.name)[1]]
    inspected = inspect_files(
        cluster, first_chunks, partial(_read_sample, encoding, options, len(first_chunks))
    )
    return (
        None if isinstance(inspected, Exception) else _column_names(list(filter(None, inspected)))
    )


def _column_names(samples: Sequence[_Sample]) -> pa.Schema:
    """Return the sampled column names as an untyped schema, for detecting changed columns."""
    return pa.schema({name: pa.null() for sample in samples for name in sample.texts.column_names})


def _parse_declared_type(name: str, kind: Any) -> Column | pa.DataType:
    """Parse a CSV `schema=` entry: a type, a format, or both, as in `bigint like 1.234,5`."""
    number, _, mark = str(kind).rpartition(" like ")
    if number and mark in (POINT, COMMA):
        return Column(name, DIGITS[mark], declared_schema({name: number}).types[0])
    spelling = format_from_name(str(kind))
    return Column(name, spelling) if spelling else declared_schema({name: kind}).types[0]


def _group_by_column(
    samples: Sequence[_Sample], chunked: Collection[str]
) -> dict[str, ColumnSample]:
    """Regroup per-file samples by column, ignoring the letter case of column names."""
    by_name: dict[str, list[tuple[_Sample, str]]] = {}
    for sample in samples:
        for name in sample.texts.column_names:
            by_name.setdefault(name.lower(), []).append((sample, name))
    return {
        occurrences[0][1]: ColumnSample(
            [(sample.file, sample.texts[name].combine_chunks()) for sample, name in occurrences],
            is_whole=all(
                sample.is_whole and sample.file not in chunked for sample, _ in occurrences
            ),
            is_text=any(name in sample.quoted for sample, name in occurrences),
            has_mark=any(
                {name} == {sample.marked} == set(sample.quoted) for sample, name in occurrences
            ),
        )
        for occurrences in by_name.values()
    }


def _read_sample(
    encoding: str | None, options: Mapping[str, Any], count: int, content: Any, file: File
) -> _Sample | None:
    """Read the header and first rows of one of `count` CSV files, or return None if it is empty."""
    name = origin_of(file.name)[0]
    size = max(START_BYTES_MAX, SAMPLE_BYTES // count)
    text, is_cut = _read_start(content, name, encoding, size)
    warnings: list[str] = []
    delimiter, skip = _detect_dialect(name, text, options, warnings)
    lines = io.TextIOWrapper(io.BytesIO(text.encode()), "utf-8", newline="")
    parser = BlockParser(name, lines, options.get("quoting"))
    parser.tells_quotes = True
    if not parser.begin(skip, delimiter):
        return None
    fields = options.get("header") or parser.columns()
    if not fields:
        return None
    header = build_header(fields)
    rows_max = max(FILE_ROWS_MIN, SAMPLE_ROWS // count)
    tables = [pa.schema(dict.fromkeys(header.names, "string")).empty_table()]
    quoted = set[str]()
    for block in parser.blocks(header, header.names):
        # If the sample ends inside a multi-line row, do not treat that row's lines as rows.
        ends = [record.line for record in block.bad if is_cut and NEVER_CLOSED in record.problem]
        tables.append(block.texts[: bisect(block.lines, ends[0]) if ends else None])
        quoted.update(block.quoted)
    texts = pa.concat_tables(tables)
    is_whole = not is_cut and len(texts) <= rows_max
    texts = texts[:rows_max]
    while texts.num_columns > header.least and texts.columns[-1].null_count == len(texts):
        texts = texts.remove_column(texts.num_columns - 1)
    last = text.rstrip().rpartition("\n")[2]
    if not is_cut and len(texts) > 1 and not parser.is_output and _TOTAL.match(last):
        warnings.append(
            f"{name}: the last row, {last!r:.60}, counts as data; filter it out if it is a total"
        )
    marked = "" if is_part(name.rpartition("/")[2]) else marked_name(text)
    return _Sample(
        file=name,
        dialect=(parser.delimiter, skip),
        texts=texts,
        is_whole=is_whole,
        quoted=quoted,
        warnings=warnings,
        marked=marked,
    )


def _read_start(content: Any, name: str, encoding: str | None, size: int) -> tuple[str, bool]:
    """Return the complete lines in a file's first `size` bytes, and whether more may follow."""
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


def _detect_dialect(
    name: str, text: str, options: Mapping[str, Any], warnings: list[str]
) -> tuple[str | None, int]:
    """Return the CSV delimiter (None if unclear) and the number of lines above the header."""
    delimiter = options.get("delimiter")
    skip = options.get("skip")
    if is_part(name.rpartition("/")[2]) or (not options and is_marked(text)):
        return ",", 0
    if delimiter is None or skip is None:
        start = text.encode()
        quoting = options.get("quoting") is not False
        layout = Layout(start[:START_BYTES_MAX], Dialect(delimiter, None, quoting))
        delimiter = layout.delimiter if layout.delimiter in DELIMITERS else delimiter
        if skip is None and "header" not in options:
            top = Layout(start[:START_BYTES_MAX], Dialect(delimiter, 0, quoting))
            layout = top if layout.notes and top.begins_widest() else layout
            skip = _count_title_lines(name, layout, text, warnings)
    return delimiter, skip or 0


def _count_title_lines(name: str, layout: Layout, text: str, warnings: list[str]) -> int:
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
        warnings.append(
            f"{name}: the header is taken from line {layout.notes + 1}, below "
            f"{text.strip().splitlines()[0]!r:.60}; pass skip={layout.notes} to confirm that"
            f"{short_header}"
        )
    return layout.notes


def _about_short_header(layout: Layout, text: str) -> str:
    """Return a hint that the last skipped title line may be a header with too few names.

    Returns "" if no title lines were skipped.
    """
    above = [line for line in text.splitlines()[: layout.notes] if line.strip()]
    if not above:
        return ""
    return (
        f". If {above[-1]!r:.60} is a header with too few names, complete it, or name all columns "
        f"with header=[...] together with skip={layout.notes}"
    )
