"""Parsing and validation of the `schema=` argument."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import date, datetime
from typing import Any

import pyarrow as pa

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.tables.schemas import unify_schemas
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


def arrow_type(name: str, declared: Any) -> pa.DataType:
    """Convert a column type from `schema=` to an Arrow type, raising BadQuery if it is invalid."""
    if isinstance(declared, pa.DataType):
        return declared
    try:
        text = str(_PYTHON_TYPES.get(declared, declared))
        ((field, _),) = planning_engine().columns(f"SELECT CAST(NULL AS {text})", {})
    except (BadQuery, TypeError, ValueError):
        raise BadQuery(
            f"schema= has no type for {name!r}: use a type such as int, 'decimal(9, 2)' or "
            f"'varchar[]', or a PyArrow type; got {declared!r:.100}"
        ) from None
    return pa.duration("us") if pa.types.is_interval(field.type) else field.type


def declared_schema(columns: Columns) -> pa.Schema:
    """Convert the user's `schema=` argument to an Arrow schema."""
    return unify_schemas(
        [
            pa.schema(
                {name: arrow_type(name, declared) for name, declared in types_of(columns).items()}
            )
        ]
    )


def types_of(columns: Any) -> Columns:
    """Return the `schema=` argument as a mapping from column names to types."""
    if isinstance(columns, pa.Schema):
        return dict(zip(columns.names, columns.types, strict=True))
    if not isinstance(columns, Mapping):
        raise TypeError(
            f"schema= must map column names to types, as in {{'n': int}}; got {columns!r:.100}"
        )
    return columns


def check_declared(name: str, declared: Iterable[str], known: Sequence[str]) -> None:
    """Raise BadQuery if `schema=` names a column that the source `name` lacks."""
    for column in declared:
        if known and column not in known:
            hint = did_you_mean(column, known) or f": it has {', '.join(known)}"
            raise BadQuery(f"schema= names {column!r}, which is not a column of {name}{hint}")
