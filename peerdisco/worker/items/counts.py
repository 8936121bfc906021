"""Records how each item of a map has changed the job's counters.

A retry or a resumed map can then count each item exactly once.

The counts follow a frame of results as a second pickle, which clients do not read.
"""

from itertools import zip_longest

from peerdisco.spec.reports.counters import Counters

type FrameCounts = tuple[list[str], list[tuple[int, ...]]]
"""The names of a task's counters, and their values before a frame's first item and after each.

Nothing is noted until the task has a counter, so the first rows may be missing.
"""


def counted_by(frame: FrameCounts, from_end: int) -> Counters:
    """Return the amounts that one item has added to the job's counters.

    `from_end` is the item's negative index in its frame of results: -1 is the last item.
    """
    names, rows = frame
    if len(rows) <= -from_end:
        return ()
    pairs = zip_longest(rows[from_end - 1], rows[from_end])
    return tuple(
        (name, after - (before or 0))
        for name, (before, after) in zip(names, pairs, strict=False)
        if after != before
    )


def roll_back(counts: dict[str, int], row: tuple[int, ...]) -> None:
    """Reset a task's counters to an earlier snapshot of their values."""
    earlier = dict(zip(counts, row, strict=False))
    counts.clear()
    counts.update(earlier)
