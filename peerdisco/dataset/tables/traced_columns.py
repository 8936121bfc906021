"""Finds the original JSON of the values that a batch function returns. See `json_originals.py`.

The function may drop, repeat and reorder rows, so a value is recognized by its identity, by the key
of its row, or by its content.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any

import pyarrow as pa
from pyarrow import compute, types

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
            compared = self._compare_in_place(name, values, returned)
        else:
            compared = self._compare_renamed(values)
        with suppress(Misfit, BadQuery):  # The ordinary conversion reports what does not fit.
            if has_json(infer_shape(name, compared).type(name)):
                return array_as(resolve_returned(compared, JSON), JSON)
        return None

    def _compare_in_place(
        self, name: str, values: list[Any], returned: Mapping[str, Any]
    ) -> list[Any]:
        originals = self._originals[name]
        by_object = self._index_by_object([name])
        # Of a missing value and JSON's null, the missing value comes last and wins.
        ordered = sorted(originals, key=lambda original: original.verbatim is None)
        by_content = {original.printed: original for original in ordered}
        compared = []
        for value, row in zip(values, self._find_rows(returned, len(values)), strict=True):
            original = by_object.get(id(value))
            if original is None:
                original = _NO_ORIGINAL if row is None else originals[row]
                is_cleared = value is None and row is not None
                if original.printed != repr(value) and not is_cleared:
                    original = by_content.get(repr(value), original)
            compared.append(compare_with_original(value, original))
        return compared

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
        """Map the IDs of received objects to their originals. Python shares other objects."""
        return {
            id(value): original
            for name in names
            for value, original in zip(self._received[name], self._originals[name], strict=True)
            if type(value) in (dict, list, float)
        }

    def _find_rows(self, returned: Mapping[str, Any], count: int) -> Sequence[int | None]:
        """Return the likely input row of each returned row, or None where it is unknown."""
        key = find_key_column(self._table)
        if key in returned:
            with suppress(TypeError, ValueError):  # The function has put other things there.
                rows = {value: row for row, value in enumerate(self._table[key].to_pylist())}
                found = list(map(rows.get, returned[key]))
                if len(found) == count and any(row is not None for row in found):
                    return found
        return range(count) if count == len(self._table) else [None] * count


def find_key_column(table: pa.Table) -> str:
    """Return the name of a column whose integers or strings identify the rows, or ""."""
    for name, column in zip(table.column_names, table.columns, strict=True):
        is_suitable = types.is_integer(column.type) or types.is_string(column.type)
        if is_suitable and compute.count_distinct(column).as_py() == len(column):
            return str(name)
    return ""
