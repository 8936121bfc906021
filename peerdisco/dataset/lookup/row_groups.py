"""Finds the row groups that may contain given keys, by binary search in their statistics."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from operator import attrgetter
from statistics import median_high
from typing import NamedTuple

from peerdisco.dataset.lookup.keys import Comparable, successor

PROBES_MAX = 32
"""The number of keys from which the cost of a typical lookup is estimated."""

Interval = tuple[Comparable, Comparable | None]
"""A first key, and an exclusive end or None."""
_LEAST, _MOST = attrgetter("least"), attrgetter("most")


class RowGroup(NamedTuple):
    """One row group of a table. Row groups sort in the order of the table's rows.

    Attributes:
        part: The position of the group's file in the table.
        number: The position of the group in that file.
        first_row: The position of the group's first row in that file.
        least: A lower bound of the group's keys. Both bounds are None if they are unknown.
        most: An upper bound of the group's keys.
    """

    part: int
    number: int
    first_row: int
    rows: int
    least: Comparable = None
    most: Comparable = None


class RowGroupIndex:
    """The row groups of a table, arranged in chains in which both bounds ascend.

    The groups that overlap an interval are adjacent in each chain, so two binary searches find
    them. A sorted table has one chain, and each sorted append adds at most one more.
    """

    def __init__(self, groups: Sequence[RowGroup]) -> None:
        self._unbounded = [group for group in groups if group.least is None]
        bounded = sorted(
            (group for group in groups if group.least is not None), key=attrgetter("least", "most")
        )
        self._probes = [group.least for group in bounded[:: len(bounded) // PROBES_MAX + 1]]
        self._chains: list[list[RowGroup]] = []  # in the order of their last upper bounds
        for group in bounded:
            if place := bisect_right(self._chains, group.most, key=lambda chain: chain[-1].most):
                self._chains[place - 1].append(group)
            else:
                self._chains.insert(0, [group])

    def find(self, intervals: Sequence[Interval]) -> list[RowGroup]:
        """Return the groups that may overlap any of the ascending intervals, in table order."""
        found = list(self._unbounded) if intervals else []
        for chain in self._chains:
            end = 0
            for start, stop in intervals:
                begin = bisect_left(chain, start, end, key=_MOST)
                end = len(chain) if stop is None else bisect_left(chain, stop, begin, key=_LEAST)
                found += chain[begin:end]
        return sorted(found)

    def estimate_cost(self) -> tuple[int, int]:
        """Return the number of row groups, and of rows, that a typical key's lookup must search.

        Groups that end with the key do not count, since a frequent key fills many of them even in
        a sorted table.
        """
        costs = [
            _measure(group for group in self.find([(key, successor(key))]) if group.most != key)
            for key in self._probes
        ]
        groups, rows = zip(*costs or [_measure(self._unbounded)], strict=True)
        return median_high(groups), median_high(rows)


def _measure(groups: Iterable[RowGroup]) -> tuple[int, int]:
    rows = [group.rows for group in groups]
    return len(rows), sum(rows)
