"""Records that a task keeps as they came, and what is said when one of them cannot be stored.

They are stored long after their function yielded them. So that its author finds the one that is to
blame, an error names its number, its key and its value. Next: `collect.py`.
"""

from __future__ import annotations

import pickle
from bisect import bisect_right
from typing import Any

from peerdisco.dataflow.errors import BadRecord, shown

TRIED_BYTES_MAX = 1 << 20
"""Larger objects are not read back on trial: the task might have no memory for two."""


class Kept:
    """Columns of records with their numbers among all that a task has produced.

    Attributes:
        keys: Their keys, as they came.
        values: Likewise.
    """

    def __init__(self, tried: dict[type, None] | None = None) -> None:
        self.keys: list[Any] = []
        self.values: list[Any] = []
        self._starts: list[int] = []
        self._numbers: list[int] = []
        self._tried = {} if tried is None else tried

    def emptied(self) -> Kept:
        """One like this, without records."""
        return Kept(self._tried)

    def add(self, keys: list[Any], values: list[Any], number: int) -> None:
        """Keep more records, of which the first has this number.

        Raises BadRecord for one that could be stored, but not be read again.
        """
        self._starts.append(len(self.keys))
        self._numbers.append(number)
        self.keys += keys
        self.values += values
        for column in (keys, values):
            if not self._tried.keys() >= set(map(type, column)):
                self._try(column)

    def _try(self, column: list[Any]) -> None:
        """Read back the first object of each class. A class that cannot do it never can."""
        for part in column:
            if type(part) not in self._tried:
                self._tried[type(part)] = None
                _read_back(part)

    def blamed(self, error: BadRecord) -> BadRecord:
        """The error with the record that it is about, if that is one of these."""
        for index, (key, value) in enumerate(zip(self.keys, self.values, strict=True)):
            if error.part is key or error.part is value:
                chunk = bisect_right(self._starts, index) - 1
                number = self._numbers[chunk] + index - self._starts[chunk]
                return BadRecord(f"record {number}, {shown((key, value))}: {error}", error.part)
        return error


def _read_back(part: object) -> None:
    try:
        pickled = pickle.dumps(part, 5)
    except Exception:
        return  # The code that stores it knows more ways, or reports what is wrong.
    if len(pickled) > TRIED_BYTES_MAX:
        return
    try:
        pickle.loads(pickled)  # noqa: S301 - it was written just now
    except Exception as error:
        raise BadRecord(
            f"a {type(part).__qualname__} can be pickled, but not unpickled "
            f"({type(error).__name__}: {error})",
            part,
        ) from error
