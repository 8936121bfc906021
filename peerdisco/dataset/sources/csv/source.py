"""Client-side detection of the dialect, columns and types of CSV files, from a sample.

The other modules of this package divide the work as follows:

- `texts.py` splits a file into rows of strings.
- `spellings.py` and `columns.py` parse the strings as typed values.
- `types.py` infers the types, and `ambiguity.py` finds the undecided columns.
- `total_rows.py` recognizes a total among the rows.
- `tables.py` combines these parts into the reader that tasks run.

*Exact CSV* is the dialect that peerdisco writes, in which quotes mark a value as a string.
"""

import csv
import io
from bisect import bisect
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import islice
from typing import Any, BinaryIO

import pyarrow as pa
from pyarrow import compute

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.warnings import warn
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import PLAIN, TEXT_CHUNK, detect, identify_content, text_of
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_exact import is_marked
from peerdisco.dataflow.texts.csv_parts import Layout
from peerdisco.dataflow.texts.csv_rows import DELIMITERS, NEVER_CLOSED
from peerdisco.dataflow.texts.decoding import encoding_of, origin_of, utf8
from peerdisco.dataflow.texts.lines import START_BYTES_MAX, seekable_text
from peerdisco.dataflow.texts.streams import HEAD_BYTES
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.csv.ambiguity import classify_values, doubt_unknown_format
from peerdisco.dataset.sources.csv.columns import Column
from peerdisco.dataset.sources.csv.extent import Extent, mark_last_chunks
from peerdisco.dataset.sources.csv.spellings import (
    COMMA,
    DIGITS,
    POINT,
    TEXT,
    UNITS,
    format_from_name,
    sample_values,
)
from peerdisco.dataset.sources.csv.tables import csv_tables
from peerdisco.dataset.sources.csv.texts import UNNAMED, BlockParser, build_header, number_columns
from peerdisco.dataset.sources.csv.total_rows import TAIL_BYTES, check_last_lines, check_totals
from peerdisco.dataset.sources.csv.types import ColumnSample, Guess, infer_columns
from peerdisco.dataset.sources.declared import (
    Columns,
    check_declared,
    declared_schema,
    lacks_columns,
)
from peerdisco.dataset.sources.doubts import AS_TEXT, Doubts, doubt_renamed_columns
from peerdisco.dataset.sources.drift import DoubtfulRows, Drift, fingerprint_files
from peerdisco.dataset.sources.files import File, inspect_files, warn_of_folders
from peerdisco.dataset.sources.formats import refuse_binary
from peerdisco.dataset.sources.source import Source
from peerdisco.spec.writing.written_output import is_part
from peerdisco_common.grouping import group_pairs

SAMPLE_BYTES = 2 << 20
SAMPLE_ROWS = 20_000
FILE_ROWS_MIN = 5
"""The size of the sample for type inference, which is divided among the files."""

WARNINGS_MAX = 3
"""The maximum number of warnings about the files of one source."""

READ_OPTIONS = ("thousands", "footer")
"""The options of `read` that tasks do not receive under their own names."""


@dataclass(frozen=True)
class Sample:
    """The first rows of one CSV file or sheet, read for type inference.

    Attributes:
        dialect: The delimiter, and the number of lines above the header.
        is_whole: Whether the sample contains all rows of the file.
        quoted: The columns whose quotes mark them as strings, in a file that peerdisco wrote.
        types: The column types that the file itself determines.
        header_line: The text of the header's first line.
        total: The error message for a total among the sampled rows.
        footer_problem: Why the last rows may be no data. It is None if they were not read.
        is_exact: Whether peerdisco has written the file, so that all its rows are data.
    """

    file: str
    dialect: tuple[str, int]
    texts: pa.Table
    is_whole: bool
    quoted: Collection[str]
    warnings: Sequence[str]
    types: Mapping[str, pa.DataType] = field(default_factory=dict)
    header_line: str = ""
    total: str = ""
    footer_problem: str | None = None
    is_exact: bool = False


type ReadSample = Callable[[int, Any, File], Sample | None]
"""A function that samples an open file, given the number of files. It returns None if empty."""


def csv_source(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    options: Mapping[str, Any],
) -> Source:
    """Return the source with a CSV reader and a schema inferred from a sample of its files.

    Raises BadInput if the files are unreadable, or if it is unclear which of their rows are data.
    """
    dialect = {name: value for name, value in options.items() if name not in READ_OPTIONS}
    if dialect.get("header") is False:
        read_sample = partial(_read_sample, source.encoding, dict(dialect))
        samples = _read_samples(cluster, source.name, files, read_sample)
        # Tasks receive the names, because a later chunk of a file cannot see its first row.
        dialect["header"] = number_columns(samples[0].texts.num_columns if samples else 1)

    read_sample = partial(
        _read_sample, source.encoding, dialect | {"footer": options.get("footer")}
    )

    def build_reader(guess: Guess, **extent: Any) -> Callable[..., Any]:
        return partial(
            csv_tables, guess=guess, **{**dialect, "delimiter": guess.delimiter, **extent}
        )

    return sampled_source(cluster, source, files, declared, options, read_sample, build_reader)


def sampled_source(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    options: Mapping[str, Any],
    read_sample: ReadSample,
    build_reader: Callable[..., Callable[..., Any]],
) -> Source:
    """Return the source with a schema inferred from samples of strings, for CSV or Excel files.

    `build_reader` receives the column formats, and the keywords that locate the table in a file.
    """
    chunked = {file for file, above in (origin_of(file.name) for file in files) if above}
    fingerprints = fingerprint_files(files)
    samples = _read_samples(cluster, source.name, files, read_sample)
    delimiter = _common_delimiter(samples)
    footer = options.get("footer")
    _check_footers(samples, footer)
    warnings = (warning for sample in samples for warning in sample.warnings)
    for warning in islice(warnings, WARNINGS_MAX):
        warn(warning)
    columns = _group_by_column(samples, chunked)
    warn_of_folders(source.name, files, columns)
    names = {name.lower(): name for name in columns} | {"": UNNAMED}
    is_lacking = lacks_columns((sample.texts.column_names for sample in samples), declared)
    stored = [pair for sample in samples for pair in sample.types.items()]
    declared = {names.get(name.lower(), name): kind for name, kind in (*stored, *declared.items())}
    check_declared(source.name, declared, list(columns))
    kinds = {name: _parse_declared_type(name, kind) for name, kind in declared.items()}
    sampled = columns or dict.fromkeys(kinds, ColumnSample(()))
    guess, doubts = infer_columns(sampled, delimiter, kinds, options.get("thousands"))
    doubts = _doubt_renamed(samples, sampled, declared, doubts)
    is_unchecked = any(sample.footer_problem is None for sample in samples)
    guess = replace(guess, doubts_total=footer is None and is_unchecked)
    may_widen = any(not (column.is_whole or name in kinds) for name, column in columns.items())
    examples = {
        column.name: list(sample_values(sampled[column.name].texts))
        for column in guess.columns
        if column.spelling == TEXT and column.name not in kinds
    }

    def find_columns(cluster: Cluster, files: Sequence[File]) -> tuple[pa.Schema, Doubts]:
        current = _read_samples(cluster, source.name, files, read_sample)
        _check_footers(current, footer)
        return _column_names(current), {}

    return replace(
        source,
        read=Read(decoding.tables, False, guess.schema, guess),
        reader=build_reader(guess, **_locate_table(samples, files, footer or 0)),
        schema=guess.schema,
        may_widen=may_widen,
        drift=Drift(_column_names(samples), fingerprints, find_columns),
        is_from_csv=True,
        lacks_declared=is_lacking,
        selects=True,
        doubts=doubts,
        valueless=[
            name
            for name, column in sampled.items()
            if not (name in kinds or column.is_text or len(column.values))
        ],
        sample_column=lambda name: examples.get(name, ()),
    )


def _doubt_renamed(
    samples: Sequence[Sample],
    sampled: Mapping[str, ColumnSample],
    declared: Columns,
    doubts: Doubts,
) -> Doubts:
    """Add the doubts about columns that some files lack to those about the values."""
    layouts = [(sample.file, sample.texts.column_names) for sample in samples if len(sample.texts)]
    if not doubt_renamed_columns(layouts, declared):
        return doubts
    kinds = {
        name.lower(): (
            classify_values(column.values),
            AS_TEXT
            if column.is_text or not len(column.values)
            else doubt_unknown_format(name, column.values).kind,
        )
        for name, column in sampled.items()
    }
    return doubt_renamed_columns(layouts, declared, kinds) | dict(doubts)


def _locate_table(samples: Sequence[Sample], files: Sequence[File], footer: int) -> dict[str, Any]:
    """Return the keywords by which a reader finds the table in each file."""
    skips = {sample.dialect[1] for sample in samples} or {0}
    header_lines = {sample.header_line for sample in samples if len(skips) > 1}
    keywords: dict[str, Any] = {"skip": None if header_lines else skips.pop()}
    if header_lines or footer:
        chunks = mark_last_chunks([file.name for file in files]) if footer else ()
        keywords["extent"] = Extent(tuple(sorted(header_lines)), footer, chunks)
    return keywords


def _check_footers(samples: Sequence[Sample], footer: int | None) -> None:
    """Raise BadInput if a total would be read as data, or `footer` would skip data in its place."""
    problems = {sample.file: sample.total or sample.footer_problem for sample in samples}
    problem = next(filter(None, problems.values()), "")
    plain = next((own.file for own in samples if problems[own.file] == "" and len(own.texts)), "")
    if problem and plain and footer != 0:
        raise DoubtfulRows(
            f"{problem.partition('. Pass footer=')[0]}. Another footer= would drop data, because "
            f"{plain} has no such row"
        )
    if problem and footer is None:
        raise DoubtfulRows(problem)


def _read_samples(
    cluster: Cluster, name: str, files: Sequence[File], read_sample: ReadSample
) -> list[Sample]:
    first_chunks = [file for file in files if not origin_of(file.name)[1]]
    inspected = inspect_files(cluster, first_chunks, partial(read_sample, len(first_chunks)))
    if isinstance(inspected, Exception):
        raise BadInput(
            f"cannot read {name} on this machine to find its columns: {inspected}"
        ) from inspected
    samples = list(filter(None, inspected))
    return _with_last_chunks(cluster, samples, files) if len(first_chunks) < len(files) else samples


def _with_last_chunks(
    cluster: Cluster, samples: Sequence[Sample], files: Sequence[File]
) -> list[Sample]:
    """Look for totals in the last chunks of the files that are stored in several chunks."""
    marks = mark_last_chunks([file.name for file in files])
    names = {name for name, is_last in marks if is_last and origin_of(name)[1]}
    chunks = [file for file in files if file.name in names]
    ends = inspect_files(cluster, chunks, lambda content, _: _read_end(content, None))
    ends_of = group_pairs(
        (origin_of(chunk.name)[0], "" if isinstance(ends, Exception) else ends[number])
        for number, chunk in enumerate(chunks)
    )

    def check(sample: Sample) -> Sample:
        if sample.file not in ends_of or sample.is_exact:
            return sample
        problems = [_check_end(sample.file, end, sample.dialect[0]) for end in ends_of[sample.file]]
        return replace(sample, footer_problem=None if None in problems else max(map(str, problems)))

    return list(map(check, samples))


def _check_end(file: str, end: str, delimiter: str) -> str | None:
    return check_last_lines(file, end, delimiter) if end.strip() else None


def _common_delimiter(samples: Sequence[Sample]) -> str:
    files = {sample.dialect[0]: sample.file for sample in reversed(samples)}
    if len(files) > 1:
        descriptions = (
            f"{file} has the delimiter {own!r}" for own, file in islice(files.items(), 2)
        )
        raise BadInput(
            f"{' and '.join(descriptions)}: read them one by one, and combine them with union"
        )
    return next(iter(files), ",")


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
    by_name = group_pairs(
        (name.lower(), (sample, name)) for sample in samples for name in sample.texts.column_names
    )
    return {
        occurrences[0][1]: ColumnSample(
            [(sample.file, sample.texts[name].combine_chunks()) for sample, name in occurrences],
            is_whole=all(
                sample.is_whole and sample.file not in chunked for sample, _ in occurrences
            ),
            is_text=any(name in sample.quoted for sample, name in occurrences),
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
    form, start = identify_content(refuse_binary(content, name), name)
    # The stream closes the file when it is collected, so it must outlive `_read_end`.
    stream = utf8(text_of(start, name), encoding or None, stored=form.is_chunk)
    text, is_cut = _read_start(stream, name, size)
    warnings: list[str] = []
    delimiter, skip = detect_dialect(name, text, options, warnings)
    lines = io.TextIOWrapper(io.BytesIO(text.encode()), "utf-8", newline="")
    parser = BlockParser(name, lines, options.get("quoting"))
    parser.tells_quotes = True
    parser.pads_rows = options.get("null_padding", False)
    if not parser.begin(skip, delimiter):
        return None
    header_line = next(islice(io.StringIO(text, newline=""), parser.passed, None), "").strip()
    fields = options.get("header") or parser.columns()
    if not fields:
        return None
    if options.get("header") is False:  # Only the number of columns is needed.
        texts = pa.schema(dict.fromkeys(number_columns(len(fields)), "string")).empty_table()
        return Sample(name, (parser.delimiter, skip), texts, False, (), ())
    if "header" in options and "skip" not in options:
        _check_given_names(name, fields, header_line, parser.delimiter)
    header = build_header(fields)
    parser.header_row = () if "header" in options else fields
    rows_max = count_sample_rows(count)
    tables = [pa.schema(dict.fromkeys(header.names, "string")).empty_table()]
    quoted = set[str]()
    footer = 0 if is_cut else options.get("footer") or 0
    for block in parser.blocks(header, header.names, footer):
        # If the sample ends inside a multi-line row, do not treat that row's lines as rows.
        ends = [record.line for record in block.bad if is_cut and NEVER_CLOSED in record.problem]
        tables.append(block.texts[: bisect(block.lines, ends[0]) if ends else None])
        quoted.update(block.quoted)
    texts = pa.concat_tables(tables)
    while texts.num_columns > header.least and texts.columns[-1].null_count == len(texts):
        texts = texts.remove_column(texts.num_columns - 1)
    if "null_values" in options:
        texts = options["null_values"].apply(texts)
    if parser.is_output:
        quoted.update(name for name in texts.column_names if _has_written_strings(texts[name]))
    total = ""
    footer_problem: str | None = ""
    if not parser.is_output and options.get("footer") is None:
        total = check_totals(name, texts, is_whole=not is_cut)
    if not parser.is_output and (is_cut or footer):
        end = _read_end(content, encoding) if is_cut else text
        footer_problem = _check_end(name, end, parser.delimiter)
    return Sample(
        file=name,
        dialect=(parser.delimiter, skip),
        texts=texts[:rows_max],
        is_whole=not is_cut and len(texts) <= rows_max,
        quoted=quoted,
        warnings=warnings,
        header_line=header_line,
        total=total,
        footer_problem=footer_problem,
        is_exact=parser.is_output,
    )


def _has_written_strings(column: pa.ChunkedArray) -> bool:
    """Return True if a column of exact CSV has units or words beside digits, as only strings do.

    Files from before 0.12.0 have no quotes around amounts, and around some dates.
    """
    pattern = rf"[{UNITS}(]|\pL{{3}}.*\d|\d.*\pL{{3}}"
    return bool(compute.any(compute.match_substring_regex(column, pattern)).as_py())


def _check_given_names(file: str, names: Sequence[str], first_line: str, delimiter: str) -> None:
    """Raise DoubtfulRows if a file that is said to have no header begins with the given names."""
    fields = [field.strip(' "').lower() for field in first_line.split(delimiter)]
    if fields == [name.lower() for name in names]:
        raise DoubtfulRows(
            f"{file} begins with the names in header=[...], which would become a row. Leave out "
            "header= for the files that have a header, and combine them with the others by union. "
            "If that line is data, pass skip=0"
        )


def count_sample_rows(files: int, limit: int | None = None) -> int:
    """Return the number of rows to sample from each file. `limit` lowers the total."""
    return max(FILE_ROWS_MIN, min(SAMPLE_ROWS, limit or SAMPLE_ROWS) // files)


def _read_start(stream: BinaryIO, name: str, size: int) -> tuple[str, bool]:
    """Return the complete lines in a file's first `size` bytes, and whether more may follow."""
    data = stream.read(size)
    is_cut = len(data) == size
    try:
        return (data[: max(map(data.rfind, b"\r\n")) + 1] if is_cut else data).decode(), is_cut
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise BadRow(
            f"{name}, line {line}: not valid UTF-8. Pass its encoding, as in encoding='cp1252'"
        ) from None


def _read_end(content: Any, encoding: str | None) -> str:
    """Return the last lines of a plain file or a chunk, or "" if only a task can reach them."""
    if not content.seekable():
        return ""
    content.seek(0)
    head = content.read(HEAD_BYTES)
    form = detect(head)
    codec = encoding_of(head, encoding or None)
    if form is TEXT_CHUNK:
        content, codec = seekable_text(content), "utf-8"
    elif form is not PLAIN or codec.startswith(("utf-16", "utf-32")):
        return ""
    start = max(0, content.seek(0, io.SEEK_END) - TAIL_BYTES)
    content.seek(start)
    text: str = content.read().decode(codec, "replace")
    return text.partition("\n")[2] if start else text


def detect_dialect(
    name: str, text: str, options: Mapping[str, Any], warnings: list[str]
) -> tuple[str | None, int]:
    """Return the CSV delimiter (None if unclear) and the number of lines above the header."""
    delimiter = options.get("delimiter")
    skip = options.get("skip")
    if is_part(name.rpartition("/")[2]) or (
        options.keys() <= {"null_values", "null_padding", "footer"} and is_marked(text)
    ):
        return ",", 0
    if delimiter is None or skip is None:
        start = b"".join(text.encode().splitlines(keepends=True)[skip:])
        quoting = options.get("quoting") is not False
        layout = Layout(start[:START_BYTES_MAX], Dialect(delimiter, None, quoting))
        delimiter = layout.delimiter if layout.delimiter in DELIMITERS else delimiter
        if skip is None and "header" not in options:
            if layout.notes:
                top = Layout(start[:START_BYTES_MAX], Dialect(delimiter, 0, quoting))
                layout = top if top.begins_widest() else layout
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
            f"{name} seems to have no header, since its first row has values like those below it: "
            "pass header=False or the names of its columns as header=[...], or "
            f"skip={layout.notes} if that row is the header"
        )
    if layout.notes:
        above = next(islice(io.StringIO(text, newline=""), layout.notes - 1, None))
        names = next(csv.reader([above], delimiter=layout.delimiter), [])
        if len([name for name in names if name.strip()]) > 1 and not layout.has_named_values():
            raise BadRow(
                f"{name} has no header that fits its rows{short_header}. If that line is a title, "
                f"pass only skip={layout.notes}"
            )
        warnings.append(
            f"{name}: the header is taken from line {layout.notes + 1}, below "
            f"{text.strip().splitlines()[0]!r:.60}; pass skip={layout.notes} to confirm that"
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
