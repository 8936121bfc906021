"""Counters as tasks report them, their limits, and their compact form in a job's state. Pure.

Functions count with `peerdisco/functions/counters.py`. A task's counters belong to its outcome, so
they are replaced, cached and resumed with its outputs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from peerdisco_common.codec import decode, encode

Counters = tuple[tuple[str, int], ...]

NAMES_MAX = 100
"""The most counters of one task, and of one stage."""
NAME_CHARACTERS_MAX = 100
OTHERS = "(other counters)"
"""Sums up the counters for whose names a stage has no room."""
INTERNAL = "\0"
"""Begins the names of peerdisco's own counters, which users neither see nor can write."""
STEP = f"{INTERNAL}step "
"""Begins the counters of a query's operators. The operator's number and a fact follow."""
ROWS = "rows"
BROADCAST, SHUFFLE, ONE_TASK = JOIN_METHODS = "broadcast", "shuffle", "one task"
"""The facts: an operator's output rows, and the tasks that have run a join in each way."""
SPREAD = f"{INTERNAL}spread"
"""Counts the tasks of a query that have spread their calls over other slots."""


def step_counts(counters: Iterable[tuple[str, int]]) -> dict[str, int]:
    """Return the counters of a query's operators, under names such as `3 rows`."""
    return {name.removeprefix(STEP): count for name, count in counters if name.startswith(STEP)}


def summed(counters: Iterable[tuple[str, int]]) -> dict[str, int]:
    """The sum for each name, sorted by name."""
    sums: dict[str, int] = {}
    for name, count in sorted(counters):
        sums[name] = sums.get(name, 0) + count
    return sums


def visible(counters: Iterable[tuple[str, int]]) -> dict[str, int]:
    """The sums that users see."""
    return summed(one for one in counters if not one[0].startswith(INTERNAL))


def has_room(names: Sequence[str]) -> bool:
    """Whether a user's counter can be added to those with these names."""
    return len(names) < NAMES_MAX or sum(not one.startswith(INTERNAL) for one in names) < NAMES_MAX


def packed(names: tuple[str, ...], counters: Counters) -> tuple[tuple[str, ...], bytes]:
    """Return a stage's names with the new ones, and a task's counters by their places among them.

    A stage may have 100,000 tasks, so it stores each name once.
    """
    counts: dict[int, int] = {}
    for given, count in counters:
        name = given if given in names or given.startswith(INTERNAL) or has_room(names) else OTHERS
        names += () if name in names else (name,)
        place = names.index(name)
        counts[place] = counts.get(place, 0) + count
    return names, encode(counts) if counts else b""


def unpacked(data: bytes) -> dict[int, int]:
    """A task's counts by the places of their names."""
    return decode(data, dict[int, int]) if data else {}


def named(names: Sequence[str], counts: dict[int, int]) -> Counters:
    """Give counts the names that a stage has at their places."""
    return tuple((names[place], count) for place, count in sorted(counts.items()))
