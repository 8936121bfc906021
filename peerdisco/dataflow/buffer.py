"""Buffers a task's records, so that an error can name the record that caused it.

Pure: it does no I/O and reads no clock.

Records are stored long after their function yielded them, so an error names the record's number,
key and value. `collect.py` uses this buffer.
"""

import pickle
from bisect import bisect_right
from typing import Any

from peerdisco import native
from peerdisco.dataflow.errors import BadRecord, shown

ROUND_TRIP_BYTES_MAX = 1 << 20
"""Larger objects are not test-unpickled: the task might lack the memory for a second copy."""


class RecordBuffer:
    """A buffer of keys and values in arrival order.

    It also remembers each record's position among all of the task's records.
    """

    def __init__(self, checked: dict[type, None] | None = None) -> None:
        self.keys: list[Any] = []
        self.values: list[Any] = []
        self._starts: list[int] = []
        self._numbers: list[int] = []
        self._checked_types = {} if checked is None else checked

    def emptied(self) -> RecordBuffer:
        """Return a new, empty buffer that shares this buffer's set of checked types."""
        return RecordBuffer(self._checked_types)

    def add(self, keys: list[Any], values: list[Any], number: int) -> None:
        """Append records. `number` is the position of the first one among the task's records.

        Raises BadRecord for one that can be pickled but not unpickled.
        """
        self._starts.append(len(self.keys))
        self._numbers.append(number)
        self.keys += keys
        self.values += values
        for column in (keys, values):
            if not self._checked_types.keys() >= native.types_of(column):
                self._check_new_types(column)

    def _check_new_types(self, column: list[Any]) -> None:
        """Check that the first object of each new class survives pickling and unpickling.

        That object serves as a sample for its whole class.
        """
        for part in column:
            if type(part) not in self._checked_types:
                self._checked_types[type(part)] = None
                _round_trip(part)

    def with_record(self, error: BadRecord) -> BadRecord:
        """Return the error with the offending record added, if that record is in this buffer."""
        for index, (key, value) in enumerate(zip(self.keys, self.values, strict=True)):
            if error.part is key or error.part is value:
                chunk = bisect_right(self._starts, index) - 1
                number = self._numbers[chunk] + index - self._starts[chunk]
                return BadRecord(f"record {number}, {shown((key, value))}: {error}", error.part)
        return error


def _round_trip(part: object) -> None:
    try:
        pickled = pickle.dumps(part, 5)
    except Exception:
        return  # The writer falls back to cloudpickle, or reports the error.
    if len(pickled) > ROUND_TRIP_BYTES_MAX:
        return
    try:
        pickle.loads(pickled)  # noqa: S301 - it was written just now
    except Exception as error:
        raise BadRecord(
            f"a {type(part).__qualname__} can be pickled, but not unpickled "
            f"({type(error).__name__}: {error})",
            part,
        ) from error
