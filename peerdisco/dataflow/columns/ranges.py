"""Range partitioning of tables by their key columns. See `dataflow/ranges.py`.

The keys are a table whose columns are named by position, because tables that are joined may use
different names. The order is that of `tables.sorted_by`.
"""

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.columns.columns import Columns, uncopied
from peerdisco.dataflow.columns.tables import joined, sort_order
from peerdisco.dataflow.errors import BadRecord, shown

WEIGHT = "weight"


class TableKeys:
    """The `KeyKind` implementation for sampling the key columns of tables."""

    def keys_of(self, records: Sequence[Any]) -> Iterable[Any]:
        for record in records:
            if not isinstance(record, Columns):
                raise BadRecord(
                    f"a task must yield either Columns or pairs, not both; got {shown(record)}"
                )
            yield key_table(record.table, record.keys)

    def key_bytes(self, keys: Any) -> int:
        return int(keys.nbytes // keys.num_rows)

    def picked(self, keys: Any, positions: Sequence[int]) -> Any:
        return keys.take(np.asarray(positions, np.int64))

    def joined(self, pieces: Sequence[Any]) -> Any:
        try:
            return joined(pieces)
        except BadRecord as error:
            raise BadRecord(
                f'sort="total" needs keys of the same number and types in all tables ({error})'
            ) from error

    def ranked(self, keys: Any) -> tuple[list[int], list[int]]:
        order = sort_order(keys, keys.column_names)
        ordered = keys.take(order)
        return order.to_pylist(), table_labels(ordered, ordered).tolist()

    def records(self, keys: Any, weights: list[float]) -> Sequence[Any]:
        return [uncopied(keys.append_column(WEIGHT, pa.array(weights)), keys.column_names, "")]


def check_keys(keys: Sequence[str]) -> None:
    """Raise BadRecord if a table has no key columns."""
    if not keys:
        raise BadRecord(
            'sort="total" needs the names of the columns to sort by: Columns(table, keys=[...])'
        )


def key_table(table: pa.Table, keys: Sequence[str]) -> pa.Table:
    """Select a table's key columns, renamed by position. Raises BadRecord if it has none."""
    check_keys(keys)
    return table.select(keys).rename_columns([f"key {place + 1}" for place in range(len(keys))])


def table_labels(bounds: Any, keys: Any) -> Any:
    """Return a NumPy array with the range partition of each row of `keys`. Raises BadRecord."""
    if _is_simple(keys) and _is_simple(bounds) and keys[0].type == bounds[0].type:
        labels = np.searchsorted(bounds[0].to_numpy(), keys[0].to_numpy(), side="right")
    else:  # the sort is stable, so a bound comes before the keys that equal it
        both = TableKeys().joined([bounds, keys])
        order = sort_order(both, both.column_names).to_numpy()
        labels = np.empty(len(order), np.int64)
        labels[order] = np.cumsum(order < bounds.num_rows)
        labels = labels[bounds.num_rows :]
    return labels


def _is_simple(keys: Any) -> bool:
    """Return True if the keys are a single column that NumPy sorts in the same order as Arrow."""
    kind = keys[0].type
    types = pa.types
    is_number = types.is_integer(kind) or types.is_floating(kind) or types.is_timestamp(kind)
    return bool(is_number and keys.num_columns == 1 and not keys[0].null_count)
