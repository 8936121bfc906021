"""`Source`: what a dataset reads, on the client: a job's inputs, their reader and their columns.

The columns of Parquet and CSV are found here, from all files, so that every task has the same.
"""

from __future__ import annotations

import io
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import date, datetime
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.storage.folders import TEXT, with_partition_types
from peerdisco.client.warnings import did_you_mean, warn
from peerdisco.dataflow.columns.parquet import read_parquet
from peerdisco.dataflow.errors import BadRow, CorruptRecords, NoText, UnreadableKind
from peerdisco.dataflow.formats import text_of, unpacked
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.csv_parts import Layout
from peerdisco.dataflow.texts.csv_rows import DELIMITERS, TableParser
from peerdisco.dataflow.texts.decoding import origin_of, utf8
from peerdisco.dataflow.texts.lines import START_BYTES_MAX
from peerdisco.dataset import csv_types, decoding
from peerdisco.dataset.csv_tables import csv_tables
from peerdisco.dataset.engine import planning_engine
from peerdisco.dataset.files import File, files_of
from peerdisco.dataset.python_steps import Read
from peerdisco.dataset.schemas import VALUE, Wanted, is_wanted, names_of, unified
from peerdisco.errors import BadQuery
from peerdisco.functions.readers import file_reader, json_reader, parquet_reader
from peerdisco.spec.table_folders import partition_values
from peerdisco.spec.written_output import is_part, shown
from peerdisco_common.plural import plural
from peerdisco_common.urls import WEB

T = TypeVar("T")
Columns = Mapping[str, Any]
"""The type of each column: of Arrow, of Python, or its name in SQL. An Arrow schema does, too."""

FORMATS = {
    "text": ("txt", "text", "log", "md"),
    "csv": ("csv", "tsv"),
    "jsonl": ("jsonl", "ndjson"),
    "parquet": ("parquet", "parq", "pq"),
    "files": (),
}
"""The extensions of each format."""
FILES_AT_ONCE = 16
MEASURED_MAX = 256
"""A source of more files is never taken for small."""
SAMPLE_BYTES, SAMPLE_ROWS, FILE_ROWS_MIN = 2 << 20, 20_000, 5
"""The types of CSV are guessed from so much, which is divided among the files."""

DOUBTS_MAX = 3
"""The most warnings about the files of one source."""

_TOTAL = re.compile(r'"?((grand )?total|sum|summe|gesamt):?"?[,;\t|]', re.IGNORECASE)
_PYTHON_TYPES: dict[type, str] = {
    int: "BIGINT",
    float: "DOUBLE",
    str: "VARCHAR",
    bool: "BOOLEAN",
    bytes: "BLOB",
    date: "DATE",
    datetime: "TIMESTAMP",
}


@dataclass(frozen=True)
class Source:
    """One named input of a query's job.

    Attributes:
        schema: The columns, if they are known; `read` has them only if it gives such tables.
        stored: The columns of Parquet files whose statistics have the types of `schema`.
        selects: Whether the reader takes `columns`.
        is_files: Whether `inputs` are the user's, and may be patterns, folders or tags.
    """

    name: str
    inputs: Sequence[Input]
    read: Read
    reader: Callable[..., Any] | None = None
    schema: pa.Schema | None = None
    stored: pa.Schema | None = None
    encoding: str | None = None
    selects: bool = False
    is_files: bool = True
    size: float = math.inf
    bounds: Sequence[tuple[str, str, Any]] = ()

    def reader_for(self, wanted: Wanted) -> Callable[..., Any] | None:
        if not self.selects or self.reader is None:
            return self.reader
        reader = partial(self.reader, columns=None if wanted is None else self._columns(wanted))
        return partial(reader, skip_unless=self.bounds) if self.bounds else reader

    def _columns(self, wanted: Wanted) -> list[str]:
        return [name for name in names_of(self.schema) if is_wanted(name, wanted)]

    def described(self, wanted: Wanted) -> str:
        if self.schema is None:
            return f"read {self.name}"
        limited = ", ".join(dict.fromkeys(name for name, _, _ in self.bounds))
        skipping = limited and f"; skip row groups by {limited}"
        return f"read {self.name}: {', '.join(self._columns(wanted)) or 'no column'}{skipping}"

    def measured(self, cluster: Cluster) -> float:
        """The bytes of its files; infinite if they are many, or cannot be seen from here."""
        if not self.is_files:
            return self.size
        files = files_of(cluster, self.inputs, MEASURED_MAX + 1)
        if len(files) > MEASURED_MAX:
            return math.inf
        sizes = _of_each(cluster, files, lambda opened, _: opened.seek(0, io.SEEK_END))
        return math.inf if isinstance(sizes, Exception) else sum(sizes)

    def may_lack_tasks(self, cluster: Cluster) -> bool:
        """Whether a job may make no task of it, as of a local text that is empty."""
        first = files_of(cluster, self.inputs, 1) if self.is_files else self.inputs
        if not first or not isinstance(first[0], File) or not isinstance(first[0].place, Path):
            return not first
        try:
            with first[0].place.open("rb") as file:
                return not utf8(text_of(file)).read(1)
        except ValueError:  # it is no text
            return False


def arrow_type(name: str, kind: Any) -> pa.DataType:
    """The type that `schema=` names for a column. Raises BadQuery."""
    if isinstance(kind, pa.DataType):
        return kind
    try:
        text = str(_PYTHON_TYPES.get(kind, kind))
        ((made, _),) = planning_engine().columns(f"SELECT CAST(NULL AS {text})", {})
    except (BadQuery, TypeError, ValueError):
        raise BadQuery(
            f"schema= has no type for {name!r}: use one like int, 'decimal(9, 2)' or 'varchar[]', "
            f"or one of pyarrow; got {kind!r:.100}"
        ) from None
    return pa.duration("us") if pa.types.is_interval(made.type) else made.type


def declared_schema(columns: Columns) -> pa.Schema:
    """The schema that `schema=` stands for. Raises BadQuery and TypeError."""
    return unified([pa.schema({n: arrow_type(n, kind) for n, kind in _types(columns).items()})])


def _types(columns: Any) -> Columns:
    if isinstance(columns, pa.Schema):
        return dict(zip(columns.names, columns.types, strict=True))
    if not isinstance(columns, Mapping):
        raise TypeError(f"schema= maps names to types, as in {{'n': int}}; got {columns!r:.100}")
    return columns


def source_of(
    cluster: Cluster,
    given: Input | Iterable[Input],
    form: str | None,
    columns: Columns | None,
    encoding: str | None,
    dialect: Mapping[str, Any],
) -> Source:
    """Look at what `read` was given. Raises BadInput, BadQuery and NotFound."""
    inputs = [given] if isinstance(given, str | Path) else list(given)
    if url := next((one for one in map(str, inputs) if one.startswith("ddfs://")), None):
        tag = url.removeprefix("ddfs://").strip("/").replace("/", ":")
        raise BadInput(f"{url} is for other libraries: read the tag, as in 'tag://{tag}'")
    files = files_of(cluster, inputs, 1 if form in ("text", "jsonl", "files") else None)
    is_one = len(inputs) == 1 and isinstance(inputs[0], str | Path)
    name = shown(str(inputs[0])).partition("?")[0] if is_one else plural(len(inputs), "input")
    form = form or _format(name, files)
    if form not in FORMATS:
        raise BadInput(f"unknown format {form!r}: use one of {', '.join(FORMATS)}")
    if dialect and form != "csv":
        raise BadInput(f"{' and '.join(dialect)} is for the format csv, and {name} is {form}")
    source = Source(name, inputs, Read(decoding.as_read, True), encoding=encoding or "")
    declared = _types({} if columns is None else columns)
    if form == "csv":
        return _csv(cluster, source, files, declared, dialect)
    if form == "parquet":
        return _parquet(cluster, replace(source, encoding=None), files, declared)
    if form == "jsonl":
        return replace(source, reader=json_reader)
    if declared:
        raise BadInput(f"the format {form} has fixed columns, so it takes no schema=")
    if form == "text":
        return replace(source, read=Read(decoding.lines, True), schema=pa.schema({VALUE: "string"}))
    schema = pa.schema({"name": "string", "content": "binary"})
    return replace(source, read=Read(decoding.files, True), reader=file_reader, schema=schema)


def _format(name: str, files: Sequence[File]) -> str:
    found = set()
    for file in files:
        path = urlsplit(file.name).path if file.name.startswith(WEB) else file.name
        ends = reversed(path.rpartition("/")[2].lower().split(".")[1:])
        found.add(next((form for end in ends for form in FORMATS if end in FORMATS[form]), ""))
    if len(found) != 1 or "" in found:
        raise BadInput(
            f"the names of the files in {name} do not tell one format: pass it, as in "
            f"read(..., 'csv'). There are {', '.join(FORMATS)}; jsonl has one row in each line"
        )
    return found.pop()


def _of_each(
    cluster: Cluster, files: Sequence[File], look: Callable[[Any, File], T]
) -> list[T] | Exception:
    """Look into files; return the error of one that cannot be read from this machine."""

    def opened(file: File) -> T:
        with file.open(cluster) as content:
            return look(content, file)

    pool = ThreadPoolExecutor(FILES_AT_ONCE)
    try:
        return list(pool.map(opened, files))
    except (BadRow, CorruptRecords, NoText, UnreadableKind) as error:
        raise BadInput(str(error)) from None
    except Exception as error:  # those of fsspec's file systems have no common base
        return error
    finally:
        pool.shutdown(cancel_futures=True)


def _check_declared(name: str, declared: Iterable[str], known: Sequence[str]) -> None:
    for one in declared:
        if known and one not in known:
            hint = did_you_mean(one, known) or f": it has {', '.join(known)}"
            raise BadQuery(f"schema= names {one!r}, which is no column of {name}{hint}")


def _parquet(cluster: Cluster, source: Source, files: Sequence[File], declared: Columns) -> Source:
    reader, kinds = with_partition_types(parquet_reader, [file.name for file in files])
    texts = [name for name, kind in kinds.items() if kind == TEXT or declared.get(name) is str]
    reader = partial(reader, text_partitions=texts, allow_missing_columns=True)

    def schema_of(content: Any, file: File) -> pa.Schema:
        content.seek(0, io.SEEK_END)  # without ranges, only a task can read it
        constants = partition_values(file.name, texts)
        return next(
            read_parquet(content, file.name, None, constants, 1, is_needed=lambda _: False)
        ).schema

    found, own = _of_each(cluster, files, schema_of), declared_schema(declared)
    if isinstance(found, Exception):
        schema = own if declared else None
        return replace(
            source, read=Read(decoding.tables, False, schema), reader=reader, schema=schema
        )
    _check_declared(source.name, declared, [*{name: 0 for one in found for name in one.names}])
    fitted = (
        pa.schema(own.field(f.name) if f.name in declared else f for f in one) for one in found
    )
    schema = unified([*fitted, own] if declared else fitted)
    stored = pa.schema(one for one in schema if one.name not in declared)
    read = Read(decoding.tables, False, schema)
    return replace(source, read=read, reader=reader, schema=schema, stored=stored, selects=True)


@dataclass(frozen=True)
class _Sample:
    file: str
    dialect: tuple[str, int]
    names: Sequence[str]
    rows: Sequence[Sequence[str]]
    doubts: Sequence[str]


def _csv(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    options: Mapping[str, Any],
) -> Source:
    firsts = [file for file in files if not origin_of(file.name)[1]]
    found = _of_each(cluster, firsts, partial(_sample, source.encoding, options, len(firsts)))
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
    texts: dict[str, list[str]] = {}
    for one in samples:
        for place, name in enumerate(one.names):
            texts.setdefault(name, []).extend(row[place] for row in one.rows)
    _check_declared(source.name, declared, list(texts))
    kinds = {n: csv_types.named(str(kind)) or arrow_type(n, kind) for n, kind in declared.items()}
    delimiter, skip = next(iter(dialects), (",", 0))
    spellings = csv_types.guessed(texts or dict.fromkeys(kinds, ()), delimiter, kinds, warn)
    has_rows = any(texts.values())
    fields = {
        csv_types.column_name(name): one.kind if has_rows or name in kinds else pa.null()
        for name, one in spellings.items()
    }
    schema, dialect = (
        unified([pa.schema(fields)] if fields else []),
        {**options, "delimiter": delimiter, "skip": skip},
    )
    read = Read(decoding.tables, False, schema, [one.name for one in spellings.values()])
    reader = partial(csv_tables, spellings=spellings, **dialect)
    return replace(source, read=read, reader=reader, schema=schema, selects=True)


def _sample(
    encoding: str | None, options: Mapping[str, Any], count: int, content: Any, file: File
) -> _Sample | None:
    """Read the header and the first rows of one of `count` files; None if it is empty."""
    name, size = origin_of(file.name)[0], max(START_BYTES_MAX, SAMPLE_BYTES // count)
    form, content = unpacked(content, name)
    data = utf8(text_of(content, name), encoding or None, stored=form.is_chunk).read(size)
    is_cut = len(data) == size
    try:
        text = (data[: max(map(data.rfind, b"\r\n")) + 1] if is_cut else data).decode()
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise BadRow(
            f"{name}, line {line}: not valid UTF-8. Pass its encoding, as in encoding='cp1252'"
        ) from None
    delimiter, skip, quoting = options.get("delimiter"), options.get("skip"), options.get("quoting")
    doubts: list[str] = []
    if is_part(name.rpartition("/")[2]):
        delimiter, skip = ",", 0
    elif delimiter is None or skip is None:
        layout = Layout(data[:START_BYTES_MAX], Dialect(delimiter, None, quoting is not False))
        delimiter = layout.delimiter if layout.delimiter in DELIMITERS else delimiter
        if skip is None and "header" not in options:
            top = Layout(data[:START_BYTES_MAX], Dialect(delimiter, 0, quoting is not False))
            layout = top if layout.notes and top.begins_widest() else layout
            skip = _title_lines(name, layout, text, doubts)
    parser = TableParser(name, lines := list(io.StringIO(text, newline="")), quoting)
    if not parser.begin(skip or 0, delimiter):
        return None
    names = list(options.get("header") or parser.columns())
    rows = list(
        islice(parser.parser(lines[parser.passed :]), max(FILE_ROWS_MIN, SAMPLE_ROWS // count))
    )
    whole = _whole(rows[:-1] if is_cut else rows, len(names))
    if not is_cut and len(rows) > 1 and _TOTAL.match(last := text.rstrip().rpartition("\n")[2]):
        doubts.append(
            f"{name}: the last row, {last!r:.60}, counts as data; filter it out if it is a total"
        )
    return _Sample(name, (parser.delimiter, skip or 0), names, list(whole), doubts)


def _title_lines(name: str, layout: Layout, text: str, doubts: list[str]) -> int:
    if not layout.has_header()[0]:
        raise BadRow(
            f"{name} seems to have no header, since its first row has numbers: pass the names of "
            f"its columns as header=[...], or skip={layout.notes} if that row is the header"
        )
    if layout.notes:
        doubts.append(
            f"{name}: the header is taken from line {layout.notes + 1}, below "
            f"{text.strip().splitlines()[0]!r:.60}; pass skip={layout.notes} to confirm that"
        )
    return layout.notes


def _whole(rows: Iterable[Sequence[str]], width: int) -> Iterator[Sequence[str]]:
    return (row for row in rows if len(row) >= width and not any(row[width:]))
