"""Hashing of shuffle keys, such that equal values hash equally even if their types differ."""

from collections.abc import Iterable
from decimal import Decimal
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.hashing import partitions_of
from peerdisco.dataflow.columns.nesting import is_extension
from peerdisco.dataflow.columns.selecting import filter_rows
from peerdisco.dataflow.keys import default_partition
from peerdisco.dataset.plan.sql_steps import EVERY, KEY, Keys
from peerdisco.dataset.sql.engine import Engine, Query, Stream, quoted
from peerdisco.dataset.sql.types import to_duckdb_array
from peerdisco.dataset.tables.schemas import find_field, lowercase_names
from peerdisco.errors import BadQuery


def add_shuffle_keys(table: pa.Table, names: Keys | None) -> tuple[pa.Table, list[str]]:
    """Prepare a table for hash partitioning, and return it with the names of its key columns.

    For each key of a nested type, a column with the key's hash is added and used instead.
    """
    keys: list[str] = []
    for key in table.column_names if names == EVERY else names or ():
        # The next stage reports a missing column.
        if key.lower() not in lowercase_names(table.column_names):
            table = table.append_column(key, pa.nulls(len(table)))
        name = find_field(table.schema, key).name
        data_type = table[name].type
        if pa.types.is_nested(data_type) or is_extension(data_type):
            values = chain.from_iterable(
                to_duckdb_array(chunk).to_pylist() for chunk in table[name].chunks
            )
            try:
                hashes = pa.array(map(_hash, values), pa.int64())
            except OverflowError as error:
                raise BadQuery(
                    f"the key {name!r} contains a value that Python cannot hold ({error}), such as "
                    "an infinite date in a list: cast the key to varchar"
                ) from None
            name = f"{KEY} {len(keys)}"
            table = table.append_column(name, hashes)
        keys.append(name)
    return table, keys


def drop_null_keys(table: pa.Table, keys: list[str]) -> pa.Table:
    """Drop the rows that have a null key, since they cannot match in a join."""
    for name in keys:
        if table[name].null_count:
            table = filter_rows(table, table[name].is_valid())
    return table


def hash_keys(table: pa.Table, names: Keys | None) -> Any:
    """Return a NumPy array with a 32-bit hash of each row's key columns."""
    return partitions_of(*add_shuffle_keys(table, names), 1 << 32)


def count_keys(tables: Iterable[pa.Table], names: Keys) -> int:
    """Return the approximate number of distinct keys in the tables."""
    hashes = (hash_keys(table, names) for table in filter(len, tables))
    return len(pa.chunked_array(map(pa.array, hashes), pa.uint32()).unique())


def has_unique_keys(engine: Engine, table: pa.Table, names: Keys) -> bool:
    """Return True if no two rows have the same key. Null keys do not count, as in a join."""
    if len(table) < 2 or not names:
        return len(table) < 2
    keys = table.select(sorted({find_field(table.schema, name).name for name in names}))
    if keys.num_columns == 1 and pa.types.is_integer(keys[0].type):  # This is much faster than SQL.
        numbers = np.sort(keys[0].drop_null().to_numpy())
        return bool((numbers[1:] != numbers[:-1]).all())
    rows = Query(keys.schema, "FROM keys", {"keys": Stream(keys.schema, [keys])})
    columns = list(map(quoted, keys.column_names))
    text = (
        f"SELECT true AS repeats FROM {rows.as_input} "  # noqa: S608 - The names are quoted.
        f"WHERE {' AND '.join(f'{name} IS NOT NULL' for name in columns)} "
        f"GROUP BY {', '.join(columns)} HAVING count(*) > 1 LIMIT 1"
    )
    repeats = engine.run(Query(pa.schema({"repeats": pa.bool_()}), text, rows.streams))
    return not sum(map(len, repeats))


def _hash(value: Any) -> int | None:
    """Hash a possibly nested value, such that widening its type does not change the hash."""
    if isinstance(value, dict):
        return sum(filter(None, map(_hash, value.values())))
    value = tuple(map(_hash, value)) if isinstance(value, list | tuple) else value
    if isinstance(value, int | Decimal):  # In SQL, 1 equals 1.0.
        value = float(value)
    return None if value is None else default_partition(value, 1 << 31)
