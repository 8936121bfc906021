"""The keys of an exchange in the form in which they are hashed: alike, whatever their types."""

from __future__ import annotations

from collections.abc import Iterable
from decimal import Decimal
from itertools import chain
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.hashing import partitions_of
from peerdisco.dataflow.columns.nesting import is_extension
from peerdisco.dataflow.keys import default_partition
from peerdisco.dataset.plan.sql_steps import EVERY, KEY, Keys
from peerdisco.dataset.sql.types import fed
from peerdisco.dataset.tables.schemas import field_of, lowered


def keyed(table: pa.Table, names: Keys | None) -> tuple[pa.Table, list[str]]:
    """A table with the columns by which it is partitioned, and their names."""
    keys: list[str] = []
    for key in table.column_names if names == EVERY else names or ():
        if key.lower() not in lowered(table.column_names):  # the next stage judges that
            table = table.append_column(key, pa.nulls(len(table)))
        name = field_of(table.schema, key).name
        if pa.types.is_nested(kind := table[name].type) or is_extension(kind):
            values = chain.from_iterable(fed(one).to_pylist() for one in table[name].chunks)
            hashes = pa.array(map(_hash, values), pa.int64())
            table = table.append_column(name := f"{KEY} {len(keys)}", hashes)
        keys.append(name)
    return table, keys


def without_null_keys(table: pa.Table, keys: list[str]) -> pa.Table:
    """Drop the rows that join nothing."""
    for name in keys:
        if table[name].null_count:
            table = table.filter(table[name].is_valid())
    return table


def hashes_of(table: pa.Table, names: Keys | None) -> Any:
    """For each row 32 bits that are equal if the keys are, in an array of numpy."""
    return partitions_of(*keyed(table, names), 1 << 32)


def count_keys(tables: Iterable[pa.Table], names: Keys) -> int:
    """About how many different keys some tables have."""
    hashes = (hashes_of(table, names) for table in filter(len, tables))
    return len(pa.chunked_array(map(pa.array, hashes), pa.uint32()).unique())


def _hash(value: Any) -> int | None:
    """Hash a list or a struct, which Arrow cannot, alike whatever its type is widened to."""
    if isinstance(value, dict):
        return sum(filter(None, map(_hash, value.values())))
    value = tuple(map(_hash, value)) if isinstance(value, list | tuple) else value
    if isinstance(value, int | Decimal):  # as SQL compares it with a float
        value = float(value)
    return None if value is None else default_partition(value, 1 << 31)
