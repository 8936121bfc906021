"""Applies an upsert as an `UPDATE` of the existing rows and an `INSERT` of the other rows.

`INSERT ... ON CONFLICT` would treat every row as an insert first. It would fire insert triggers for
existing rows, check constraints against default values, and use up the values of sequences.

One statement finds and locks the existing rows, updates them, and inserts the rest. If another
session inserts one of the new keys meanwhile, the unique index rejects the statement. The statement
is then repeated, and finds that row. The repetition uses `ON CONFLICT` for the rows that still seem
new, so that further inserts cannot make it fail again. Rows are locked and inserted in the order of
their keys, so that two upserts cannot deadlock.
"""

from collections.abc import Collection, Mapping, Sequence

import psycopg

from peerdisco.dataset.databases.address import DatabaseUnavailable
from peerdisco.dataset.databases.postgres import privileges
from peerdisco.dataset.databases.postgres.catalog import DatabaseTable
from peerdisco.dataset.databases.postgres.column_types import ColumnType
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.databases.postgres.new_rows import NewRows, join_names
from peerdisco.dataset.sql.engine import quoted
from peerdisco.errors import BadQuery

TRIES_MAX = 10
"""How often the statement is tried while other sessions keep inserting its keys."""


def upsert(
    connection: Connection,
    table: DatabaseTable,
    columns: Mapping[str, ColumnType],
    key: Sequence[str],
    rows: NewRows,
) -> None:
    """Update the rows of `table` whose key is among `rows`, and insert the other `rows`."""
    _check_keys(connection, join_names(key), rows)
    statement = _build_statement(table, columns, key, rows)
    on_conflict = ""
    earlier_conflict = None
    for _ in range(TRIES_MAX):
        try:
            with connection.transaction():
                rows.execute(connection, statement + on_conflict)
            return
        except psycopg.errors.UniqueViolation as error:
            # A conflict that repeats was not caused by a concurrent insert of a key.
            if str(error) == earlier_conflict:
                raise
            earlier_conflict = str(error)
            on_conflict = _build_conflict_clause(connection, table, columns, key)
    raise DatabaseUnavailable(
        f"the upsert into {table} keeps conflicting with other rows: {earlier_conflict}"
    )


def _build_conflict_clause(
    connection: Connection, table: DatabaseTable, columns: Collection[str], key: Sequence[str]
) -> str:
    """Return an `ON CONFLICT` clause for the upsert, or "" if the server would refuse one."""
    if table.has_deferrable_index() or not privileges.may_select(connection, table, columns):
        return ""
    changes = [f"{quoted(name)} = excluded.{quoted(name)}" for name in columns if name not in key]
    action = f"UPDATE SET {', '.join(changes)}" if changes else "NOTHING"
    return f"ON CONFLICT ({join_names(key)}) DO {action}"


def _build_statement(
    table: DatabaseTable, columns: Mapping[str, ColumnType], key: Sequence[str], rows: NewRows
) -> str:
    # The new rows' columns get numbered names, which are never ambiguous.
    aliases = {name: f"c{number}" for number, name in enumerate(columns)}
    values = ", ".join(aliases.values())
    fresh = f"{rows.relation} AS fresh ({values})"
    order = ", ".join(f"fresh.{aliases[name]}" for name in key)
    index = table.find_unique_index(key)

    def match_keys(names: Mapping[str, str]) -> str:
        terms = []
        for name, (operator, collation, needs_cast) in index.items():
            cast = f"::{columns[name].unrestricted}" if needs_cast else ""
            terms.append(f"{names[name]}{cast} {operator} fresh.{aliases[name]}{cast} {collation}")
        return " AND ".join(terms)

    in_target = match_keys({name: f"target.{quoted(name)}" for name in key})
    in_known = match_keys({name: f"known.{aliases[name]}" for name in key})
    changes = [f"{quoted(name)} = fresh.{aliases[name]}" for name in columns if name not in key]
    # The lock keeps a row from being deleted between finding it and updating it. A row also counts
    # as known if a trigger skips its update.
    lock = ""
    update = "SELECT"
    if changes:
        lock = f"ORDER BY {order} FOR NO KEY UPDATE OF target"
        update = f"""
            UPDATE {table} AS target SET {", ".join(changes)} FROM known AS fresh
            WHERE {in_target} RETURNING 1
        """
    # Counting the updated rows makes the update finish first, so that it can free unique values.
    return f"""
        WITH known AS MATERIALIZED (
            SELECT fresh.* FROM {fresh} JOIN {table} AS target ON {in_target} {lock}
        ), updated AS ({update})
        INSERT INTO {table} ({join_names(columns)}) OVERRIDING SYSTEM VALUE
        SELECT {values} FROM {fresh}
        WHERE NOT EXISTS (SELECT FROM known WHERE {in_known})
            AND (SELECT count(*) FROM updated) >= 0
        ORDER BY {order}
    """


def _check_keys(connection: Connection, key: str, rows: NewRows) -> None:
    """Raise BadQuery if the new rows have duplicate keys or null keys.

    A null key never matches a row, so every upsert would insert its row again.
    """
    invalid = rows.execute(
        connection,
        f"SELECT ROW({key})::text, count(*), num_nulls({key}) FROM {rows.relation} AS fresh "
        f"GROUP BY {key} HAVING count(*) > 1 OR num_nulls({key}) > 0 LIMIT 1",
    )
    for value, count, nulls in invalid:
        if nulls:
            raise BadQuery(
                f"a new row has a null in its key ({key}). Nothing was written. Filter out such "
                "rows, or replace the null with coalesce"
            )
        raise BadQuery(
            f"{count} new rows have the key ({key}) = {value}. Nothing was written. Choose one "
            'row for each key, as in distinct("id", keep="updated desc")'
        )
