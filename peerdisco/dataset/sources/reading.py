"""Conversion of the arguments of `read` to a `Source`.

Parquet and CSV schemas are combined from all files, so that every task uses the same schema.
"""

import glob
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NoFiles, Refused
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.resolve import Peer, connect
from peerdisco.dataflow.remembered import remembered_rows
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding, table_formats
from peerdisco.dataset.sources.anchor import Anchor
from peerdisco.dataset.sources.arrow import arrow_source
from peerdisco.dataset.sources.csv.source import csv_source
from peerdisco.dataset.sources.declared import Columns, declared_schema, types_of
from peerdisco.dataset.sources.deliveries import NOT_FOR_TABLES
from peerdisco.dataset.sources.delta.direct_reads import check_direct_read
from peerdisco.dataset.sources.delta.source import delta_source, is_delta_table
from peerdisco.dataset.sources.excel.source import excel_source
from peerdisco.dataset.sources.files import File, list_files, warn_of_folders
from peerdisco.dataset.sources.folders import expand_home, is_plain_folder
from peerdisco.dataset.sources.formats import (
    ARROW,
    DELTA,
    EXCEL,
    FORMATS,
    WARC,
    detect_format,
    format_from_name,
)
from peerdisco.dataset.sources.json_files import sample_rows, with_documents
from peerdisco.dataset.sources.json_lines import json_tables
from peerdisco.dataset.sources.listing import list_version
from peerdisco.dataset.sources.options import check_options_fit
from peerdisco.dataset.sources.parquet import parquet_source, sample_bounds
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.sources.warc import warc_source
from peerdisco.dataset.tables.schemas import VALUE
from peerdisco.functions.readers import file_reader, json_reader
from peerdisco.host.storage.folder_memo_store import FolderMemoStore, folder_of
from peerdisco.spec.calls.remembered import CODE
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.plural import plural
from peerdisco_common.rest.file_names import without_compression
from peerdisco_common.urls import TAG, is_foreign


def remembered_source(location: object, peer: Peer) -> Source | None:
    """Return a source for the results that `remember=` stored in a tag, or None for other inputs.

    Without a cluster, the results come from a local folder. Unpickling them can run code, so no
    other file is ever treated as memoized results, whatever its name.
    """
    if not (isinstance(location, str) and location.startswith(TAG)):
        return None
    name = location.removeprefix(TAG)
    cluster = connect(peer)
    read = Read(decoding.as_read, True)
    try:
        inputs: list[Input] = [location] if CODE in cluster.attributes(name) else []
    except Refused:  # If a token is missing, for example, the ordinary path gives a better error.
        runs = FolderMemoStore(name).listing().runs if cluster.ends_with_us else ()
        inputs = [folder_of(name) / run for run in runs]
    return Source(location, inputs, read, remembered_rows) if inputs else None


def build_source(
    cluster: Cluster,
    location: Input | Iterable[Input],
    file_format: str | None,
    columns: Columns | None,
    encoding: str | None,
    dialect: Mapping[str, Any],
    version: int | None = None,
    *,
    peer: Peer = None,
) -> Source:
    """Inspect the files passed to `read`, and return a source with their reader and schema.

    For later reads, the source keeps `peer`, since a cluster cannot be pickled.

    Raises BadInput, BadQuery or NotFound, as described in `read`.
    """
    if _is_from_pyiceberg(location):
        return _open_iceberg(
            location, columns, any((file_format, encoding, dialect, version is not None))
        )
    inputs: list[Input] = [location] if isinstance(location, str | Path) else list(location)
    if any(map(_is_from_pyiceberg, inputs)):
        raise BadInput("read takes one Iceberg table, not a list: read each table, and call union")
    inputs = list(map(expand_home, inputs))
    url = next((text for text in map(str, inputs) if text.startswith("ddfs://")), None)
    if url:
        tag = url.removeprefix("ddfs://").strip("/").replace("/", ":")
        raise BadInput(
            f"the URL {url} is for other libraries that use fsspec: read the tag directly, as in "
            f"'tag://{tag}'"
        )
    is_single = len(inputs) == 1 and isinstance(inputs[0], str | Path)
    name = plural(len(inputs), "input")
    if is_single:
        name = shown(with_slashes(str(inputs[0]))).removeprefix("//?/").partition("?")[0]
    if file_format == DELTA or (is_single and not file_format and _is_delta(str(inputs[0]))):
        if dialect or encoding or not is_single:
            raise BadInput(
                "a Delta table must be read from one folder, without an encoding or CSV options"
            )
        return delta_source(str(inputs[0]), version, types_of(columns or {}))
    listings = []
    if version is not None:
        entries, listing = list_version(cluster, inputs[0] if is_single else inputs, version)
        inputs = list(entries)
        listings.append(listing)
        name = f"{name} (version {version})"
        if not entries:  # A table's first version is empty, so no file tells the format.
            file_format = file_format or "parquet"
    folders = [with_slashes(str(entry)) for entry in inputs if is_plain_folder(entry)]
    with table_formats.explain_refusal(inputs):
        for folder in folders if file_format != "files" else ():
            _check_folder(folder, list_files(cluster, [folder]))
        count = 1 if file_format in ("text", "jsonl", "files") else None
        files = list_files(cluster, inputs, count)
        file_format = file_format or detect_format(cluster, name, files)
    if file_format not in FORMATS:
        meant = format_from_name(f"a.{file_format}")
        raise BadInput(
            f"unknown format {file_format!r}: use "
            + (repr(meant) if meant else f"one of {', '.join(FORMATS)}")
        )
    check_options_fit(name, file_format, dialect)
    source = Source(
        name,
        inputs,
        Read(decoding.as_read, True),
        encoding=encoding or "",
        is_stored=not any(isinstance(file.place, Path) for file in files),
        options=repr(sorted(dialect.items())) if dialect else "",
        is_folder=bool(folders),
        listings=listings,
        anchor=Anchor.for_inputs(inputs),
    )
    return _with_reader(cluster, source, files, file_format, columns, dialect, peer)


def list_plain_inputs(
    cluster: Cluster,
    location: Input | Iterable[Input],
    file_format: str | None,
    version: int | None,
) -> list[Input]:
    """Return the inputs of a `read` with `not_in`. Raises BadInput unless they are plain files."""
    is_single = isinstance(location, str | Path) or _is_from_pyiceberg(location)
    entries: Any = [location] if is_single else location
    inputs = list(map(expand_home, entries))
    is_table = any(_is_from_pyiceberg(entry) or _is_delta(str(entry)) for entry in inputs)
    if is_table or file_format == DELTA or version is not None:
        raise BadInput(NOT_FOR_TABLES)
    for folder in filter(is_plain_folder, inputs) if file_format != "files" else ():
        with suppress(NoFiles):
            _check_folder(with_slashes(str(folder)), list_files(cluster, [folder]))
    return inputs


def _is_from_pyiceberg(location: object) -> bool:
    return any(base.__module__.startswith("pyiceberg.") for base in type(location).__mro__)


def _open_iceberg(table: object, columns: Columns | None, has_options: bool) -> Source:
    if has_options:
        raise BadInput(
            "an Iceberg table takes no format, encoding, version or CSV options. For an earlier "
            "snapshot, use read(table.scan(snapshot_id=...))"
        )
    try:
        from peerdisco.dataset.sources.iceberg.source import iceberg_source
    except ImportError as error:
        raise BadInput(
            f"this version of pyiceberg is not supported ({error}): pip install '.[iceberg]' in "
            "your clone of peerdisco"
        ) from None
    return iceberg_source(table, types_of(columns or {}))


def _with_reader(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    file_format: str,
    columns: Columns | None,
    dialect: Mapping[str, Any],
    peer: Peer,
) -> Source:
    """Return the source with the reader and the schema for its format."""
    if dialect.get("header") is True:
        dialect = {"skip": 0} | {key: value for key, value in dialect.items() if key != "header"}
    declared = types_of({} if columns is None else columns)
    if file_format == "csv":
        return csv_source(cluster, source, files, declared, dialect)
    if file_format == EXCEL:
        return excel_source(cluster, replace(source, encoding=None), files, declared, dialect)
    if file_format == ARROW:
        return arrow_source(cluster, replace(source, encoding=None), files, declared)
    if file_format == "parquet":
        table_formats.check_named_files(source.inputs, files)
        source = check_direct_read(source, files)
        if files:
            sample = partial(sample_bounds, peer, _with_absolute_path(files[0]), tuple(declared))
            source = replace(source, sample_column=sample)
        return parquet_source(cluster, replace(source, encoding=None), files, declared)
    if file_format in ("json", "jsonl"):
        warn_of_folders(source.name, files, declared)
        source = _json_lines_source(source, columns)
        if files and columns is None:
            encoding = source.encoding or None
            first = _with_absolute_path(files[0])
            source = replace(source, sample_rows=partial(sample_rows, peer, first, encoding))
        return with_documents(cluster, source, files) if file_format == "json" else source
    if declared:
        raise BadInput(f"the format {file_format} has fixed columns, so it takes no schema=")
    if file_format == WARC:
        return warc_source(source)
    if file_format == "text":
        return replace(source, read=Read(decoding.lines, True), schema=pa.schema({VALUE: "string"}))
    schema = pa.schema({"name": "string", "content": "binary"})
    is_exact = dialect.get("decompress") is False
    if is_exact and source.encoding:
        raise BadInput("decompress=False reads the exact bytes of files, so it takes no encoding=")
    reader = decoding.exact_file_reader if is_exact else file_reader
    return replace(source, read=Read(decoding.files, True), reader=reader, schema=schema)


def _with_absolute_path(file: File) -> File:
    return replace(file, place=file.place.absolute()) if isinstance(file.place, Path) else file


def _is_delta(location: str) -> bool:
    """Return True if a location is a Delta table.

    A remote location with a known file extension is assumed not to be one, which saves a request.
    """
    extension = location.rpartition(".")[2].lower()
    is_file = is_foreign(location) and any(extension in known for known in FORMATS.values())
    return not is_file and is_delta_table(location)


def _json_lines_source(source: Source, columns: Columns | None) -> Source:
    if columns is None:
        return replace(source, reader=json_reader)
    schema = declared_schema(columns)
    read = Read(decoding.tables, False, schema)
    reader = partial(json_tables, schema=schema)
    return replace(source, read=read, reader=reader, schema=schema, selects=True)


def _check_folder(folder: str, files: Sequence[File]) -> None:
    """Raise BadInput if the files of a plain folder have several formats."""
    # Only the last extension counts, so that a copy such as `a.csv.bak` is not taken for data.
    formats = {_outer_format(file.name): file.name for file in reversed(files)}
    if len(formats) > 1:
        table_formats.refuse_if_in_table(files)
        [(extension, _)] = Counter(Path(file.name).suffix for file in files).most_common(1)
        examples = " and ".join([*formats.values()][:2])
        pattern = f"{glob.escape(folder.rstrip('/'))}/**/*{extension}"
        raise BadInput(
            f"{folder} has files of several formats, such as {examples}: choose the files with a "
            f"pattern, as in read({pattern!r})"
        )


def _outer_format(name: str) -> str:
    """Return the format that a file's last extension stands for, ignoring any compression."""
    file_format = format_from_name(f"file{Path(without_compression(name)).suffix.lower()}")
    # A folder of web archives and their .cdx indexes can still be read as text.
    return "" if file_format == WARC else file_format
