"""Defines the counters that tasks report, their limits, and their compact encoding.

A job's state stores counters in that encoding. Pure: it does no I/O and reads no clock.

Functions count with `peerdisco/functions/counters.py`. A task's counters belong to its outcome, so
they are replaced, cached and resumed with its outputs.
"""

from collections.abc import Iterable, Sequence

from peerdisco_common.codec import decode, encode

Counters = tuple[tuple[str, int], ...]

NAMES_MAX = 100
"""The most counters of one task, and of one stage."""
NAME_CHARACTERS_MAX = 100
OTHERS = "(other counters)"
"""The name of the counter that collects all counts beyond a stage's limit on names."""
INTERNAL = "\0"
"""The prefix of peerdisco's internal counters, which users can neither see nor change."""
STEP = f"{INTERNAL}step "
"""The prefix of a query operator's counters. The operator's number and a statistic follow."""
ROWS = "rows"
TIME = "microseconds"
BROADCAST, SHUFFLE, ONE_TASK = JOIN_METHODS = "broadcast", "shuffle", "one task"
"""The join methods. An operator counts how many tasks have used each method."""
ROWS_DIVIDED = f"{INTERNAL}rows divided"
ROWS_TAKEN = f"{INTERNAL}rows taken"
"""Count the rows that a stage has sent to a parallel step, and that this step has received."""
DECODED_BYTES = f"{INTERNAL}decoded bytes"
"""Counts the size in memory of the tables that a stage has sent to the next stage."""
BUSY = f"{INTERNAL}busy "
"""Precedes the name of a step that could be parallel. A running task reports its seconds there."""


def step_counts(counters: Iterable[tuple[str, int]]) -> dict[str, int]:
    """Return the counters of a query's operators.

    Each name consists of the operator's number and what is counted, as in `3 rows`.
    """
    return {name.removeprefix(STEP): count for name, count in counters if name.startswith(STEP)}


def sum_counters(counters: Iterable[tuple[str, int]]) -> dict[str, int]:
    """Return the total count for each counter name, sorted by name."""
    sums: dict[str, int] = {}
    for name, count in sorted(counters):
        sums[name] = sums.get(name, 0) + count
    return sums


def sum_user_counters(counters: Iterable[tuple[str, int]]) -> dict[str, int]:
    """Return the total for each counter name, excluding peerdisco's internal counters."""
    return sum_counters(counter for counter in counters if not counter[0].startswith(INTERNAL))


def has_room(names: Sequence[str]) -> bool:
    """Return True if another user counter can be added without exceeding `NAMES_MAX`."""
    return (
        len(names) < NAMES_MAX or sum(not name.startswith(INTERNAL) for name in names) < NAMES_MAX
    )


def pack_counters(names: tuple[str, ...], counters: Counters) -> tuple[tuple[str, ...], bytes]:
    """Encode a task's counters compactly, using indexes into its stage's list of counter names.

    Return the list, extended by any new names, and the encoded counters.

    A stage may have 100,000 tasks, so it stores each name once.
    """
    counts: dict[int, int] = {}
    for given, count in counters:
        name = given if given in names or given.startswith(INTERNAL) or has_room(names) else OTHERS
        if name not in names:
            names += (name,)
        place = names.index(name)
        counts[place] = counts.get(place, 0) + count
    return names, encode(counts) if counts else b""


def unpack_counters(data: bytes) -> dict[int, int]:
    """Decode a task's packed counters into a mapping from name indexes to counts."""
    return decode(data, dict[int, int]) if data else {}


def name_counters(names: Sequence[str], counts: dict[int, int]) -> Counters:
    """Convert counts that are keyed by indexes into `names` to (name, count) pairs."""
    return tuple((names[place], count) for place, count in sorted(counts.items()))
