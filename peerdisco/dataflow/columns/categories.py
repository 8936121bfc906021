"""Ordered categorical columns, whose values compare by their position in a list of categories.

Arrow stores that list as the column's dictionary. When it concatenates columns, it merges their
dictionaries in arrival order, so this module first gives the columns a common dictionary.
"""

from collections.abc import Sequence
from itertools import pairwise
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.errors import BadRecord


def is_ordered(kind: pa.DataType) -> bool:
    """Return True if an Arrow type is an ordered dictionary (categorical) type."""
    return bool(pa.types.is_dictionary(kind) and kind.ordered)


def align_categories(name: str, arrays: Sequence[Any]) -> list[Any]:
    """Re-encode ordered dictionary arrays so that they all share one list of categories.

    The longest list is used if all other lists are subsequences of it. Otherwise, if every list is
    sorted, the sorted union is used. Raises BadRecord if neither applies.
    """
    longest = max((array.dictionary for array in arrays), key=len)
    if all(array.dictionary.equals(longest) for array in arrays):
        return list(arrays)
    lists = [_comparable(array.dictionary) for array in arrays]
    common = _comparable(longest)
    if conflicting := [
        categories for categories in lists if not _is_subsequence(categories, common)
    ]:
        if not all(map(_is_ascending, lists)):
            raise BadRecord(
                f"the column {name!r} has ordered categories that are incompatible, "
                f"{common!r:.100} and {conflicting[0]!r:.100}: give all tables the same categories"
            )
        all_values = [value for categories in lists for value in categories]
        positions = {value: place for place, value in enumerate(all_values)}
        common = sorted(positions)
        longest = pa.concat_arrays([array.dictionary for array in arrays])
        longest = longest.take([positions[value] for value in common])
    places = {value: place for place, value in enumerate(common)}
    mappings = (
        pa.array([places[value] for value in categories], pa.int32()) for categories in lists
    )
    return [
        pa.DictionaryArray.from_arrays(mapping.take(array.indices), longest, ordered=True)
        for mapping, array in zip(mappings, arrays, strict=True)
    ]


class KeyCategories:
    """Restricts categorical key columns to the keys in a partition, and restores them afterwards.

    pandas may create a group for each category, including categories whose rows are in other
    partitions. The output needs the full list again, because that list orders the partitions.
    """

    def __init__(self) -> None:
        self._whole: dict[tuple[Any, ...], dict[str, Any]] = {}

    def __bool__(self) -> bool:
        return bool(self._whole)

    def narrowed(self, table: pa.Table, key: str, keys: Sequence[Any]) -> pa.Table:
        """Return the table with the categories of column `key` reduced to those in `keys`."""
        if not is_ordered(table[key].type):
            return table
        array = table[key].combine_chunks()
        plain = (
            decode_dictionary(column) if is_ordered(column.type) else column for column in keys
        )
        used = {value for column in plain for value in _comparable(column.unique())}
        mask = pa.array([value in used for value in _comparable(array.dictionary)], pa.bool_())
        used_categories = array.dictionary.filter(mask)
        self._whole.setdefault(tuple(_comparable(used_categories)), {})[key] = array.dictionary
        return _with_categories(table, key, used_categories)

    def widened(self, table: pa.Table) -> Any:
        """Restore the full list of categories in each narrowed column, even if it was renamed."""
        for field in table.schema:
            if is_ordered(field.type):
                categories = tuple(_comparable(table[field.name].chunk(0).dictionary))
                named = self._whole.get(categories, {})
                if field.name in named or (categories and named):
                    whole = named.get(field.name, next(iter(named.values())))
                    table = _with_categories(table, field.name, whole)
        return table


def _with_categories(table: pa.Table, name: str, categories: Any) -> pa.Table:
    array = table[name].combine_chunks()
    places = {value: place for place, value in enumerate(_comparable(categories))}
    mapping = pa.array([places.get(value) for value in _comparable(array.dictionary)], pa.int32())
    array = pa.DictionaryArray.from_arrays(mapping.take(array.indices), categories, ordered=True)
    field = table.field(name).with_type(array.type)
    return table.set_column(table.column_names.index(name), field, array)


def have_own_order(column: Any) -> bool:
    """Return True if a column's categories are not sorted by their values."""
    return not all(_is_ascending(_comparable(array.dictionary)) for array in column.chunks)


def decode_dictionary(column: Any) -> Any:
    """Decode a dictionary column into its values; `cast` cannot do this for every type."""
    arrays = [array.dictionary_decode() for array in column.chunks]
    return pa.chunked_array(arrays, column.type.value_type)


def _comparable(categories: Any) -> list[Any]:
    values = categories.to_pylist()
    return [tuple(value.values()) if isinstance(value, dict) else value for value in values]


def _is_subsequence(values: list[Any], sequence: list[Any]) -> bool:
    rest = iter(sequence)
    return all(value in rest for value in values)


def _is_ascending(values: list[Any]) -> bool:
    return None not in values and all(value < following for value, following in pairwise(values))
