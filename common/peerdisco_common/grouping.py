"""Collects values into lists by key. Keys and values keep the order in which they appear.

Pure: it does no I/O and reads no clock.
"""

from collections.abc import Callable, Iterable


def group_pairs[K, V](pairs: Iterable[tuple[K, V]]) -> dict[K, list[V]]:
    """Return the values of the `(key, value)` pairs for each key."""
    groups: dict[K, list[V]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups


def group_by[K, V](values: Iterable[V], key: Callable[[V], K]) -> dict[K, list[V]]:
    """Return the values for each result of `key`."""
    return group_pairs((key(value), value) for value in values)
