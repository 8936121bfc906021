"""Describes a pyiceberg table or scan as a `Source`."""

from collections.abc import Mapping
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pyarrow as pa
from pyiceberg.table import BaseScan, Table

from peerdisco.client.steps.current import read_recorded
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.sources.anchor import Anchor
from peerdisco.dataset.sources.declared import Columns, check_declared, declared_schema
from peerdisco.dataset.sources.delta.reader import DataFile, decode_tables
from peerdisco.dataset.sources.iceberg import skipping
from peerdisco.dataset.sources.iceberg.reader import iceberg_file_reader, parse_schema
from peerdisco.dataset.sources.iceberg.snapshots import Snapshot, read_snapshot
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import unify_schemas
from peerdisco.spec.writing.written_output import shown
from peerdisco_common.rest.file_names import printable_name
from peerdisco_common.urls import has_scheme

_SNAPSHOT_CHOICES = ("snapshot_id", "from_snapshot_id", "from_snapshot_inclusive", "to_snapshot_id")


def iceberg_source(table: Any, declared: Columns) -> Source:
    """Return a source with the files of a table or a scan. Raises BadInput and BadQuery."""
    scan = table.scan() if isinstance(table, Table) else table
    if not isinstance(scan, BaseScan):
        raise TypeError(
            "read takes a pyiceberg table or scan, such as catalog.load_table('shop.orders'); got "
            f"a {type(table).__name__}"
        )
    name = shown(scan.table_metadata.location).rstrip("/")
    perform = partial(read_snapshot, scan, name)
    snapshot = read_recorded("plan an Iceberg scan", (name, _identify(scan)), perform)
    name += f" (snapshot {snapshot.number})" if snapshot.number else ""
    own = unify_schemas([parse_schema(snapshot.selection.schema).as_arrow()])
    check_declared(name, declared, own.names)
    overrides = declared_schema(declared, [own])
    schema = pa.schema(
        overrides.field(field.name) if field.name in declared else field for field in own
    )
    comparable = (field.name for field in skipping.list_comparable_fields(snapshot))
    files = {path: _describe_file(snapshot, path) for path in snapshot.files}
    inputs: list[Any] = [(path,) if has_scheme(path) else Path(path) for path in files]
    decode = partial(decode_tables, _digest(snapshot, files))
    return Source(
        name,
        inputs,
        Read(decode, False, schema, declared=tuple(declared)),
        _build_reader(snapshot, files),
        schema,
        stored=pa.schema(own.field(column) for column in comparable if column not in declared),
        selects=True,
        is_stored=all(map(has_scheme, files)),
        folders=dict(skipping.list_partitions(snapshot)),
        find_excluded=partial(skipping.find_excluded_files, snapshot),
        anchor=Anchor.for_inputs(inputs),
    )


def _identify(scan: Any) -> object:
    """Return the choices in a scan that a restarted program must repeat."""
    snapshots = [getattr(scan, name, None) for name in _SNAPSHOT_CHOICES]
    return type(scan).__name__, snapshots, scan.row_filter, sorted(scan.selected_fields)


def _describe_file(snapshot: Snapshot, path: str) -> DataFile:
    """Return a file's deleted rows, and the values of the partition columns that it may lack."""
    file = snapshot.files[path]
    constants = {
        str(field_id): value
        for field_id, value in snapshot.find_constants(file).items()
        if field_id not in (file.column_sizes or ())
    }
    return DataFile(constants, snapshot.deletions.get(path, b""))


def _build_reader(snapshot: Snapshot, files: Mapping[str, DataFile]) -> partial[Any]:
    # Without a list of files in the reader, an append leaves the cached tasks valid.
    needs_files = any(file.partition or file.deletions for file in files.values())
    named = {path if has_scheme(path) else printable_name(path): files[path] for path in files}
    reader = partial(
        iceberg_file_reader, selection=snapshot.selection, files=named if needs_files else None
    )
    # A sample needs the number of rows before each split, which a filter would hide.
    return reader if snapshot.selection.row_filter is None else partial(reader, split=(0, 1))


def _digest(snapshot: Snapshot, files: Mapping[str, DataFile]) -> str:
    digest = sha256(ascii(snapshot.selection).encode())
    for path, file in sorted(files.items()):
        if file.partition or file.deletions:
            digest.update(ascii((path, file)).encode())
    return digest.hexdigest()
