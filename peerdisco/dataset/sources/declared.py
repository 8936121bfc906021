"""Parsing and validation of the `schema=` argument."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import date, datetime
from typing import Any

import pyarrow as pa

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataflow.columns.casts import is_text
from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.types import result_type
from peerdisco.dataset.tables.schemas import lowercase_names, unify_schemas
from peerdisco.errors import BadQuery

Columns = Mapping[str, Any]
"""Column types by name: Arrow types, Python types or SQL type names. An Arrow schema also works."""

_PYTHON_TYPES: dict[type, str] = {
    int: "BIGINT",
    float: "DOUBLE",
    str: "VARCHAR",
    bool: "BOOLEAN",
    bytes: "BLOB",
    date: "DATE",
    datetime: "TIMESTAMP",
}


def arrow_type(name: str, declared: Any, *, is_stored_as_text: bool = False) -> pa.DataType:
    """Convert a column type from `schema=` to an Arrow type, raising BadQuery if it is invalid.

    A string that already contains JSON text stays as it is, if `is_stored_as_text` is set.
    """
    if isinstance(declared, pa.DataType):
        return declared
    try:
        text = str(_PYTHON_TYPES.get(declared, declared))
        ((field, sql_type),) = planning_engine().columns(f"SELECT CAST(NULL AS {text})", {})
    except BadQuery, TypeError, ValueError:
        raise BadQuery(
            f"schema= has no type for {name!r}: use a type such as int, 'decimal(9, 2)' or "
            f"'varchar[]', or a PyArrow type; got {declared!r:.100}"
        ) from None
    if "JSON" in str(sql_type) and not is_stored_as_text:
        return result_type(field.type, sql_type, [JSON])
    return pa.duration("us") if pa.types.is_interval(field.type) else field.type


def declared_schema(columns: Columns, stored: Iterable[pa.Schema] = ()) -> pa.Schema:
    """Convert the user's `schema=` argument to an Arrow schema, given any schemas of the files."""
    types = types_of(columns)
    fields = (field for schema in stored for field in schema) if types else ()
    strings = {field.name for field in fields if is_text(field.type)}
    converted = {
        name: arrow_type(name, declared, is_stored_as_text=name in strings)
        for name, declared in types.items()
    }
    return unify_schemas([pa.schema(converted)])


def types_of(columns: Any) -> Columns:
    """Return the `schema=` argument as a mapping from column names to types."""
    if isinstance(columns, pa.Schema):
        return dict(zip(columns.names, columns.types, strict=True))
    if not isinstance(columns, Mapping):
        raise TypeError(
            f"schema= must map column names to types, as in {{'n': int}}; got {columns!r:.100}"
        )
    return columns


def lacks_columns(files: Iterable[Iterable[str]], declared: Iterable[str]) -> bool:
    """Return True if one of the files, given by their column names, lacks a declared column."""
    names = lowercase_names(declared)
    return bool(names) and any(not names <= lowercase_names(columns) for columns in files)


def check_declared(name: str, declared: Iterable[str], known: Sequence[str]) -> None:
    """Raise BadQuery if `schema=` names a column that the source `name` lacks."""
    for column in declared:
        if known and column not in known:
            hint = did_you_mean(column, known) or f": it has {', '.join(known)}"
            raise BadQuery(f"schema= names {column!r}, which is not a column of {name}{hint}")
