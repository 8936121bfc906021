"""Finds, creates and inspects the PostgreSQL tables that a write uses."""

from collections.abc import Sequence
from functools import cache, partial
from hashlib import blake2b
from typing import NamedTuple

from peerdisco.dataset.databases.postgres.column_types import ColumnType, look_up_type
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.sql.engine import quoted
from peerdisco.errors import BadQuery

_FIND_SCHEMA = """
    SELECT coalesce(
        (SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
            WHERE c.oid = to_regclass(%s)),
        current_schema())
"""
_FIND_KIND = """
    SELECT relkind FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE nspname = %s AND relname = %s
"""
_LIST_COLUMNS = """
    SELECT attname, atttypid, atttypmod FROM pg_attribute
    WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_LIST_COLLATIONS = """
    SELECT attname, format('COLLATE %%s.%%I', collnamespace::regnamespace, collname)
    FROM pg_attribute JOIN pg_collation c ON c.oid = attcollation WHERE attrelid = %s::regclass
"""
_LIST_SIMILAR_NAMES = """
    SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE (nspname = %s OR pg_table_is_visible(pg_class.oid)) AND relkind IN ('r', 'p', 'v', 'f')
        AND lower(relname::text COLLATE "default") = lower(%s) AND relname <> %s
"""
_LIST_UNIQUE_KEYS = """
    SELECT indexrelid, attname, format('OPERATOR(%%s.%%s)', oprnamespace::regnamespace, oprname),
        coalesce((SELECT format('COLLATE %%s.%%I', collnamespace::regnamespace, collname)
            FROM pg_collation WHERE oid = collation_id), ''),
        opcintype = 'anyenum'::regtype AND (SELECT typtype = 'd' FROM pg_type WHERE oid = atttypid)
    FROM pg_index CROSS JOIN unnest(indkey::int2[], indclass::oid[], indcollation::oid[])
        AS part (column_number, class_id, collation_id)
    JOIN pg_attribute ON attrelid = indrelid AND attnum = column_number
    JOIN pg_opclass ON pg_opclass.oid = class_id
    JOIN pg_amop ON amopfamily = opcfamily AND amopstrategy = 3  -- This is a B-tree's equality.
        AND amoplefttype = opcintype AND amoprighttype = opcintype
    JOIN pg_operator ON pg_operator.oid = amopopr
    WHERE indrelid = %s::regclass AND indisunique AND indisvalid
        AND indpred IS NULL AND indexprs IS NULL
    ORDER BY indexrelid
"""
_LIST_RULES = """
    SELECT rulename, CASE ev_type WHEN '2' THEN 'UPDATE' WHEN '3' THEN 'INSERT' ELSE 'DELETE' END
    FROM pg_rewrite WHERE ev_class = %s::regclass AND ev_type <> '1' AND ev_enabled <> 'D'
"""
_FIND_CASCADES = """
    WITH RECURSIVE family(member) AS (
        SELECT %s::regclass::oid
        UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = member)
    SELECT conname, conrelid::regclass::text FROM pg_constraint
    WHERE contype = 'f' AND confdeltype IN ('c', 'n', 'd')
        AND confrelid IN (TABLE family) AND conrelid NOT IN (TABLE family)
"""


class Equality(NamedTuple):
    """The SQL with which a unique index compares the values of one column.

    Attributes:
        needs_cast: True for a domain over an enum, which the operator accepts only as the enum.
    """

    operator: str
    collation: str
    needs_cast: bool


class DatabaseTable:
    """A table that may not exist yet. Its string form is its quoted, qualified name."""

    def __init__(self, connection: Connection, path: Sequence[str]) -> None:
        self._connection = connection
        self.name = path[-1]
        self.schema = path[0]
        if len(path) == 1:
            ((self.schema,),) = connection.execute(_FIND_SCHEMA, [quoted(self.name)])
        if self.schema is None:
            raise BadQuery(
                f"the user's search_path has no schema for the table {self.name}: name one, as in "
                f"'public.{self.name}'"
            )

    def __str__(self) -> str:
        return f"{quoted(self.schema)}.{quoted(self.name)}"

    def exists(self) -> bool:
        """Return True if the table exists, or raise BadQuery if the name is something else."""
        kind = self._connection.execute(_FIND_KIND, [self.schema, self.name]).fetchone()
        if kind and kind[0] not in "rp":
            raise BadQuery(
                f"{self} is a view, a foreign table or another object that write_sql cannot "
                "change. Write to an ordinary or a partitioned table"
            )
        return kind is not None

    def has_readable_rows(self) -> bool:
        """Return True if the user may read the table, and it has a row."""
        privilege = "SELECT has_any_column_privilege(%s, 'SELECT')"
        ((may_read,),) = self._connection.execute(privilege, [str(self)])
        first_row = f"SELECT FROM {self} LIMIT 1"
        return bool(may_read) and self._connection.execute(first_row).rowcount > 0

    def create(self, definition: str) -> None:
        """Create the table, unless a concurrent write creates it first.

        `IF NOT EXISTS` would fail if the other write has not committed yet.
        """
        digest = blake2b(f"peerdisco {self}".encode(), digest_size=8).digest()
        lock = int.from_bytes(digest, signed=True)
        self._connection.execute("SELECT pg_advisory_xact_lock(%s::bigint)", [lock])
        if not self.exists():
            self._connection.execute(f"CREATE TABLE {self} ({definition})")

    def find_similar_names(self) -> tuple[str, ...]:
        """Return the names of the tables that differ from this table's only in letter case."""
        found = self._connection.execute(_LIST_SIMILAR_NAMES, [self.schema, self.name, self.name])
        return tuple(name for (name,) in found)

    def list_column_types(self) -> dict[str, ColumnType]:
        listed = self._connection.execute(_LIST_COLUMNS, [str(self)]).fetchall()
        look_up = cache(partial(look_up_type, self._connection))
        return {name: look_up(oid, modifier) for name, oid, modifier in listed}

    def find_collations(self) -> dict[str, str]:
        """Return the `COLLATE` clause of each column that has a collation."""
        return dict(self._connection.execute(_LIST_COLLATIONS, [str(self)]).fetchall())

    def find_unique_index(self, key: Sequence[str]) -> dict[str, Equality]:
        """Find a unique index on exactly these columns, and return how it compares each column.

        The result is empty if no such index covers all rows.
        """
        indexes: dict[int, dict[str, Equality]] = {}
        listed = self._connection.execute(_LIST_UNIQUE_KEYS, [str(self)])
        for index, name, *equality in listed:
            indexes.setdefault(index, {})[name] = Equality(*equality)
        return next((columns for columns in indexes.values() if columns.keys() == set(key)), {})

    def has_deferrable_index(self) -> bool:
        """Return True if a unique constraint of the table is deferrable."""
        query = "SELECT 1 FROM pg_index WHERE indrelid = %s::regclass AND NOT indimmediate"
        return self._connection.execute(query, [str(self)]).fetchone() is not None

    def has_row_security(self) -> bool:
        """Return True if the table's row-level security policies apply to the user."""
        ((is_active,),) = self._connection.execute("SELECT row_security_active(%s)", [str(self)])
        return bool(is_active)

    def match_columns(self, names: Sequence[str]) -> dict[str, ColumnType]:
        """Return the table's column for each name, ignoring letter case if that is unambiguous."""
        listed = self._connection.execute(_LIST_COLUMNS, [str(self)])
        existing = {name: (oid, modifier) for name, oid, modifier in listed}
        look_up = cache(partial(look_up_type, self._connection))
        columns = {}
        for name in names:
            similar = [other for other in existing if other.lower() == name.lower()]
            if name not in existing and len(similar) != 1:
                raise BadQuery(
                    f"the table {self} has no column {name!r}: it has {', '.join(existing)}. Drop "
                    "or rename the dataset's column, or add it with ALTER TABLE"
                )
            match = name if name in existing else similar[0]
            columns[match] = look_up(*existing[match])
        return columns

    def refuse_rules(self, commands: Sequence[str]) -> None:
        """Raise BadQuery if a rule rewrites one of these commands, because `COPY` ignores rules."""
        for rule, command in self._connection.execute(_LIST_RULES, [str(self)]):
            if command in commands:
                raise BadQuery(
                    f"cannot write {self}, because its rule {rule} rewrites {command} statements, "
                    "and write_sql cannot apply rules. Nothing was written. Write to another table "
                    "and copy the rows with SQL, or replace the rule with a trigger"
                )

    def refuse_cascades(self) -> None:
        """Raise BadQuery if deleting the table's rows would change another table."""
        for constraint, other in self._connection.execute(_FIND_CASCADES, [str(self)]):
            raise BadQuery(
                f"cannot replace the rows of {self}, because the foreign key {constraint} would "
                f"delete or change rows of {other}. Nothing was written. Use mode='upsert'"
            )
