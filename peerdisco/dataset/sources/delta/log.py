"""Lists the files of one version of a Delta table, on the client."""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pyarrow as pa

from peerdisco.client.errors import BadInput
from peerdisco.dataset.sources.delta.reader import DataFile, pack_deletions, stored_name
from peerdisco.spec.writing.written_output import shown
from peerdisco.stores.urls import locate
from peerdisco_common.local_paths import with_slashes
from peerdisco_common.urls import FILE, file_path, has_scheme, is_foreign

LOG_FOLDER = "_delta_log"
READER_VERSION_MAX = 3
READER_FEATURES = frozenset(
    {"columnMapping", "deletionVectors", "timestampNtz", "v2Checkpoint", "vacuumProtocolCheck"}
    | {"typeWidening", "typeWidening-preview"}
    # Writers enable these even without a variant column.
    | {"variantType", "variantType-preview", "variantShredding", "variantShredding-preview"}
)

_BACKTRACE = re.compile(r"\n +0: .*", re.DOTALL)
_VARIANT = re.compile(r'"(type|elementType|keyType|valueType)":\s*"variant"')


@dataclass(frozen=True)
class Snapshot:
    """One version of a Delta table.

    Attributes:
        schema: The columns, whose metadata contains their names and IDs in the files.
        mapping: The column mapping mode, which is `none`, `name` or `id`.
        files: The data files, by path or URL.
    """

    version: int
    schema: pa.Schema
    partition_columns: tuple[str, ...]
    mapping: str
    files: Mapping[str, DataFile]


def has_log(location: str) -> bool:
    """Return True if this machine can see a Delta log in the folder at a path or URL."""
    if is_foreign(location):
        with suppress(Exception):  # Reading the location as ordinary files reports the error.
            system, path = locate(location)
            system.invalidate_cache()
            return bool(system.isdir(f"{path.rstrip('/')}/{LOG_FOLDER}"))
        return False
    return os.path.isdir(os.path.join(_local_path(location), LOG_FOLDER))


def read_snapshot(location: str, version: int | None) -> Snapshot:
    """Read a table's log up to a version, or to its end. Raises BadInput."""
    try:
        deltalake = import_module("deltalake")
    except ImportError:
        raise BadInput(
            f"{shown(location)} is a Delta table, which needs the library deltalake on this "
            "machine: pip install '.[delta]' in your clone of peerdisco"
        ) from None
    uri = location if is_foreign(location) else Path(_local_path(location)).resolve().as_uri()
    # Unlike s3fs, the library needs permission to use the endpoint that the user has configured.
    is_http = os.environ.get("AWS_ENDPOINT_URL", "").startswith("http://")
    options = {"allow_http": "true"} if is_http and uri.startswith("s3") else None
    try:
        table = deltalake.DeltaTable(uri, version=version, storage_options=options)
        if version not in (None, table.version()):
            raise ValueError(f"the table's latest version is {table.version()}")  # noqa: TRY301
        return _describe(table, location, uri)
    except Exception as error:  # The library's exceptions have no common base class.
        which = "" if version is None else f"version {version} of "
        reason = _BACKTRACE.sub("", str(error))
        raise BadInput(f"cannot read {which}the Delta table {shown(location)}: {reason}") from None


def _local_path(location: str) -> str:
    return file_path(location) if location.startswith(FILE) else location


def _check_protocol(table: Any) -> None:
    protocol = table.protocol()
    unknown = sorted(set(protocol.reader_features or ()) - READER_FEATURES)
    if protocol.min_reader_version > READER_VERSION_MAX:
        unknown.append(f"reader version {protocol.min_reader_version}")
    if _VARIANT.search(table.schema().to_json()):
        unknown.append("a variant column")
    if unknown:
        raise ValueError(
            f"the table uses {' and '.join(unknown)}, which peerdisco does not support. Export "
            "the table as Parquet"
        )


def _describe(table: Any, location: str, uri: str) -> Snapshot:
    _check_protocol(table)
    schema = pa.schema(map(_normalize, pa.schema(table.schema().to_arrow())))
    metadata = table.metadata()
    protocol = table.protocol()
    features = protocol.reader_features or ()
    mapping = "none"
    if protocol.min_reader_version == 2 or "columnMapping" in features:
        mapping = metadata.configuration.get("delta.columnMapping.mode", "none").lower()
    deletions = dict(_read_deletions(table)) if "deletionVectors" in features else {}
    # Flattening fails if only some of the files have deletion vectors.
    actions = pa.table(table.get_add_actions(flatten=False))
    fields = [schema.field(name) for name in metadata.partition_columns]
    partitions = _partition_values(actions, fields, mapping) if len(actions) else {}
    root = unquote(uri).rstrip("/")
    files = {}
    for index, encoded in enumerate(actions["path"].to_pylist() if len(actions) else ()):
        path = unquote(encoded)
        if has_scheme(path) or path.startswith(("/", "file:")):
            raise ValueError(
                f"the table refers to {shown(path)} by an absolute path, as a shallow clone does. "
                "Read the original table, or make a deep clone"
            )
        partition = {name: values[index] for name, values in partitions.items()}
        files[_locate_file(location, path)] = DataFile(
            partition, deletions.pop(f"{root}/{path}", b"")
        )
    if deletions:
        raise ValueError(f"the deletion vector of {shown(min(deletions))} matches no data file")
    columns = tuple(metadata.partition_columns)
    return Snapshot(table.version(), schema, columns, mapping, dict(sorted(files.items())))


def _normalize(field: pa.Field) -> pa.Field:
    """Sort a field's metadata at any depth, because its order affects cache keys."""
    data_type = field.type
    if pa.types.is_struct(data_type):
        data_type = pa.struct(map(_normalize, data_type))
    elif pa.types.is_map(data_type):
        data_type = pa.map_(_normalize(data_type.key_field), _normalize(data_type.item_field))
    elif pa.types.is_list(data_type):
        data_type = pa.list_(_normalize(data_type.value_field))
    return field.with_type(data_type).with_metadata(dict(sorted((field.metadata or {}).items())))


def _partition_values(actions: pa.Table, fields: list[pa.Field], mapping: str) -> dict[str, Any]:
    """Return the values of each partition column, with one value for each file."""
    if not fields:
        return {}
    column = actions["partition"].combine_chunks()
    listed = dict(zip(column.type.names, column.flatten(), strict=True))
    names = [stored_name(field, mapping) for field in fields]
    if listed.keys() != set(names):
        names = [field.name for field in fields]
    return {field.name: listed[name].to_pylist() for field, name in zip(fields, names, strict=True)}


def _read_deletions(table: Any) -> Iterator[tuple[str, bytes]]:
    for batch in pa.RecordBatchReader.from_stream(table.deletion_vectors()):
        for url, is_kept in zip(batch["filepath"], batch["selection_vector"], strict=True):
            yield unquote(url.as_py()), pack_deletions(is_kept.values)


def _locate_file(location: str, path: str) -> str:
    if location.startswith(FILE):
        return Path(file_path(location), path).as_uri()
    return (
        f"{location.rstrip('/')}/{path}"
        if has_scheme(location)
        else with_slashes(Path(location, path))
    )
