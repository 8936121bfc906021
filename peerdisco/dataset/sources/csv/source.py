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
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import identify_content, text_of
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
from peerdisco.dataset.sources.csv.texts import UNNAMED, BlockParser, build_header, number_columns
from peerdisco.dataset.sources.csv.types import ColumnSample, Guess, infer_columns
from peerdisco.dataset.sources.declared import (
    Columns,
    check_declared,
    declared_schema,
)
from peerdisco.dataset.sources.drift import Drift, fingerprint_files
from peerdisco.dataset.sources.files import File, inspect_files, warn_of_folders
from peerdisco.dataset.sources.formats import refuse_binary
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.spec.writing.written_output import is_part

SAMPLE_BYTES = 2 << 20
SAMPLE_ROWS = 20_000
FILE_ROWS_MIN = 5
"""The size of the sample for type inference, which is divided among the files."""

WARNINGS_MAX = 3
"""The maximum number of warnings about the files of one source."""

_TOTAL = re.compile(r'"?((grand )?total|sum|summe|gesamt):?"?[,;\t|]', re.IGNORECASE)


@dataclass(frozen=True)
class Sample:
    """The first rows of one CSV file or sheet, read for type inference.

    Attributes:
        dialect: The delimiter, and the number of lines above the header.
        is_whole: Whether the sample contains all rows of the file.
        quoted: The columns whose quotes mark them as strings, in a file that peerdisco wrote.
        marked: The quoted header name, if that is the only sign that peerdisco wrote the file.
        types: The column types that the file itself determines.
    """

    file: str
    dialect: tuple[str, int]
    texts: pa.Table
    is_whole: bool
    quoted: Collection[str]
    warnings: Sequence[str]
    marked: str
    types: Mapping[str, pa.DataType] = field(default_factory=dict)


ReadSample = Callable[[int, Any, File], Sample | None]
"""A function that samples an open file, given the number of files. It returns None if empty."""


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
    dialect = {name: value for name, value in options.items() if name != "thousands"}
    if dialect.get("header") is False:
        read_sample = partial(_read_sample, source.encoding, dict(dialect))
        samples = _read_samples(cluster, source.name, files, read_sample)
        # Tasks receive the names, because a later chunk of a file cannot see its first row.
        dialect["header"] = number_columns(samples[0].texts.num_columns if samples else 1)

    def build_reader(guess: Guess, skip: int) -> Callable[..., Any]:
        detected = {"delimiter": guess.delimiter, "skip": skip}
        return partial(csv_tables, guess=guess, **{**dialect, **detected})

    read_sample = partial(_read_sample, source.encoding, dialect)
    thousands = options.get("thousands")
    return sampled_source(cluster, source, files, declared, thousands, read_sample, build_reader)


def sampled_source(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    thousands: str | None,
    read_sample: ReadSample,
    build_reader: Callable[[Guess, int], Callable[..., Any]],
) -> Source:
    """Return the source with a schema inferred from samples of strings, for CSV or Excel files.

    `build_reader` receives the column formats, and the number of lines above the header.
    """
    chunked = {file for file, above in (origin_of(file.name) for file in files) if above}
    fingerprints = fingerprint_files(files)
    samples = _read_samples(cluster, source.name, files, read_sample)
    delimiter, skip = _common_dialect(samples)
    warnings = (warning for sample in samples for warning in sample.warnings)
    for warning in islice(warnings, WARNINGS_MAX):
        warn(warning)
    if source.is_folder:
        _warn_of_different_columns(samples)
    columns = _group_by_column(samples, chunked)
    warn_of_folders(source.name, files, columns)
    names = {name.lower(): name for name in columns} | {"": UNNAMED}
    stored = [pair for sample in samples for pair in sample.types.items()]
    declared = {names.get(name.lower(), name): kind for name, kind in (*stored, *declared.items())}
    check_declared(source.name, declared, list(columns))
    kinds = {name: _parse_declared_type(name, kind) for name, kind in declared.items()}
    sampled = columns or dict.fromkeys(kinds, ColumnSample(()))
    guess = infer_columns(sampled, delimiter, kinds, warn, thousands)
    read = Read(decoding.tables, False, guess.schema, guess)
    may_widen = any(not (column.is_whole or name in kinds) for name, column in columns.items())

    def find_columns(cluster: Cluster, files: Sequence[File]) -> pa.Schema:
        return _column_names(_read_samples(cluster, source.name, files, read_sample))

    drift = Drift(_column_names(samples), fingerprints, find_columns)
    source = replace(source, may_widen=may_widen, drift=drift, is_from_csv=True, selects=True)
    return replace(source, read=read, reader=build_reader(guess, skip), schema=guess.schema)


def _read_samples(
    cluster: Cluster, name: str, files: Sequence[File], read_sample: ReadSample
) -> list[Sample]:
    first_chunks = [file for file in files if not origin_of(file.name)[1]]
    inspected = inspect_files(cluster, first_chunks, partial(read_sample, len(first_chunks)))
    if isinstance(inspected, Exception):
        raise BadInput(
            f"cannot read {name} on this machine to find its columns: {inspected}"
        ) from inspected
    return list(filter(None, inspected))


def _common_dialect(samples: Sequence[Sample]) -> tuple[str, int]:
    dialects = {sample.dialect: sample.file for sample in reversed(samples)}
    if len(dialects) > 1:
        has_one_delimiter = len({delimiter for delimiter, _ in dialects}) == 1
        descriptions = (
            f"{file} has "
            + ("" if has_one_delimiter else f"the delimiter {delimiter!r} and ")
            + f"its header in line {skip + 1}"
            for (delimiter, skip), file in islice(dialects.items(), 2)
        )
        raise BadInput(
            f"{' and '.join(descriptions)}: read them one by one, and combine them with union"
        )
    return next(iter(dialects), (",", 0))


def _warn_of_different_columns(samples: Sequence[Sample]) -> None:
    """Warn if the files in a folder have different columns, and so may be unrelated tables."""
    files = {lowercase_names(sample.texts.column_names): sample.file for sample in samples[::-1]}
    if len(files) > 1:
        (first, first_file), (second, second_file) = islice(files.items(), 2)
        warn(
            f"{first_file} and {second_file} have different columns, such as "
            f"{min(first ^ second)!r:.100}, but are read as one table. Pass a pattern instead of "
            "the folder to choose the files, or to confirm that"
        )


def _column_names(samples: Sequence[Sample]) -> pa.Schema:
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
    samples: Sequence[Sample], chunked: Collection[str]
) -> dict[str, ColumnSample]:
    """Regroup per-file samples by column, ignoring the letter case of column names."""
    by_name: dict[str, list[tuple[Sample, str]]] = {}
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
) -> Sample | None:
    """Read the header and the first rows of a CSV file, or return None if it is empty.

    `count` is the number of files that are sampled.
    """
    name = origin_of(file.name)[0]
    size = max(START_BYTES_MAX, SAMPLE_BYTES // count)
    text, is_cut = _read_start(refuse_binary(content, name), name, encoding, size)
    warnings: list[str] = []
    delimiter, skip = detect_dialect(name, text, options, warnings)
    lines = io.TextIOWrapper(io.BytesIO(text.encode()), "utf-8", newline="")
    parser = BlockParser(name, lines, options.get("quoting"))
    parser.tells_quotes = True
    if not parser.begin(skip, delimiter):
        return None
    fields = options.get("header") or parser.columns()
    if not fields:
        return None
    if options.get("header") is False:  # Only the number of columns is needed.
        texts = pa.schema(dict.fromkeys(number_columns(len(fields)), "string")).empty_table()
        return Sample(name, (parser.delimiter, skip), texts, False, (), (), "")
    header = build_header(fields)
    rows_max = count_sample_rows(count)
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
    if "null_values" in options:
        texts = options["null_values"].apply(texts)
    if not is_cut and len(texts) > 1 and not parser.is_output:
        warnings += filter(None, [warning_for_total(name, text.rstrip().rpartition("\n")[2])])
    marked = "" if is_part(name.rpartition("/")[2]) else marked_name(text)
    return Sample(
        file=name,
        dialect=(parser.delimiter, skip),
        texts=texts,
        is_whole=is_whole,
        quoted=quoted,
        warnings=warnings,
        marked=marked,
    )


def count_sample_rows(files: int, limit: int | None = None) -> int:
    """Return the number of rows to sample from each file. `limit` lowers the total."""
    return max(FILE_ROWS_MIN, min(SAMPLE_ROWS, limit or SAMPLE_ROWS) // files)


def warning_for_total(name: str, last_row: str) -> str:
    """Return a warning if the last row of a file looks like a total, and otherwise ""."""
    if not _TOTAL.match(last_row):
        return ""
    return f"{name}: the last row, {last_row!r:.60}, counts as data; filter it out if it is a total"


def _read_start(content: Any, name: str, encoding: str | None, size: int) -> tuple[str, bool]:
    """Return the complete lines in a file's first `size` bytes, and whether more may follow."""
    form, content = identify_content(content, name)
    data = utf8(text_of(content, name), encoding or None, stored=form.is_chunk).read(size)
    is_cut = len(data) == size
    try:
        return (data[: max(map(data.rfind, b"\r\n")) + 1] if is_cut else data).decode(), is_cut
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise BadRow(
            f"{name}, line {line}: not valid UTF-8. Pass its encoding, as in encoding='cp1252'"
        ) from None


def detect_dialect(
    name: str, text: str, options: Mapping[str, Any], warnings: list[str]
) -> tuple[str | None, int]:
    """Return the CSV delimiter (None if unclear) and the number of lines above the header."""
    delimiter = options.get("delimiter")
    skip = options.get("skip")
    if is_part(name.rpartition("/")[2]) or (options.keys() <= {"null_values"} and is_marked(text)):
        return ",", 0
    if delimiter is None or skip is None:
        start = b"".join(text.encode().splitlines(keepends=True)[skip:])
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
                f"{name} has no header that fits its rows{short_header}. If that line is a title "
                f"and the numbers below it are the header, pass only skip={layout.notes}"
            )
        raise BadRow(
            f"{name} seems to have no header, since its first row has numbers: pass header=False "
            f"or the names of its columns as header=[...], or skip={layout.notes} if that row is "
            "the header"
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


def read_column_names(
    cluster: Cluster, files: Sequence[File], encoding: str | None, options: Mapping[str, Any]
) -> list[str]:
    """Return the column names of CSV files without inferring their types. Raises BadInput."""
    starts = [file for file in files if not origin_of(file.name)[1]]
    samples = inspect_files(cluster, starts, partial(_read_sample, encoding, options, len(starts)))
    if isinstance(samples, Exception):
        raise BadInput(f"cannot read {files[0].name} to find its columns: {samples}") from samples
    return list(_group_by_column(list(filter(None, samples)), ()))
