"""Recognizes a Delta table among the arguments of `read`, and describes it as a `Source`."""

from collections.abc import Callable, Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pyarrow as pa

from peerdisco.client.errors import BadInput
from peerdisco.client.jobs.output import is_external
from peerdisco.client.steps.current import read_recorded
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources.anchor import Anchor
from peerdisco.dataset.sources.declared import Columns, check_declared, declared_schema
from peerdisco.dataset.sources.delta.log import Snapshot, has_log, read_snapshot
from peerdisco.dataset.sources.delta.reader import decode_tables, delta_file_reader
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import unify_schemas
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.rest.file_names import printable_name
from peerdisco_common.urls import has_scheme


def is_delta_table(location: str) -> bool:
    """Return True if a path or URL is the folder of a Delta table."""
    if "*" in location:
        return False
    return _recorded("look for a Delta log", location, None, partial(has_log, location))


def delta_source(location: str, version: int | None, declared: Columns) -> Source:
    """Return a source with the files of one version of a table. Raises BadInput and BadQuery."""
    if version is not None and (type(version) is not int or version < 0):
        raise TypeError(
            f"the version of a Delta table must be an integer of 0 or more; got {version!r:.100}"
        )
    perform = partial(read_snapshot, location, version)
    snapshot = _recorded("read a Delta log", location, version, perform)
    name = f"{shown(location).rstrip('/')} (version {snapshot.version})"
    own = unify_schemas([snapshot.schema])
    check_declared(name, declared, own.names)
    _check_time_zones(name, snapshot, declared)
    overrides = declared_schema(declared, [own])
    schema = pa.schema(
        overrides.field(field.name) if field.name in declared else field for field in own
    )
    files = {
        path if has_scheme(path) else printable_name(path): file
        for path, file in snapshot.files.items()
    }
    # Without a list of files in the reader, an append leaves the cached tasks valid.
    needs_files = any(file.partition or file.deletions for file in files.values())
    return Source(
        name,
        [(path,) if has_scheme(path) else Path(path) for path in snapshot.files],
        Read(partial(decode_tables, _digest(snapshot)), False, schema, declared=tuple(declared)),
        partial(
            delta_file_reader,
            schema=snapshot.schema,
            mapping=snapshot.mapping,
            files=files if needs_files else None,
        ),
        schema,
        stored=pa.schema(field for field in schema if field.name not in declared),
        selects=True,
        is_stored=has_scheme(location),
        folders=_typed_partitions(snapshot, own),
        anchor=Anchor.for_inputs([location]),
    )


def _recorded[T](action: str, location: str, version: int | None, perform: Callable[[], T]) -> T:
    if is_external(location):
        return read_recorded(action, (location, version), perform)
    return perform()


def _check_time_zones(name: str, snapshot: Snapshot, declared: Columns) -> None:
    for column in snapshot.partition_columns:
        if getattr(snapshot.schema.field(column).type, "tz", None) and column not in declared:
            raise BadInput(
                f"the Delta table {name} is partitioned by the timestamp {column!r}, which its "
                "writer may have logged in local time without a zone. If the writer used UTC, pass "
                f"schema={{{column!r}: 'timestamptz'}}. For the times as they were logged, pass "
                f"schema={{{column!r}: 'timestamp'}}"
            )


def _typed_partitions(snapshot: Snapshot, schema: pa.Schema) -> Mapping[str, Mapping[str, Any]]:
    return {
        path: {
            name: pa.scalar(value, schema.field(name).type)
            for name, value in file.partition.items()
        }
        for path, file in snapshot.files.items()
        if file.partition
    }


def _digest(snapshot: Snapshot) -> str:
    digest = sha256(snapshot.schema.serialize())
    for path, file in snapshot.files.items():
        if file.deletions:
            digest.update(repr((path.rpartition("/")[2], file.partition, file.deletions)).encode())
    return digest.hexdigest()
