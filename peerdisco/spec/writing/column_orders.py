"""Detects that the tasks of a job have written their result columns in different orders.

Pure: it does no I/O and reads no clock.

A client that reads all results matches columns by name (`ColumnOrder`). A task of a following job
reads only one part, so the fields of its pairs would follow the column order of that part.
"""

import zlib
from collections.abc import Iterable, Sequence

ORDERS_MAX = 16
"""The most tables whose orders are compared, for each task and for each job."""
NAMES_LENGTH_MAX = 100

type Order = tuple[str, int]
"""A string that identifies a table, and a checksum of the order of its value columns."""


def order_of(name: str, keys: Sequence[str], columns: Sequence[str]) -> Order:
    """Summarize a table's column order, so that the orders of tasks can be compared.

    Returns a string that identifies the table, and a checksum of the order of its non-key columns.
    """
    values = [column for column in columns if column not in keys]
    names = ", ".join(sorted(values))
    if len(names) > NAMES_LENGTH_MAX:
        names = f"{names[:NAMES_LENGTH_MAX]}... ({zlib.crc32(names.encode()):x})"
    table = f" of {name!r:.{NAMES_LENGTH_MAX}}" if name else ""
    return names + table, zlib.crc32(repr(values).encode())


def order_warnings(first: dict[str, int], orders: Iterable[Order]) -> list[str]:
    """Return a warning for each table whose column order differs from the first one seen.

    `first` maps each table to its first order. New tables are added to it.
    """
    warnings = []
    for columns, order in orders:
        if len(first) < ORDERS_MAX:
            first.setdefault(columns, order)
        if first.get(columns, order) != order:
            warnings.append(
                f"tasks have yielded the columns {columns} in different orders, so another job "
                "that reads these results as pairs gets their fields mixed up: yield the columns "
                "in one order, or read them with arrow_reader"
            )
    return warnings
