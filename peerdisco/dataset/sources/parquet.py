"""Client-side schema discovery for Parquet sources, from file footers and folder names."""

import io
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import groupby, islice
from operator import itemgetter
from typing import Any, BinaryIO, cast

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.resolve import LazyCluster, Peer
from peerdisco.client.storage.folders import TEXT, with_partition_types
from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataflow.columns.parquet import read_parquet
from peerdisco.dataflow.columns.parquet_file import in_microseconds
from peerdisco.dataflow.columns.value_ranges import empty_columns
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import (
    Columns,
    check_declared,
    declared_schema,
    lacks_columns,
)
from peerdisco.dataset.sources.doubts import Doubts, doubt_renamed_columns
from peerdisco.dataset.sources.drift import Drift, fingerprint_files
from peerdisco.dataset.sources.far_times import Nanoseconds
from peerdisco.dataset.sources.files import File, inspect_files, limit_read_ahead, warn_of_folders
from peerdisco.dataset.sources.footers import inspect_columns
from peerdisco.dataset.sources.geometry import mark_geometries, warn_of_geometries
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import lowercase_names, unify_schemas, visible_names
from peerdisco.dataset.tables.uniting import unite_files
from peerdisco.functions.readers import parquet_reader
from peerdisco.spec.writing.table_folders import partition_values
from peerdisco.spec.writing.written_output import is_part


def parquet_source(
    cluster: Cluster, source: Source, files: Sequence[File], declared: Columns
) -> Source:
    """Return the source with a Parquet reader and the combined schema of its files.

    Raises BadInput for an invalid file, and BadQuery if column types conflict.
    """
    fingerprints = fingerprint_files(files)
    source = _with_columns(cluster, source, files, declared)
    warn_of_folders(
        source.name, files, () if source.stored is None else visible_names(source.schema)
    )
    if source.stored is None:
        return source

    def find_columns(cluster: Cluster, files: Sequence[File]) -> tuple[pa.Schema | None, Doubts]:
        current = _with_columns(cluster, replace(source, stored=None), files, declared)
        return (None, {}) if current.stored is None else (current.schema, current.doubts)

    return replace(source, drift=Drift(source.schema, fingerprints, find_columns))


def _with_columns(
    cluster: Cluster, source: Source, files: Sequence[File], declared: Columns
) -> Source:
    reader, kinds = with_partition_types(parquet_reader, [file.name for file in files])
    string_partitions = [
        name for name, kind in kinds.items() if kind == TEXT or declared.get(name) is str
    ]
    reader = partial(reader, text_partitions=string_partitions, allow_missing_columns=True)

    def inspect(content: Any, file: File) -> tuple[pa.Schema, dict[str, Any]]:
        # This fails if the file is not seekable. Then only a task can read it.
        content.seek(0, io.SEEK_END)
        constants = partition_values(file.name, string_partitions)
        partitions: dict[str, Any] = {}
        footers: list[Any] = []
        read = partial(read_parquet, on_added=partitions.update, on_footer=footers.append)
        empty = next(read(content, file.name, None, constants, 1, is_needed=lambda *_: False))
        return mark_geometries(empty.schema, footers[0]), partitions

    inspected = inspect_columns(cluster, files, inspect)
    if isinstance(inspected, Exception):
        schema = declared_schema(declared) if declared else None
        read = Read(decoding.tables, False, schema, declared=tuple(declared))
        return replace(source, read=read, reader=reader, schema=schema)
    schemas, groups = _group_by_schema(files, [file_schema for file_schema, _ in inspected])
    overrides = declared_schema(declared, schemas)
    folders = {file.name: values for file, (_, values) in zip(files, inspected, strict=True)}
    known = list(dict.fromkeys(name for file_schema in schemas for name in file_schema.names))
    check_declared(source.name, declared, known)
    warn_of_geometries(source.name, (file_schema for file_schema, _ in inspected), declared)
    # Names that differ only in case are one column, named as in the first file that has it.
    canonical = {name.lower(): name for name in (*reversed(known), *declared)}

    def normalize(file_schema: pa.Schema) -> pa.Schema:
        is_unambiguous = len(lowercase_names(file_schema.names)) == len(file_schema)
        fields = (
            field.with_name(canonical[field.name.lower()]) if is_unambiguous else field
            for field in file_schema
        )
        return pa.schema(
            overrides.field(field.name) if field.name in declared else field for field in fields
        )

    find_empty_columns = partial(_find_empty_columns, cluster, groups)
    schema = unite_files(list(map(normalize, schemas)), find_empty_columns)
    schema = unify_schemas([schema, overrides]) if declared else schema
    stored = pa.schema(field for field in schema if field.name not in declared)
    read = Read(decoding.tables, False, schema, declared=tuple(declared))
    nanosecond_columns = tuple(
        field.name for field in stored if in_microseconds(field.type) != field.type
    )
    if nanosecond_columns:
        guess = Nanoseconds(schema, nanosecond_columns)
        read = replace(read, decode=guess.tables, guess=guess)
    others = [name for name in known if name not in schema.names]
    return replace(
        source,
        doubts=doubt_renamed_columns(_list_foreign_columns(schemas, groups), declared),
        read=read,
        # With declared types, errors should name the stored types, not compact ones.
        reader=reader if declared else partial(reader, compact=True),
        schema=schema,
        stored=stored,
        selects=True,
        spellings=others,
        lacks_declared=lacks_columns((file_schema.names for file_schema in schemas), declared),
        uneven_columns=_find_uneven_columns(schema, schemas).difference(*folders.values()),
        folders=folders if all(folders.values()) else {},
    )


def _list_foreign_columns(
    schemas: Sequence[pa.Schema], groups: Sequence[Sequence[File]]
) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield the columns of other programs' files. An append may omit some and add others."""
    for schema, (file, *_) in zip(schemas, groups, strict=True):
        if not is_part(file.name.rpartition("/")[2]):
            yield file.name, schema.names


def _find_uneven_columns(united: pa.Schema, schemas: Sequence[pa.Schema]) -> set[str]:
    """Return the columns that do not have the same name and type in all files."""
    layouts = [dict(zip(schema.names, schema.types, strict=True)) for schema in schemas]
    return {name for name in united.names if len({layout.get(name) for layout in layouts}) > 1}


def _group_by_schema(
    files: Sequence[File], schemas: Sequence[pa.Schema]
) -> tuple[list[pa.Schema], list[list[File]]]:
    """Return the schema and the files of each run of consecutive files with equal schemas."""
    runs = groupby(zip(schemas, files, strict=True), itemgetter(0))
    grouped = [(schema, [file for _, file in pairs]) for schema, pairs in runs]
    return [schema for schema, _ in grouped], [group for _, group in grouped]


def _find_empty_columns(cluster: Cluster, groups: Sequence[Sequence[File]]) -> list[set[str]]:
    """Return the names of the columns that contain only nulls, for each group of Parquet files."""
    files = [file for group in groups for file in group]
    empty = inspect_files(cluster, files, lambda content, _: empty_columns(metadata_of(content)))
    if isinstance(empty, Exception):
        raise empty
    remaining = iter(empty)
    return [set.intersection(*islice(remaining, len(group))) for group in groups]


def sample_bounds(peer: Peer, file: File, declared: Collection[str], name: str) -> list[Any]:
    """Return the least and the greatest value of a column in a file's first row group, if known."""
    # The job reports a damaged or missing file, and fsspec's exceptions have no common base class.
    with suppress(Exception), file.open(LazyCluster(peer)) as content:
        limit_read_ahead(content)
        group = metadata_of(cast("BinaryIO", content)).row_group(0)
        chunks = map(group.column, range(group.num_columns))
        found = next(chunk.statistics for chunk in chunks if chunk.path_in_schema == name)
        return [found.min, found.max] if name not in declared else []
    return []
