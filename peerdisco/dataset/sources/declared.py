"""What `schema=` says: the types that it names for columns."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import date, datetime
from typing import Any

import pyarrow as pa

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.tables.schemas import unified
from peerdisco.errors import BadQuery

Columns = Mapping[str, Any]
"""The type of each column: of Arrow, of Python, or its name in SQL. An Arrow schema does, too."""

_PYTHON_TYPES: dict[type, str] = {
    int: "BIGINT",
    float: "DOUBLE",
    str: "VARCHAR",
    bool: "BOOLEAN",
    bytes: "BLOB",
    date: "DATE",
    datetime: "TIMESTAMP",
}


def arrow_type(name: str, kind: Any) -> pa.DataType:
    """The type that `schema=` names for a column. Raises BadQuery."""
    if isinstance(kind, pa.DataType):
        return kind
    try:
        text = str(_PYTHON_TYPES.get(kind, kind))
        ((made, _),) = planning_engine().columns(f"SELECT CAST(NULL AS {text})", {})
    except (BadQuery, TypeError, ValueError):
        raise BadQuery(
            f"schema= has no type for {name!r}: use one like int, 'decimal(9, 2)' or 'varchar[]', "
            f"or one of pyarrow; got {kind!r:.100}"
        ) from None
    return pa.duration("us") if pa.types.is_interval(made.type) else made.type


def declared_schema(columns: Columns) -> pa.Schema:
    """The schema that `schema=` stands for. Raises BadQuery and TypeError."""
    return unified([pa.schema({n: arrow_type(n, kind) for n, kind in types_of(columns).items()})])


def types_of(columns: Any) -> Columns:
    """What `schema=` gives for each column. Raises TypeError."""
    if isinstance(columns, pa.Schema):
        return dict(zip(columns.names, columns.types, strict=True))
    if not isinstance(columns, Mapping):
        raise TypeError(f"schema= maps names to types, as in {{'n': int}}; got {columns!r:.100}")
    return columns


def check_declared(name: str, declared: Iterable[str], known: Sequence[str]) -> None:
    """Raise BadQuery if `schema=` names a column that the source `name` lacks."""
    for one in declared:
        if known and one not in known:
            hint = did_you_mean(one, known) or f": it has {', '.join(known)}"
            raise BadQuery(f"schema= names {one!r}, which is no column of {name}{hint}")
