"""Detects a join whose keys can never match because their types differ, as "7" and 7 do.

Such keys are sent to different partitions.

Every partition has every table, even without rows, so each task that reads them can tell.
"""

from collections.abc import Callable, Sequence
from datetime import date
from numbers import Number
from typing import Any

from peerdisco.dataflow.errors import BadRecord
from peerdisco.spec.reports.warning_texts import KEYS_APART

TEXT, NUMBERS, TIMES = "text", "numbers", "times"
REMEDY = "convert them to one type in the map, or in the stage that writes them"

type _Kinds = tuple[str, ...]
"""The kind of each key column; empty where it is unknown."""


class KeyKinds:
    """Checks that the key types of the tables or pairs that a task reads can match each other.

    Args:
        is_strict: Whether tables with mismatched keys fail the task. Otherwise they cause a
            warning, because the tables may be unrelated.
    """

    def __init__(self, warn: Callable[[str], None], *, is_strict: bool) -> None:
        self._warn = warn
        self._is_strict = is_strict
        self._tables: dict[tuple[str, str, _Kinds], str] = {}
        self._of_pairs: set[str] = set()

    def add_table(self, table: Any, keys: Sequence[str], name: str, join: str = "") -> None:
        """Check that a table's key types can match those of the other tables in its join.

        A mismatch raises BadRecord in strict mode, and otherwise causes a warning.
        """
        kinds = tuple(_column_kind(table[key]) for key in keys)
        if not kinds or (join, name, kinds) in self._tables:
            return
        columns = ", ".join(f"{key} ({table[key].type})" for key in keys)
        described = f"the table {name!r} has the keys {columns}"
        for (its_join, other, its_kinds), its_words in self._tables.items():
            if its_join == join and other != name and not _may_match(kinds, its_kinds):
                remedy = REMEDY if len(kinds) == len(its_kinds) else "give both as many keys"
                message = f"{KEYS_APART}: {', but '.join(sorted([its_words, described]))}; {remedy}"
                if self._is_strict:
                    raise BadRecord(message)
                self._warn(message)
        self._tables[join, name, kinds] = described

    def add_pairs(self, keys: Sequence[Any]) -> None:
        """Check the types of a batch's first and last keys against the keys seen so far.

        A mix of types causes only a warning, because it may be intended.
        """
        self._of_pairs.update(filter(None, map(_value_kind, [*keys[:1], *keys[-1:]])))
        if len(self._of_pairs) > 1:
            kinds = " and ".join(sorted(self._of_pairs))
            self._warn(f"{KEYS_APART}: the keys are {kinds}, and '7' is not 7; {REMEDY}")


def _may_match(left: _Kinds, right: _Kinds) -> bool:
    pairs = zip(left, right, strict=False)
    return len(left) == len(right) and all(a == b or not a or not b for a, b in pairs)


def _column_kind(column: Any) -> str:
    from pyarrow import types

    kind = column.type.value_type if types.is_dictionary(column.type) else column.type
    is_guessed = column.null_count == len(column) and (len(column) or types.is_floating(kind))
    if is_guessed:  # pandas takes a column without values for floats
        return ""
    if types.is_temporal(kind):
        return TIMES
    if types.is_primitive(kind) or types.is_decimal(kind):
        return "" if types.is_null(kind) else NUMBERS
    return TEXT if str(kind).removeprefix("large_").startswith(("string", "binary")) else ""


def _value_kind(key: Any) -> str:
    if isinstance(key, str | bytes):
        return TEXT
    return NUMBERS if isinstance(key, Number) else TIMES if isinstance(key, date) else ""
