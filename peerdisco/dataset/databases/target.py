"""Validation of the arguments of `Dataset.write_sql`."""

from collections.abc import Sequence
from dataclasses import dataclass

import pyarrow as pa

from peerdisco.client.errors import BadJob
from peerdisco.dataset.arguments import check_column_names, check_upsert_key
from peerdisco.dataset.databases.address import Address, check_address
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import APPEND, REPLACE, UPSERT

MODES = (APPEND, REPLACE, UPSERT)
IDENTIFIER_BYTES_MAX = 63
"""PostgreSQL silently truncates longer names."""


@dataclass(frozen=True)
class Target:
    """A PostgreSQL table, and how a write changes it.

    `path` is the table's name, optionally preceded by the name of its schema.
    """

    address: Address
    path: tuple[str, ...]
    mode: str
    key: tuple[str, ...]

    def __str__(self) -> str:
        return ".".join(self.path)

    def check_columns(self, schema: pa.Schema) -> None:
        """Raise BadQuery if rows of this schema cannot be written to any table."""
        for name in schema.names:
            _check_identifier(name)
        for name in self.key if schema else ():
            if name.lower() not in lowercase_names(schema.names):
                raise BadQuery(
                    f"the key {name!r} is not a column. The rows have {', '.join(schema.names)}"
                )


@dataclass(frozen=True)
class TableReport:
    """The facts about the target table that are gathered before a write.

    Attributes:
        text_columns: The names of the table's columns that hold text.
        json_columns: The names of the table's `json` and `jsonb` columns.
        similar_tables: If the table does not exist, the tables whose names differ only in case.
        numeric_columns: The names of the table's `numeric` columns.
        float_columns: The names of the table's `real` and `double precision` columns.
        identity: If the table exists, its name in the form `database.schema.table`.
        has_rows: For an append, whether the table has rows that this user may read.
    """

    text_columns: tuple[str, ...] = ()
    json_columns: tuple[str, ...] = ()
    similar_tables: tuple[str, ...] = ()
    numeric_columns: tuple[str, ...] = ()
    float_columns: tuple[str, ...] = ()
    identity: str = ""
    has_rows: bool = False


def build_target(
    table: object, connection: object, mode: str, key: str | Sequence[str] | None
) -> Target:
    """Validate the arguments of `Dataset.write_sql`, and return them as a `Target`."""
    address = check_address(connection)
    path = tuple(table.split(".")) if isinstance(table, str) else table
    is_valid = isinstance(path, tuple) and all(isinstance(name, str) for name in path)
    has_quotes = isinstance(table, str) and '"' in table
    if not (isinstance(path, tuple) and is_valid and len(path) in (1, 2)) or has_quotes:
        raise BadJob(
            "name the table as 'totals' or 'reports.totals', without SQL quotes. If a name itself "
            "contains a dot or a quote, pass a tuple such as ('reports', 'totals.2026')"
        )
    for name in path:
        _check_identifier(name)
    if mode not in MODES:
        raise BadJob(f"unknown mode {mode!r:.100}: use one of {', '.join(MODES)}")
    check_upsert_key(mode, key)
    return Target(address, path, mode, tuple(check_column_names("key", key)) if key else ())


def _check_identifier(name: str) -> None:
    if not 0 < len(name.encode()) <= IDENTIFIER_BYTES_MAX or "\0" in name:
        raise BadQuery(
            f"PostgreSQL cannot store the name {name!r}: use 1 to {IDENTIFIER_BYTES_MAX} bytes, "
            "without null characters"
        )
