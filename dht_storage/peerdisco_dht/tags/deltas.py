"""Computes and applies the differences between versions of a tag. See `head.Delta`."""

from collections.abc import Sequence

from peerdisco_dht.pacing import in_steps
from peerdisco_dht.tags.messages import Range, Urls

RANGES_MAX = 8192
"""If a difference needs more ranges than this, as after a shuffle, the full list is kept."""


async def subtract(old: Sequence[Urls], new: Sequence[Urls]) -> tuple[list[Urls], list[Range]]:
    """Compute the difference that reconstructs the entries `old` from the entries `new`.

    Returns two values. The first is the list `removed` of the entries that only `old` has. The
    second lists the slices of `removed + new` that reproduce `old` when they are concatenated.
    """
    unmatched: dict[Urls, list[int]] = {}
    async for position in in_steps(reversed(range(len(new)))):
        unmatched.setdefault(new[position], []).append(position)
    removed: list[Urls] = []
    sources: list[tuple[bool, int]] = []
    async for entry in in_steps(old):
        if positions := unmatched.get(entry):
            sources.append((True, positions.pop()))
        else:
            sources.append((False, len(removed)))
            removed.append(entry)
    ranges: list[Range] = []
    async for is_in_new, index in in_steps(sources):
        position = index + len(removed) if is_in_new else index
        # Extend the previous range if this entry directly follows it.
        start = ranges.pop()[0] if ranges and ranges[-1][1] == position else position
        ranges.append((start, position + 1))
    return removed, ranges


class Rewinder:
    """Reconstructs an earlier version of a tag's entries by undoing one change at a time.

    An append is undone in constant time, without copying the entries.
    """

    def __init__(self, entries: Sequence[Urls]) -> None:
        self._entries = entries
        self._window = range(len(entries))

    @property
    def entries(self) -> tuple[Urls, ...]:
        return tuple(self._entries[self._window.start : self._window.stop])

    def undo(self, removed: Sequence[Urls], ranges: Sequence[Range]) -> None:
        """Undo one change to a tag's entries.

        `removed` lists the entries that the change removed. The earlier version consists of the
        slices `ranges` of the list `[*removed, *current entries]`.
        """
        if not removed and len(ranges) == 1:
            self._window = self._window[slice(*ranges[0])]
            return
        source = (*removed, *self.entries)
        self._entries = [entry for start, stop in ranges for entry in source[start:stop]]
        self._window = range(len(self._entries))
