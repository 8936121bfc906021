"""Converts keys, columns and Parquet statistics to one form, in which they compare as in SQL.

Strings become their UTF-8 bytes, because a truncated statistic need not be valid UTF-8. Dates
become day numbers, because a table may contain years that Python's dates cannot represent.
"""

import datetime as dt
from numbers import Integral
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.errors import shown
from peerdisco.errors import BadQuery

type Key = str | bytes | int | dt.date
Comparable = Any
"""A key as bytes or as an integer. All keys of one table have the same form."""

_EPOCH = dt.date(1970, 1, 1).toordinal()
_PYTHON_TYPES = {pa.string(): str, pa.binary(): bytes, pa.date32(): dt.date}
_PARQUET_TYPES: dict[type, set[tuple[str, str]]] = {
    str: {("BYTE_ARRAY", "STRING")},
    bytes: {("BYTE_ARRAY", "NONE"), ("FIXED_LEN_BYTE_ARRAY", "NONE")},
    int: {("INT32", "NONE"), ("INT32", "INT"), ("INT64", "NONE"), ("INT64", "INT")},
    dt.date: {("INT32", "DATE")},
}
"""The physical and logical types whose statistics are known to be ordered like the keys."""


class KeyColumn:
    """The key column of a table. The constructor raises BadQuery for an unsupported type.

    Attributes:
        python_type: The type of the keys, or None if the column has no type and no values yet.
        arrow_type: The Arrow type of the comparable keys.
    """

    def __init__(self, field: pa.Field) -> None:
        self.field = field
        kind = field.type
        self.python_type: type | None = (
            int if pa.types.is_integer(kind) else _PYTHON_TYPES.get(kind)
        )
        if self.python_type is None and not pa.types.is_null(kind):
            raise BadQuery(
                f"the key column {field.name!r} is {kind}, but keys must be strings, bytes, "
                "integers or dates: convert the column with with_columns, and write the table again"
            )
        self.arrow_type = {pa.string(): pa.binary(), pa.date32(): pa.int32()}.get(kind, kind)

    def convert(self, key: object) -> Comparable:
        """Return a user's key in comparable form. Raises TypeError for a key of another type."""
        if isinstance(key, str) and self.python_type in (str, None):
            return key.encode(errors="surrogatepass")
        if isinstance(key, bytes) and self.python_type in (bytes, None):
            return bytes(key)
        if not isinstance(key, bool | dt.datetime):
            if isinstance(key, Integral) and self.python_type in (int, None):
                return int(key)
            if isinstance(key, dt.date) and self.python_type in (dt.date, None):
                return key.toordinal() - _EPOCH
        expected = self.python_type.__name__ if self.python_type else "str, bytes, int or date"
        raise TypeError(
            f"the keys of the column {self.field.name!r} have the type {expected}; got "
            f"{shown(key)} of the type {type(key).__name__}"
        )

    def limits(self) -> tuple[Comparable, Comparable | None]:
        """Return the column's smallest possible key, and an exclusive upper limit if it has one."""
        if not pa.types.is_integer(self.arrow_type):
            return b"", None
        count = 1 << self.arrow_type.bit_width
        least = -count // 2 if pa.types.is_signed_integer(self.arrow_type) else 0
        return least, least + count

    def is_comparable(self, column: Any) -> bool:
        """Return True if the statistics of a file's key column can be compared with keys."""
        comparable = _PARQUET_TYPES[self.python_type] if self.python_type else set()
        return (column.physical_type, column.logical_type.type) in comparable

    def read_bounds(self, statistics: Any) -> tuple[Comparable, Comparable] | None:
        """Return the minimum and maximum in a result of `trusted_statistics`, which may be None."""
        if statistics is None:
            return None
        if self.python_type is int:  # The raw form of a large unsigned integer is negative.
            return statistics.min, statistics.max
        return statistics.min_raw, statistics.max_raw


def successor(key: Comparable) -> Comparable:
    """Return the smallest key that is greater than `key`."""
    return key + b"\0" if isinstance(key, bytes) else key + 1
