"""What `read` makes of its arguments: the format of some files, and their `Source`.

The columns of Parquet and CSV are found from all files, so that every task has the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, NotFound, Refused
from peerdisco.client.jobs.inputs import Input
from peerdisco.client.resolve import Peer, connect
from peerdisco.dataflow.remembered import remembered_rows
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.sources.csv.source import csv_source
from peerdisco.dataset.sources.declared import Columns, declared_schema, types_of
from peerdisco.dataset.sources.files import File, files_of, warn_of_folders
from peerdisco.dataset.sources.json_files import with_documents
from peerdisco.dataset.sources.json_lines import json_tables
from peerdisco.dataset.sources.listing import list_version
from peerdisco.dataset.sources.parquet import parquet_source
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import VALUE
from peerdisco.functions.readers import file_reader, json_reader
from peerdisco.host.storage.folder_shelf import FolderShelf, folder_of
from peerdisco.spec.remembered import CODE
from peerdisco.spec.written_output import shown
from peerdisco_common.plural import plural
from peerdisco_common.urls import TAG, WEB

FORMATS = {
    "text": ("txt", "text", "log", "md"),
    "csv": ("csv", "tsv"),
    "json": ("json",),
    "jsonl": ("jsonl", "ndjson"),
    "parquet": ("parquet", "parq", "pq"),
    "files": (),
}
"""The extensions of each format."""


def remembered_source(given: object, peer: Peer) -> Source | None:
    """The results of `remember=`, if that is what a tag has; without a cluster, its folder.

    Reading them runs code, so no other file is taken for such results, whatever its name.
    """
    if not (isinstance(given, str) and given.startswith(TAG)):
        return None
    name, cluster, read = given.removeprefix(TAG), connect(peer), Read(decoding.as_read, True)
    try:
        inputs: list[Input] = [given] if CODE in cluster.attributes(name) else []
    except NotFound:
        runs = FolderShelf(name).listing().runs if cluster.ends_with_us else ()
        inputs = [folder_of(name) / run for run in runs]
    except Refused:  # such as a tag with a token; reading it as files says more
        return None
    return Source(given, inputs, read, remembered_rows) if inputs else None


def source_of(
    cluster: Cluster,
    given: Input | Iterable[Input],
    form: str | None,
    columns: Columns | None,
    encoding: str | None,
    dialect: Mapping[str, Any],
    version: int | None = None,
) -> Source:
    """Look at what `read` was given. Raises BadInput, BadQuery and NotFound."""
    inputs: list[Input] = [given] if isinstance(given, str | Path) else list(given)
    if url := next((one for one in map(str, inputs) if one.startswith("ddfs://")), None):
        tag = url.removeprefix("ddfs://").strip("/").replace("/", ":")
        raise BadInput(f"{url} is for other libraries: read the tag, as in 'tag://{tag}'")
    is_one = len(inputs) == 1 and isinstance(inputs[0], str | Path)
    name = shown(str(inputs[0])).partition("?")[0] if is_one else plural(len(inputs), "input")
    listings = []
    if version is not None:
        entries, listing = list_version(cluster, inputs[0] if is_one else inputs, version)
        inputs = list(entries)
        listings.append(listing)
        name = f"{name} (version {version})"
    files = files_of(cluster, inputs, 1 if form in ("text", "jsonl", "files") else None)
    form = form or _format(name, files)
    if form not in FORMATS:
        raise BadInput(f"unknown format {form!r}: use one of {', '.join(FORMATS)}")
    if dialect and form != "csv":
        raise BadInput(f"{' and '.join(dialect)} is for the format csv, and {name} is {form}")
    if dialect.get("header") is True:
        dialect = {"skip": 0} | {key: one for key, one in dialect.items() if key != "header"}
    source = Source(
        name, inputs, Read(decoding.as_read, True), encoding=encoding or "", listings=listings
    )
    source = replace(source, is_stored=not any(isinstance(file.place, Path) for file in files))
    declared = types_of({} if columns is None else columns)
    if form == "csv":
        return csv_source(cluster, source, files, declared, dialect)
    if form == "parquet":
        return parquet_source(cluster, replace(source, encoding=None), files, declared)
    if form in ("json", "jsonl"):
        warn_of_folders(source.name, files, declared)
        source = _json_lines_source(source, columns)
        return with_documents(cluster, source, files) if form == "json" else source
    if declared:
        raise BadInput(f"the format {form} has fixed columns, so it takes no schema=")
    if form == "text":
        return replace(source, read=Read(decoding.lines, True), schema=pa.schema({VALUE: "string"}))
    schema = pa.schema({"name": "string", "content": "binary"})
    return replace(source, read=Read(decoding.files, True), reader=file_reader, schema=schema)


def _json_lines_source(source: Source, columns: Columns | None) -> Source:
    if columns is None:
        return replace(source, reader=json_reader)
    schema = declared_schema(columns)
    read, reader = Read(decoding.tables, False, schema), partial(json_tables, schema=schema)
    return replace(source, read=read, reader=reader, schema=schema, selects=True)


def _format(name: str, files: Sequence[File]) -> str:
    found = set()
    for file in files:
        path = urlsplit(file.name).path if file.name.startswith(WEB) else file.name
        ends = reversed(path.rpartition("/")[2].lower().split(".")[1:])
        forms = [form for end in ends for form in FORMATS if end in FORMATS[form]]
        forms.sort(key=lambda form: form == "json")  # earlier releases read app.log.json as text
        found.add(forms[0] if forms else "")
    if found == {"json", "jsonl"}:
        return "json"
    if len(found) != 1 or "" in found:
        raise BadInput(
            f"the names of the files in {name} do not tell one format: pass it, as in "
            f"read(..., 'csv'). There are {', '.join(FORMATS)}; jsonl has one row in each line"
        )
    return found.pop()
