"""The source of Parquet files: the columns of all their footers and folders, on the client."""

from __future__ import annotations

import io
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.storage.folders import TEXT, with_partition_types
from peerdisco.dataflow.columns.footers import metadata_of
from peerdisco.dataflow.columns.parquet import read_parquet
from peerdisco.dataflow.columns.parquet_file import in_microseconds
from peerdisco.dataflow.columns.value_ranges import empty_columns
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.declared import Columns, check_declared, declared_schema
from peerdisco.dataset.sources.drift import Drift, stamps_of
from peerdisco.dataset.sources.far_times import Nanoseconds
from peerdisco.dataset.sources.files import File, of_each, warn_of_folders
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import lowered, names_of, unified
from peerdisco.dataset.tables.uniting import unite_files
from peerdisco.functions.readers import parquet_reader
from peerdisco.spec.table_folders import partition_values


def parquet_source(
    cluster: Cluster, source: Source, files: Sequence[File], declared: Columns
) -> Source:
    """Give a source the reader and the columns of its Parquet files. Raises BadInput, BadQuery."""
    stamps = stamps_of(files)
    source = _with_columns(cluster, source, files, declared)
    warn_of_folders(source.name, files, () if source.stored is None else names_of(source.schema))
    if source.stored is None:
        return source

    def find_columns(cluster: Cluster, files: Sequence[File]) -> pa.Schema | None:
        current = _with_columns(cluster, replace(source, stored=None), files, declared)
        return None if current.stored is None else current.schema

    return replace(source, drift=Drift(source.schema, stamps, find_columns))


def _with_columns(
    cluster: Cluster, source: Source, files: Sequence[File], declared: Columns
) -> Source:
    reader, kinds = with_partition_types(parquet_reader, [file.name for file in files])
    texts = [name for name, kind in kinds.items() if kind == TEXT or declared.get(name) is str]
    reader = partial(reader, text_partitions=texts, allow_missing_columns=True)
    folders: dict[str, dict[str, Any]] = {}

    def schema_of(content: Any, file: File) -> pa.Schema:
        content.seek(0, io.SEEK_END)  # without ranges, only a task can read it
        constants = partition_values(file.name, texts)

        def note(added: Mapping[str, Any]) -> None:
            folders[file.name] = dict(added)

        read = partial(read_parquet, is_needed=lambda _: False, on_added=note)
        return next(read(content, file.name, None, constants, 1)).schema

    found, own = of_each(cluster, files, schema_of), declared_schema(declared)
    known = [] if isinstance(found, Exception) else [*{n: 0 for one in found for n in one.names}]
    if isinstance(found, Exception):
        schema = own if declared else None
        read = Read(decoding.tables, False, schema, declared=tuple(declared))
        return replace(source, read=read, reader=reader, schema=schema)
    check_declared(source.name, declared, known)
    # Names that differ in case between files are one column, which is called as in its first.
    spelled = {name.lower(): name for name in (*reversed(known), *declared)}

    def fitted(one: pa.Schema) -> pa.Schema:
        is_clear = len(lowered(one.names)) == len(one)
        fields = (f.with_name(spelled[f.name.lower()]) if is_clear else f for f in one)
        return pa.schema(own.field(f.name) if f.name in declared else f for f in fields)

    def find_empty_columns() -> list[set[str]]:
        empty = of_each(cluster, files, lambda content, _: empty_columns(metadata_of(content)))
        if isinstance(empty, Exception):
            raise empty
        return empty

    schema = unite_files(list(map(fitted, found)), find_empty_columns)
    schema = unified([schema, own]) if declared else schema
    stored = pa.schema(one for one in schema if one.name not in declared)
    read = Read(decoding.tables, False, schema, declared=tuple(declared))
    if fine := tuple(one.name for one in stored if in_microseconds(one.type) != one.type):
        guess = Nanoseconds(schema, fine)
        read = replace(read, decode=guess.tables, guess=guess)
    others = [name for name in known if name not in schema.names]
    return replace(
        source,
        read=read,
        reader=reader if declared else partial(reader, compact=True),  # errors name stored types
        schema=schema,
        stored=stored,
        selects=True,
        spellings=others,
        folders=folders if all(folders.values()) else {},
    )
