"""Ordered categories: columns whose values compare by their position in a list of categories.

Arrow stores that list as the dictionary of a column. It would merge different ones in the order in
which they arrive, so columns get a common one here before they are joined. Next: `tables.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from itertools import pairwise
from typing import Any

from peerdisco.dataflow.errors import BadRecord

pa: Any = import_module("pyarrow")


def is_ordered(kind: Any) -> bool:
    """Whether a type is that of ordered categories."""
    return bool(pa.types.is_dictionary(kind) and kind.ordered)


def aligned(name: str, arrays: Sequence[Any]) -> list[Any]:
    """Recode arrays to one list of categories. Raises BadRecord if there is none.

    That is the longest list if the others agree with it; or else, if each is ascending, as pandas
    infers them from the values, the ascending list of all.
    """
    longest = max((array.dictionary for array in arrays), key=len)
    if all(array.dictionary.equals(longest) for array in arrays):
        return list(arrays)
    lists = [_comparable(array.dictionary) for array in arrays]
    common = _comparable(longest)
    if odd := [one for one in lists if not _is_within(one, common)]:
        if not all(map(_is_ascending, lists)):
            raise BadRecord(
                f"the column {name!r} has ordered categories that do not fit together, "
                f"{common!r:.100} and {odd[0]!r:.100}: give all tables the same categories"
            )
        every = [value for one in lists for value in one]
        first = {value: place for place, value in enumerate(every)}
        common = sorted(first)
        longest = pa.concat_arrays([array.dictionary for array in arrays])
        longest = longest.take([first[value] for value in common])
    places = {value: place for place, value in enumerate(common)}
    moves = (pa.array([places[value] for value in one], pa.int32()) for one in lists)
    return [
        pa.DictionaryArray.from_arrays(move.take(array.indices), longest, ordered=True)
        for move, array in zip(moves, arrays, strict=True)
    ]


class KeyCategories:
    """Narrows the categories of key columns to the keys of a reduce, and widens them in its output.

    pandas may make a group of each category, also of those whose rows are in other partitions. But
    only the whole list says in which order the outputs of all partitions are.
    """

    def __init__(self) -> None:
        self._whole: dict[tuple[Any, ...], dict[str, Any]] = {}

    def __bool__(self) -> bool:
        return bool(self._whole)

    def narrowed(self, table: Any, key: str, keys: Sequence[Any]) -> Any:
        """The table with only those categories in the column `key` that occur in `keys`."""
        if not is_ordered(table[key].type):
            return table
        array = table[key].combine_chunks()
        plain = (decoded(one) if is_ordered(one.type) else one for one in keys)
        used = {value for one in plain for value in _comparable(one.unique())}
        mask = pa.array([value in used for value in _comparable(array.dictionary)], pa.bool_())
        some = array.dictionary.filter(mask)
        self._whole.setdefault(tuple(_comparable(some)), {})[key] = array.dictionary
        return _with_categories(table, key, some)

    def widened(self, table: Any) -> Any:
        """The table with all categories in the columns that were narrowed, also if renamed."""
        for field in table.schema:
            if is_ordered(field.type):
                some = tuple(_comparable(table[field.name].chunk(0).dictionary))
                named = self._whole.get(some, {})
                if field.name in named or (some and named):
                    whole = named.get(field.name, next(iter(named.values())))
                    table = _with_categories(table, field.name, whole)
        return table


def _with_categories(table: Any, name: str, categories: Any) -> Any:
    array = table[name].combine_chunks()
    places = {value: place for place, value in enumerate(_comparable(categories))}
    move = pa.array([places.get(value) for value in _comparable(array.dictionary)], pa.int32())
    array = pa.DictionaryArray.from_arrays(move.take(array.indices), categories, ordered=True)
    field = table.field(name).with_type(array.type)
    return table.set_column(table.column_names.index(name), field, array)


def have_own_order(column: Any) -> bool:
    """Whether a column's categories are in another order than that of their values."""
    return not all(_is_ascending(_comparable(array.dictionary)) for array in column.chunks)


def decoded(column: Any) -> Any:
    """Decode a dictionary column into its values; `cast` cannot do this for every type."""
    arrays = [array.dictionary_decode() for array in column.chunks]
    return pa.chunked_array(arrays, column.type.value_type)


def _comparable(categories: Any) -> list[Any]:
    values = categories.to_pylist()
    return [tuple(value.values()) if isinstance(value, dict) else value for value in values]


def _is_within(some: list[Any], every: list[Any]) -> bool:
    rest = iter(every)
    return all(value in rest for value in some)


def _is_ascending(values: list[Any]) -> bool:
    return None not in values and all(one < other for one, other in pairwise(values))
