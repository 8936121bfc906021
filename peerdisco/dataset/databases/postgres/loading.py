"""Loads rows into a PostgreSQL table in one transaction, exactly once (see `ledger.py`).

A write has the effect of the plain `INSERT`, `UPDATE` and `DELETE` statements, and needs the same
privileges. If that cannot be achieved, as for a table with rules, the write is refused.
"""

from collections.abc import Collection, Iterable, Mapping

import pyarrow as pa

from peerdisco.dataflow.columns.json_types import JSON
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.databases.postgres import privileges
from peerdisco.dataset.databases.postgres.catalog import DatabaseTable
from peerdisco.dataset.databases.postgres.column_types import ColumnType, choose_sql_type
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.databases.postgres.ledger import check_ledger, claim_write
from peerdisco.dataset.databases.postgres.new_rows import copy_rows, join_names, stage_rows
from peerdisco.dataset.databases.postgres.session import describe_statement, transaction
from peerdisco.dataset.databases.postgres.upserting import upsert
from peerdisco.dataset.databases.target import TableReport, Target
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.tables.schemas import find_field
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import APPEND, REPLACE, UPSERT

_COMMANDS = {APPEND: ("INSERT",), REPLACE: ("DELETE", "INSERT"), UPSERT: ("UPDATE", "INSERT")}
"""The plain statements for which each mode stands."""


def check_write(target: Target, schema: pa.Schema) -> TableReport:
    """Check the login, the privileges and the columns of a write, and describe its table.

    This takes no locks, because a frozen attempt of a resumed write may still hold them.
    """
    action = f"write {target}"
    with transaction(target.address, action, is_read_only=True, needs_primary=True) as connection:
        table = DatabaseTable(connection, target.path)
        check_ledger(connection, table)
        if not table.exists():
            _define_columns(target, schema)
            if schema:
                privileges.check_creation(connection, table)
            return TableReport(similar_tables=table.find_similar_names())
        columns = _check_table(table, target, schema)
        key = _match_key(target, columns)
        privileges.check_privileges(connection, table, target.mode, columns, key)
        types = table.list_column_types().items()
        ((database,),) = connection.execute("SELECT current_database()")
        return TableReport(
            text_columns=tuple(name for name, column in types if column.is_text),
            json_columns=tuple(name for name, column in types if column.arrow_type == JSON),
            numeric_columns=tuple(name for name, column in types if column.name == "numeric"),
            float_columns=tuple(name for name, column in types if column.name.startswith("float")),
            identity=f"{database}.{table.schema}.{table.name}",
            has_rows=target.mode == APPEND and table.has_readable_rows(),
        )


def write_once(
    target: Target,
    schema: pa.Schema,
    tables: Iterable[pa.Table],
    write_id: str,
    *,
    inferred_columns: Collection[str] = (),
) -> bool:
    """Apply a write and return True, or return False if it was committed earlier.

    `inferred_columns` may contain values that were inferred from the text of CSV files.
    """
    action = f"write {target}"
    with transaction(target.address, action, is_read_only=False, needs_primary=True) as connection:
        table = DatabaseTable(connection, target.path)
        if not claim_write(connection, table, write_id):
            return False
        if not table.exists():
            if not schema:  # There are no rows, and no columns from which to create a table.
                return True
            table.create(_define_columns(target, schema))
        _lock(connection, table, target.mode)
        columns = _check_table(table, target, schema)
        if inferred_columns:
            tables = (_require_original_text(rows, columns, inferred_columns) for rows in tables)
        if target.mode == REPLACE:
            connection.execute("SET CONSTRAINTS ALL DEFERRED")
            # After TRUNCATE, a reader with an earlier snapshot would see an empty table.
            connection.execute(f"DELETE FROM {table}")
        if columns and target.mode == UPSERT:
            rows = stage_rows(connection, table, columns, tables)
            upsert(connection, table, columns, _match_key(target, columns), rows)
        elif columns:
            _insert(connection, table, columns, tables)
        connection.commit()
    return True


def _lock(connection: Connection, table: DatabaseTable, mode: str) -> None:
    """Lock a table so that its definition cannot change until the commit.

    A write that replaces the table's rows also locks out other writers.
    """
    if mode == REPLACE:
        connection.execute(f"LOCK TABLE {table} IN SHARE ROW EXCLUSIVE MODE")
    else:
        # Preparing an insert takes its lock. LOCK TABLE would need a privilege on all columns.
        describe_statement(connection, f"INSERT INTO {table} DEFAULT VALUES".encode())


def _check_table(table: DatabaseTable, target: Target, schema: pa.Schema) -> dict[str, ColumnType]:
    """Check that a table can accept a write, and return the columns that will be written.

    Raises BadQuery if the table cannot accept the write.
    """
    table.refuse_rules(_COMMANDS[target.mode])
    if target.mode == REPLACE:
        table.refuse_cascades()
    columns = table.match_columns(schema.names)
    key = _match_key(target, columns)
    if key and not table.find_unique_index(key):
        raise BadQuery(
            f"cannot upsert into {table}, because no unique index covers exactly the key columns "
            "for all rows. Nothing was written. Choose another key, or run: CREATE UNIQUE INDEX "
            f"ON {table} ({join_names(key)})"
        )
    return columns


def _match_key(target: Target, columns: Collection[str]) -> list[str]:
    """Return the names of the key columns, in the letter case that the table uses.

    The result is empty if the columns are not known yet.
    """
    by_lowercase = {name.lower(): name for name in columns}
    return [by_lowercase[name.lower()] for name in target.key] if columns else []


def _insert(
    connection: Connection,
    table: DatabaseTable,
    columns: Mapping[str, ColumnType],
    tables: Iterable[pa.Table],
) -> None:
    if not table.has_row_security():
        copy_rows(connection, str(table), columns, tables)
        return
    # The server refuses COPY into a table whose policies apply to the user.
    rows = stage_rows(connection, table, columns, tables)
    rows.execute(
        connection,
        f"INSERT INTO {table} ({join_names(columns)}) OVERRIDING SYSTEM VALUE "
        f"SELECT * FROM {rows.relation} AS fresh",
    )


def _require_original_text(
    rows: pa.Table, columns: Mapping[str, ColumnType], inferred_columns: Collection[str]
) -> pa.Table:
    """Raise BadQuery if a text column would receive a value that was parsed from CSV.

    Such a value may have lost its original text, as `1.10` does. Otherwise the rows are returned
    unchanged.
    """
    for name, column_type in zip(rows.column_names, columns.values(), strict=True):
        values = rows[name]
        leaves = (kind for kind in types_within(values.type) if not pa.types.is_nested(kind))
        has_non_strings = any(kind not in (pa.string(), pa.null()) for kind in leaves)
        is_converted = has_non_strings and values.null_count < len(values)
        is_text = (column_type.element or column_type).is_text
        if is_text and is_converted and name in inferred_columns:
            raise BadQuery(
                f"the column {name!r} is {values.type}, but {column_type.shown} in the table. A "
                "value inferred from CSV may have lost its text (1.10 becomes 1.1). Nothing was "
                "written. Read the file's column as a string with schema=, or cast the column "
                "with with_columns"
            )
    return rows


def _define_columns(target: Target, schema: pa.Schema) -> str:
    terms = [f"{quoted(field.name)} {choose_sql_type(field.name, field.type)}" for field in schema]
    if target.key and schema:
        key = (find_field(schema, name).name for name in target.key)
        terms.append(f"PRIMARY KEY ({join_names(key)})")
    return ", ".join(terms)
