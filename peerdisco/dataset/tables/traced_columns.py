"""Finds the original JSON of the values that a batch function returns. See `json_originals.py`.

The function may drop, repeat and reorder rows, so a value is recognized by its identity, by the key
of its row, or by its content.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any

import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataflow.columns.arrays import is_missing
from peerdisco.dataflow.columns.conversion import Misfit, array_as
from peerdisco.dataflow.columns.json_types import JSON, has_json
from peerdisco.dataset.tables.json_originals import (
    Original,
    compare_with_original,
    is_document,
    iter_originals,
    resolve_returned,
)
from peerdisco.dataset.tables.json_shapes import infer_shape
from peerdisco.dataset.task_warnings import warn_in_task
from peerdisco.errors import BadQuery

_NO_ORIGINAL = Original(JSON, None, "")
"""Stands for the original of a new value in a JSON column. It equals no value."""


class TracedColumns:
    """The JSON columns of a batch.

    Args:
        table: The whole batch.
        received: The Python objects that the function receives, for each JSON column.
    """

    def __init__(self, table: pa.Table, received: Mapping[str, Sequence[Any]]) -> None:
        self._table = table
        self._received = received

    @cached_property
    def _originals(self) -> dict[str, list[Original]]:
        # The values are parsed again, because the function may have mutated its argument.
        columns = {name: self._table[name] for name in self._received}
        return {
            name: list(iter_originals(column, column.to_pylist()))
            for name, column in columns.items()
        }

    def restore(self, name: str, values: list[Any], returned: Mapping[str, Any]) -> pa.Array | None:
        """Convert a returned column to JSON, or return None if an ordinary type suits its values.

        `returned` contains all columns of the function's result.
        """
        if name in self._received:
            compared, has_unchanged = self._compare_in_place(name, values, returned)
        else:
            compared, has_unchanged = self._compare_renamed(values), False
        with suppress(Misfit, BadQuery):  # The ordinary conversion reports what does not fit.
            # An unchanged value would keep the type if it were alone in its batch.
            if has_unchanged or has_json(infer_shape(name, compared).type(name)):
                return array_as(resolve_returned(compared, JSON), JSON)
        return None

    def _compare_in_place(
        self, name: str, values: list[Any], returned: Mapping[str, Any]
    ) -> tuple[list[Any], bool]:
        """Compare each returned value with the original JSON value that it came from.

        Returns the compared values, and whether at least one is certainly unchanged.
        """
        originals = self._originals[name]
        by_object = self._index_by_object([name])
        # Of a missing value and JSON's null, the missing value comes last and wins.
        ordered = sorted(originals, key=lambda original: original.verbatim is None)
        by_content = {original.printed: original for original in ordered}
        rows = self._find_rows_by_key(returned, len(values))
        if rows is None:
            self._warn_of_untraced_nulls(name, values, returned)
            is_aligned = len(values) == len(self._table)
            rows = range(len(values)) if is_aligned else [None] * len(values)
        compared = []
        has_unchanged = False
        for value, row in zip(values, rows, strict=True):
            own = by_object.get(id(value)) or (_NO_ORIGINAL if row is None else originals[row])
            is_unchanged = own.printed == repr(value)
            has_unchanged |= is_unchanged and value is not None
            is_cleared = value is None and row is not None
            is_known = is_unchanged or is_cleared or id(value) in by_object
            original = own if is_known else by_content.get(repr(value), own)
            compared.append(compare_with_original(value, original))
        return compared, has_unchanged

    def _warn_of_untraced_nulls(
        self, name: str, values: list[Any], returned: Mapping[str, Any]
    ) -> None:
        """Warn if a returned None could be either JSON's null or a missing value.

        This is ambiguous if the function has changed rows that cannot be matched to its input.
        """
        originals = self._originals[name]
        has_null = any(item.printed == "None" and item.verbatim is not None for item in originals)
        if not (has_null and any(value is None for value in values)):
            return
        shared = (other for other in self._table.column_names if other in returned)
        columns = {other: list(returned[other]) for other in shared} | {name: values}
        if not all(_is_same(self._table[other], column) for other, column in columns.items()):
            warn_in_task(
                f"in the column {name!r}, JSON's null may have been confused with missing values, "
                "because the function has changed rows that have no key. Keep a column of unique "
                "integers or strings in each batch, or use map or filter"
            )

    def _compare_renamed(self, values: list[Any]) -> list[Any]:
        if not any(map(is_document, values)):
            return values
        by_object = self._index_by_object(list(self._received))
        by_content = {
            original.printed: original for column in self._originals.values() for original in column
        }
        compared = []
        for value in values:
            original = by_object.get(id(value))
            if original is None and is_document(value):
                original = by_content.get(repr(value))
            compared.append(value if original is None else compare_with_original(value, original))
        return compared

    def _index_by_object(self, names: Sequence[str]) -> dict[int, Original]:
        """Map the `id` of each object that the function received to its original JSON value.

        Only dictionaries, lists and floats are included, because Python may share other objects
        between values.
        """
        return {
            id(value): original
            for name in names
            for value, original in zip(self._received[name], self._originals[name], strict=True)
            if type(value) in (dict, list, float)
        }

    def _find_rows_by_key(
        self, returned: Mapping[str, Any], count: int
    ) -> Sequence[int | None] | None:
        """Match each returned row to an input row, using a key column.

        Returns an input row index or None for each returned row. Returns None if there is no usable
        key column.
        """
        key = find_key_column(self._table)
        if key in returned:
            with suppress(TypeError, ValueError):  # The function has put other things there.
                rows = {value: row for row, value in enumerate(self._table[key].to_pylist())}
                found = list(map(rows.get, returned[key]))
                if len(found) == count and any(row is not None for row in found):
                    return found
        return None


def _is_same(column: pa.ChunkedArray, values: Sequence[Any]) -> bool:
    """Return True if the returned values clearly equal a column's values, in the same order."""
    with suppress(TypeError, ValueError):  # NumPy arrays and pandas.NA have no truth value.
        return len(values) == len(column) and all(
            is_missing(new) if is_missing(old) else old == new
            for old, new in zip(column.to_pylist(), values, strict=True)
        )
    return False


def find_key_column(table: pa.Table) -> str:
    """Return the name of a column whose integers or strings identify the rows, or ""."""
    for name, column in zip(table.column_names, table.columns, strict=True):
        is_suitable = types.is_integer(column.type) or types.is_string(column.type)
        if is_suitable and compute.count_distinct(column).as_py() == len(column):
            return str(name)
    return ""
