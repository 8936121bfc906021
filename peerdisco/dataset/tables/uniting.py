"""Merging of the schemas of several Parquet files, for reading a table or appending to it."""

from collections.abc import Callable, Collection, Sequence

import pyarrow as pa

from peerdisco.dataset.tables.schemas import common_column_type, unify_schemas
from peerdisco.errors import BadQuery
from peerdisco_common.grouping import group_pairs


def unite_files(
    schemas: Sequence[pa.Schema], find_empty_columns: Callable[[], Sequence[Collection[str]]]
) -> pa.Schema:
    """Merge the schemas of several Parquet files, raising BadQuery if they are incompatible.

    If the types of a column contradict each other, files that contain only nulls in that column
    do not count: an empty CSV column is stored as strings, whatever it was meant to hold. Only
    then is `find_empty_columns` called. It returns the lower-case names for each file.
    """
    try:
        return unify_schemas(schemas)
    except BadQuery:
        disputed = _disputed_columns(schemas)
        if not disputed:
            raise
    files = zip(schemas, find_empty_columns(), strict=True)
    return unify_schemas(
        _without_types(schema, disputed.intersection(empty)) for schema, empty in files
    )


def _disputed_columns(schemas: Sequence[pa.Schema]) -> set[str]:
    types_by_column = group_pairs(
        (field.name.lower(), field.type) for schema in schemas for field in schema
    )
    disputed = set()
    for name, types in types_by_column.items():
        try:
            common_column_type(name, types)
        except BadQuery:
            disputed.add(name)
    return disputed


def _without_types(schema: pa.Schema, names: Collection[str]) -> pa.Schema:
    return pa.schema(
        field.with_type(pa.null()) if field.name.lower() in names else field for field in schema
    )
