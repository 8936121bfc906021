"""The format `arrow`: Arrow's file and stream formats, and Feather."""

import io
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import replace
from importlib import import_module
from typing import Any, BinaryIO

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.dataflow.columns.frames import batches_of
from peerdisco.dataflow.columns.widths import measure_row_bytes
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import identify
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts.streams import peek
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import Columns, check_declared, declared_schema
from peerdisco.dataset.sources.doubts import Doubts, doubt_renamed_columns
from peerdisco.dataset.sources.drift import Drift, fingerprint_files
from peerdisco.dataset.sources.files import File, inspect_files, warn_of_folders
from peerdisco.dataset.sources.formats import FEATHER_1
from peerdisco.dataset.sources.geometry import mark_geoarrow, warn_of_geometries
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import conformed, lowercase_names, unify_schemas
from peerdisco.functions.readers import BATCH_ROWS, arrow_reader
from peerdisco.spec.running_task import RUNNING


def arrow_source(
    cluster: Cluster, source: Source, files: Sequence[File], declared: Columns
) -> Source:
    """Return the source with an Arrow reader and the combined schema of its files.

    Raises BadInput for an invalid file, and BadQuery if column types conflict.
    """
    fingerprints = fingerprint_files(files)
    schemas = _read_schemas(cluster, source.name, files)
    schema = _unite(source.name, declared, schemas)
    warn_of_geometries(source.name, map(mark_geoarrow, schemas), declared)
    warn_of_folders(source.name, files, schema.names)

    def find_doubts(files: Sequence[File], schemas: Sequence[pa.Schema]) -> Doubts:
        columns = ((file.name, own.names) for file, own in zip(files, schemas, strict=True))
        return doubt_renamed_columns(columns, declared)

    def find_columns(cluster: Cluster, files: Sequence[File]) -> tuple[pa.Schema, Doubts]:
        current = _read_schemas(cluster, source.name, files)
        return _unite(source.name, declared, current), find_doubts(files, current)

    return replace(
        source,
        doubts=find_doubts(files, schemas),
        read=Read(decoding.tables, False, schema, declared=tuple(declared)),
        reader=arrow_tables,
        schema=schema,
        drift=Drift(schema, fingerprints, find_columns),
    )


def _read_schemas(cluster: Cluster, name: str, files: Sequence[File]) -> list[pa.Schema]:
    schemas = inspect_files(cluster, files, _read_schema)
    if isinstance(schemas, Exception):
        raise BadInput(
            f"cannot read {name} on this machine to find its columns: {schemas}"
        ) from schemas
    return schemas


def _unite(name: str, declared: Columns, schemas: Sequence[pa.Schema]) -> pa.Schema:
    known = list(dict.fromkeys(column for schema in schemas for column in schema.names))
    check_declared(name, declared, known)
    # Names that differ only in case are one column, named as in the first file that has it.
    canonical = {column.lower(): column for column in (*reversed(known), *declared)}
    overrides = {field.name: field.type for field in declared_schema(declared, schemas)}

    def normalize(field: pa.Field) -> pa.Field:
        column = canonical[field.name.lower()]
        return pa.field(column, overrides.get(column, field.type))

    return unify_schemas(pa.schema(map(normalize, schema)) for schema in schemas)


def _read_schema(content: Any, file: File) -> pa.Schema:
    schema = next(_read_valid_batches(content, file.name)).schema
    if len(lowercase_names(schema.names)) < len(schema):
        raise BadRow(
            f"{file.name} has two columns of the same name, if letter case is ignored: rename "
            f"one of {', '.join(schema.names):.300}"
        )
    return schema


@reads(ReaderKind.STORED)
def arrow_tables(fd: BinaryIO, _size: int, url: str, _params: object) -> Iterator[pa.RecordBatch]:
    """Yield the batches of a file, and at least one. Raises BadRow for an invalid file."""
    for batch in _read_valid_batches(fd, url):
        # Many of Arrow's functions lack the encodings that Polars writes, such as string views.
        yield from batches_of(conformed(pa.table(batch), unify_schemas([batch.schema])))


def _read_valid_batches(fd: BinaryIO, url: str) -> Iterator[pa.RecordBatch]:
    try:
        for batch in _read_batches(fd, url):
            batch.validate(full=True)  # Arrow trusts the offsets in a file, and may crash on them.
            rows = RUNNING.batch_limits.fit_rows(BATCH_ROWS, measure_row_bytes(batch))
            for start in range(0, max(1, len(batch)), rows):
                yield batch.slice(start, rows)
    except (pa.ArrowInvalid, OSError) as error:
        if getattr(error, "errno", None):  # The disk or the network has failed.
            raise
        raise BadRow(f"{url} is not a whole Arrow or Feather file: {error}") from None


def _read_batches(fd: BinaryIO, url: str) -> Iterator[pa.RecordBatch]:
    form, fd = identify(fd)
    # `arrow_reader` would also accept the records of a job, and unpickle them.
    if form.has_records or form.is_compressed:
        raise BadRow(f"{url} is not an Arrow or Feather file. If it is compressed, unpack it")
    head, fd = peek(fd)
    if head.startswith(FEATHER_1):
        with warnings.catch_warnings(action="ignore"):  # Arrow has deprecated this version.
            table = import_module("pyarrow.feather").read_table(io.BytesIO(fd.read()))
        return iter(batches_of(table))
    return arrow_reader(fd)
