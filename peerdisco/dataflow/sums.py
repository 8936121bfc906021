"""The addition that `sum_reduce`, `sum_combiner` and `SummingCollector` share.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Iterable
from decimal import Decimal
from typing import Any

BOOL_WARNING = (
    "if a key's only value is True or False, its sum is that boolean instead of 1 or 0: to count, "
    "yield int(flag)"
)


def add_up(sums: dict[Any, Any], records: Iterable[tuple[Any, Any]]) -> None:
    """Add each value to the sum of its key."""
    for key, value in records:
        if type(value) is int or type(value) is float:  # saves a call for the commonest types
            sums[key] = sums.get(key, 0) + value
        else:
            add_one(sums, key, value)


def add_one(sums: dict[Any, Any], key: Any, value: Any) -> None:
    """Add a value to the sum for its key.

    Most sums start at 0, because adding two NumPy booleans would compute a logical OR.
    """
    if key in sums:
        total = sums[key]
        sums[key] = (int(total) if type(total) is bool else total) + value
    elif isinstance(value, (bool, Decimal)):  # adding 0 would make 1 of True, and round a Decimal
        sums[key] = value
    else:
        try:
            sums[key] = 0 + value
        except Exception:  # what cannot be added to 0, such as a list, begins its own sum
            sums[key] = value
