"""Detection of tables with different columns that a reduce function reads as pairs.

The fields of a pair have no names. The function would therefore add the column `kg` of one table to
the column `eur` of another table, without noticing.
"""

from collections.abc import Callable, Sequence
from typing import Any

from peerdisco.dataflow.errors import BadRecord
from peerdisco.spec.reports.warning_texts import COLUMNS_MIXED


class ValueColumns:
    """Checks that tables which are read as key-value pairs have the same value columns.

    Args:
        is_strict: Whether tables of one name must have the same columns. Any other difference only
            causes a warning, because the function may tell unrelated tables apart by their values.
    """

    def __init__(self, warn: Callable[[str], None], *, is_strict: bool) -> None:
        self._warn = warn
        self._is_strict = is_strict
        self._first: dict[str, tuple[list[str], list[str]]] = {}
        """All columns and the value columns of the first table of each name."""

    def add_table(self, table: Any, keys: Sequence[str], name: str) -> None:
        """Compare a table with the earlier ones, and warn or raise BadRecord if it differs."""
        if not table.num_rows:
            return
        columns = table.column_names
        values = [column for column in columns if column not in (keys or columns[:1])]
        for other, (other_columns, other_values) in self._first.items():
            # The same table may be yielded with several keys, such as both ends of an edge.
            if values == other_values or (name == other and set(columns) == set(other_columns)):
                continue
            if name == other and self._is_strict:
                raise BadRecord(
                    "tables with the same name must have the same columns; got "
                    f"{', '.join(other_columns)} and {', '.join(columns)}. As pairs, their values "
                    "would be mixed up. Rename the columns, or pass a name to each Columns and "
                    "read the tables with records.to_arrow(name)"
                )
            tables = sorted([_describe(name, values), _describe(other, other_values)])
            self._warn(
                f"{COLUMNS_MIXED}: {', but '.join(tables)}. Give the tables the same columns in "
                "the same order, or read each table with records.to_arrow(name)"
            )
        self._first.setdefault(name, (columns, values))


def _describe(name: str, values: Sequence[str]) -> str:
    return f"{repr(name) if name else 'a table'} has {', '.join(values) or 'only keys'}"
