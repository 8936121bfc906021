"""Detection of geometry columns in Parquet and Arrow files, which datasets read as plain values."""

import json
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any

import pyarrow as pa

from peerdisco.client.warnings import warn

GEOPARQUET = b"geo"
"""The key under which a GeoParquet file describes its geometry columns in its footer."""
LOGICAL_TYPES = ("GEOMETRY", "GEOGRAPHY")
_MARK = b"peerdisco.geometry"


def mark_geometries(schema: pa.Schema, footer: Any) -> pa.Schema:
    """Return a file's schema with the names of its geometry columns in the metadata."""
    described: Collection[str] = ()
    with suppress(KeyError, TypeError, ValueError):  # The file is not valid GeoParquet.
        described = set(json.loads(footer.metadata[GEOPARQUET])["columns"])
    paths = [column.path for column in footer.schema if column.logical_type.type in LOGICAL_TYPES]
    names = [
        name
        for name in schema.names
        if name in described or any(f"{path}.".startswith(f"{name}.") for path in paths)
    ]
    return schema.with_metadata({_MARK: json.dumps(names)}) if names else schema


def mark_geoarrow(schema: pa.Schema) -> pa.Schema:
    """Like `mark_geometries`, for an Arrow file, in which each column names its extension type."""
    names = [
        field.name
        for field in schema
        if (field.metadata or {}).get(b"ARROW:extension:name", b"").startswith(b"geoarrow.")
    ]
    return schema.with_metadata({_MARK: json.dumps(names)})


def warn_of_geometries(
    source: str, schemas: Iterable[pa.Schema], declared: Collection[str]
) -> None:
    """Warn of the columns that `mark_geometries` has marked, unless their types are declared."""
    schemas = list(schemas)
    marks = {(schema.metadata or {}).get(_MARK, b"[]") for schema in schemas}
    names = sorted({name for mark in marks for name in json.loads(mark)} - set(declared))
    if names:
        kind = next(field.type for schema in schemas for field in schema if field.name == names[0])
        example = "bytes" if "binary" in str(kind) else "type"
        warn(
            f"reading {source} loses the geometry type of {', '.join(map(repr, names))}: the "
            "values are plain data, usually bytes in WKB format, and are written without their "
            "geometry type and coordinate system. In SQL, convert them with st_geomfromwkb. To "
            f"accept this, declare their type, as in read(..., schema={{{names[0]!r}: {example}}})"
        )
