"""Direct scans of all files of a source, for a query that runs as one statement.

The rules are those of `direct_scans.py`. In addition, the files may differ in the columns that the
query does not use, and may have partition columns. DuckDB receives each partition value as a folder
of the link to the file, so that its joins and filters can skip whole files.
"""

import os
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from decimal import Decimal
from functools import lru_cache
from itertools import islice
from pathlib import Path
from shutil import rmtree
from typing import Any, BinaryIO, NamedTuple
from urllib.parse import quote

import pyarrow as pa

from peerdisco.dataflow.columns.folders import written_columns
from peerdisco.dataflow.columns.footers import footer_of, parse_footer
from peerdisco.dataflow.columns.value_ranges import has_trusted_bounds
from peerdisco.dataset.execution import direct_scans
from peerdisco.dataset.execution.source_files import SourceFiles
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.files import File
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sql.engine import Engine, literal, quoted
from peerdisco.dataset.tables.schemas import FILLER, conformed, lowercase_names
from peerdisco.errors import BadQuery, PeerdiscoError
from peerdisco.functions.readers import parquet_reader
from peerdisco.spec.batch_limits import BATCH_BYTES_MAX
from peerdisco.spec.running_task import RUNNING
from peerdisco.spec.writing.table_folders import NULL, partition_values
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.urls import BLOB, FILE

FOLDER = "peerdisco_folder_"
"""The prefix of the names under which DuckDB knows the partition columns."""
CHECKED_FILES_MAX = 4096
SPELLINGS_MAX = 4096


class WholeScan(NamedTuple):
    """The SQL that reads a source's files, the names of their links, and their rows and bytes."""

    text: str
    links: list[str]
    rows: int
    size: int


class _Checked(NamedTuple):
    """A file that DuckDB can scan: its Arrow schema, its rows, and their largest decoded width."""

    stored: pa.Schema
    rows: int
    widest_row: float


_checked: BoundedDict[tuple[str, bytes, int], _Checked] = BoundedDict(CHECKED_FILES_MAX)
"""The files that have passed the checks, by their footer, the columns and the limit on a batch."""


def find_scan_obstacle(source: Source, files: Sequence[File], schema: pa.Schema) -> str:
    """Return why DuckDB will not be able to scan some columns of a source, or "".

    This runs on the client, and only saves a useless job. The task checks every file.
    """
    is_parquet = getattr(source.reader, "func", None) is parquet_reader
    if not is_parquet or source.read.decode is not decoding.tables or source.stored is None:
        return "it is not plain Parquet"
    if source.read.declared:
        return "schema= converts its columns"
    if not all(file.is_path_or_at(FILE, BLOB) for file in files):
        return "its files are not on the nodes"
    for field in (field for field in schema if field.name != FILLER):
        if not direct_scans.is_plain(field):
            return f"the column {field.name} has the type {field.type}"
        if field.name in source.uneven_columns:
            return f"its files differ in the column {field.name}"
    assert source.statistics is not None
    size = source.statistics.size(lowercase_names(schema.names))
    row_bytes = size / max(1, source.statistics.rows)
    if direct_scans.VECTOR_ROWS * row_bytes > BATCH_BYTES_MAX:
        return "its rows are too wide"
    for footer in islice((each for each in source.statistics.footers if each.num_rows), 1):
        groups = _list_groups_with_rows(footer)[:1]
        columns = direct_scans.find_columns(footer.schema, schema)
        if not _has_trusted_bounds(footer, groups, columns):
            return "its files lack reliable statistics"
        if not direct_scans.can_decode(footer, groups, columns):
            return "its decimals have the encoding BYTE_STREAM_SPLIT"
    return ""


class WholeScans:
    """Opens the sources of one statement. The files stay open until `ending` is closed."""

    def __init__(self, engine: Engine, ending: ExitStack) -> None:
        self._engine = engine
        self._ending = ending
        self._uses = Counter[str]()
        """How many links exist for each footer, since different files can have equal footers."""
        self._root = Path(RUNNING.temporary_folder, "scans")
        self._root.mkdir()
        ending.callback(rmtree, self._root)

    def open(self, schema: pa.Schema, files: SourceFiles) -> WholeScan | None:
        """Prepare a source's files for DuckDB. Returns None if Arrow must read them instead."""
        # DuckDB would take a folder with an equals sign for a partition.
        if not direct_scans.DESCRIPTORS.is_dir() or "=" in str(self._root):
            return None
        opened = files.entries.open_local(files.name, self._ending)
        if not opened:  # If filters have excluded all files, there is no reader either.
            return None
        reader: Any = files.entries.reader_of(files.name)
        try:
            named = [
                (local.origin or local.url, direct_scans.as_file(local, file, self._ending))
                for local, file in opened
            ]
            return self._scan(schema, named, reader.keywords.get("text_partitions", ()))
        except OSError, pa.ArrowException, PeerdiscoError:  # Arrow will describe the problem.
            return None

    def _scan(
        self, schema: pa.Schema, files: Sequence[tuple[str, BinaryIO]], texts: Sequence[str]
    ) -> WholeScan | None:
        fields = [field for field in schema if field.name != FILLER]
        columns = schema.serialize().to_pybytes()
        partitions: list[pa.Field] | None = None
        paths = []
        rows = size = 0
        for name, file in files:
            footer = footer_of(file)
            digest = direct_scans.hash_footer(footer)
            key = digest, columns, RUNNING.batch_limits.bytes_max
            checked = _check_once(key, file, footer, schema)
            if checked is None:
                return None
            absent = [field for field in fields if field.name not in checked.stored.names]
            partitions = absent if partitions is None else partitions
            values = partition_values(name, texts)
            if absent != partitions or any(field.name not in values for field in absent):
                return None
            if absent:
                values |= written_columns(checked.stored, name)[0]
            paths.append(self._link(file, digest, _list_folders(absent, values)))
            rows += checked.rows
            size += os.fstat(file.fileno()).st_size
        if partitions is None:
            return None
        text = self._build_query(schema, paths, partitions)
        return WholeScan(text, [path.name for path in paths], rows, size)

    def _link(self, file: BinaryIO, digest: str, folders: Sequence[str]) -> Path:
        """Return a path to an open file. DuckDB caches footers by path, so it has their hash."""
        folder = self._root.joinpath(*folders)
        if folders:
            folder.mkdir(parents=True, exist_ok=True)
        link = folder / f"scan-{self._uses[digest]}-{digest}"
        self._uses[digest] += 1
        link.symlink_to(f"{direct_scans.DESCRIPTORS}/{file.fileno()}")
        return link

    def _build_query(
        self, schema: pa.Schema, paths: Sequence[Path], partitions: Sequence[pa.Field]
    ) -> str:
        terms = {name: "NULL" if name == FILLER else quoted(name) for name in schema.names}
        options = "hive_partitioning = false"
        if partitions:
            described = self._engine.columns("FROM t", {"t": pa.schema(partitions)})
            kinds = (f"{FOLDER}{number}: '{kind}'" for number, (_, kind) in enumerate(described))
            options = f"hive_partitioning = true, hive_types = {{{', '.join(kinds)}}}"
            terms |= {field.name: f"{FOLDER}{number}" for number, field in enumerate(partitions)}
        listed = ", ".join(literal(str(path)) for path in paths)
        selected = ", ".join(f"{term} AS {quoted(name)}" for name, term in terms.items())
        return f"SELECT {selected} FROM read_parquet([{listed}], {options}, can_have_nan = true)"  # noqa: S608


def _check_once(
    key: tuple[str, bytes, int], file: BinaryIO, footer: bytes, schema: pa.Schema
) -> _Checked | None:
    checked = _checked.get(key) or _check(file, footer, schema)
    if checked is not None:
        _checked.put(key, checked)
        limits = RUNNING.batch_limits
        limits.widest_row = max(limits.widest_row, checked.widest_row)
    return checked


def _check(file: BinaryIO, footer: bytes, schema: pa.Schema) -> _Checked | None:
    """Return the facts about a file, or None if DuckDB could read other values than Arrow."""
    if not footer:
        return None
    metadata = parse_footer(footer)
    stored = metadata.schema.to_arrow_schema()
    if any(name.lower().startswith(FOLDER) for name in stored.names):
        return None
    present = pa.schema(field for field in schema if field.name in stored.names)
    if not direct_scans.has_exact_columns(metadata.schema, present):
        return None
    columns = direct_scans.find_columns(metadata.schema, present)
    groups = _list_groups_with_rows(metadata)
    if not _has_trusted_bounds(metadata, groups, columns):
        return None
    if not direct_scans.can_decode(metadata, groups, columns):
        return None
    if not direct_scans.fits_memory(file, metadata, groups, columns):
        return None
    return _Checked(stored, metadata.num_rows, RUNNING.batch_limits.widest_row)


def _list_groups_with_rows(metadata: Any) -> list[int]:
    """Return the row groups that have rows. An empty row group has no statistics to check."""
    return [n for n in range(metadata.num_row_groups) if metadata.row_group(n).num_rows]


def _has_trusted_bounds(metadata: Any, groups: Sequence[int], columns: Sequence[int]) -> bool:
    """Return False if DuckDB could skip rows because of bounds that may be wrong."""
    chunks = (group.column(index) for group in map(metadata.row_group, groups) for index in columns)
    return all(has_trusted_bounds(metadata, chunk) for chunk in chunks)


def _list_folders(partitions: Sequence[pa.Field], values: Mapping[str, Any]) -> list[str]:
    return [
        f"{FOLDER}{number}={_spell(field, values[field.name])}"
        for number, field in enumerate(partitions)
    ]


@lru_cache(SPELLINGS_MAX)
def _spell(field: pa.Field, value: Any) -> str:
    """Return the folder name from which DuckDB reads the value that Arrow's reader would add."""
    if pa.types.is_floating(field.type):
        raise BadQuery("the text of a float may lose digits")
    (typed,) = conformed(pa.table({field.name: pa.repeat(value, 1)}), pa.schema([field])).columns
    if getattr(field.type, "tz", None):
        typed = typed.cast(pa.timestamp(field.type.unit, "UTC"))
    text = typed.cast(pa.string())[0].as_py()
    if text is None:
        return NULL
    if pa.types.is_decimal(field.type):  # DuckDB refuses some exponents, such as that of 1E-10.
        text = format(Decimal(text), "f")
    # Escaping the first character keeps DuckDB from reading a string such as "null" as a null.
    return "".join(f"%{byte:02X}" for byte in text[:1].encode()) + quote(text[1:], safe="")
