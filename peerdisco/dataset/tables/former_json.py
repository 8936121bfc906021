"""Chooses a common type for a JSON column whose values a batch function has changed.

If the documents of one batch are all alike, they become structs. If those of another batch differ,
a common struct would add null keys to both. The column then stays JSON, as it would in one batch.
"""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress

import pyarrow as pa
from pyarrow import types

from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import is_list
from peerdisco.dataset.tables.schemas import common_column_type, unify_schemas
from peerdisco.errors import BadQuery

WAS_JSON = b"peerdisco.was_json"
"""A metadata key that marks a column which a batch function has received as JSON."""


def mark_former_json(table: pa.Table, names: Collection[str]) -> pa.Table:
    """Mark the columns that were JSON before a function turned them into structs or lists.

    Only the columns in `names` are considered. A column without values is marked too.
    """
    if not names:
        return table
    for index, name in enumerate(table.column_names):
        if name in names and table[index].null_count == len(table):
            # The other batches decide whether the function has changed the column's type.
            table = table.set_column(index, name, pa.nulls(len(table)))
    return pa.Table.from_arrays(table.columns, schema=_mark(table.schema, names))


def settle_results(schemas: Sequence[pa.Schema]) -> pa.Schema:
    """Merge the schemas of all tasks into the final schema.

    The marks from `mark_former_json` are removed. A marked column without values stays JSON.
    """
    fields = [
        field.with_type(JSON) if _is_marked(field) and types.is_null(field.type) else field
        for field in unify_results(schemas)
    ]
    return unify_schemas([pa.schema(fields)])


def unify_results(schemas: Sequence[pa.Schema]) -> pa.Schema:
    """Merge schemas like `unify_schemas`, with a fallback for columns that used to be JSON.

    Such a column becomes JSON again if its types differ.
    """
    fields = [field for schema in schemas for field in schema]
    marked = {field.name for field in fields if _is_marked(field)}
    if not marked:
        return unify_schemas(schemas)
    uneven = {
        name for name in marked if _need_json(name, [f.type for f in fields if f.name == name])
    }
    unified = unify_schemas(
        pa.schema(field.with_type(JSON) if field.name in uneven else field for field in schema)
        for schema in schemas
    )
    return _mark(unified, marked)


def _is_marked(field: pa.Field) -> bool:
    return WAS_JSON in (field.metadata or {})


def _mark(schema: pa.Schema, names: Collection[str]) -> pa.Schema:
    return pa.schema(
        field.with_metadata({WAS_JSON: b""})
        if field.name in names and (types.is_nested(field.type) or types.is_null(field.type))
        else field
        for field in schema
    )


def _need_json(name: str, data_types: Sequence[pa.DataType]) -> bool:
    with suppress(BadQuery):  # JSON cannot hold all types.
        return _differ(data_types) and common_column_type(name, [JSON, *data_types]) == JSON
    return False


def _differ(data_types: Iterable[pa.DataType]) -> bool:
    """Return True if the types differ in more than their nulls and the order of their fields."""
    known = [data_type for data_type in data_types if not types.is_null(data_type)]
    if known and all(map(is_list, known)):
        return _differ(data_type.value_type for data_type in known)
    if known and all(map(types.is_struct, known)):
        names = [sorted(field.name for field in struct) for struct in known]
        return any(other != names[0] for other in names) or any(
            _differ(struct.field(name).type for struct in known) for name in names[0]
        )
    return any(data_type != known[0] for data_type in known)
