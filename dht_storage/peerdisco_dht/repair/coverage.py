"""How well a node's blobs are replicated, as far as it knows: pure.

Repair records here how many nodes have each blob that it checks, and every copy that it sends. So a
node knows how many machines can be lost without losing any of its blobs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain, islice

import msgspec

from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.repair.backlog import RepairProgress

CHECKED_MAX = 1000
SCARCE_MAX = 100_000
"""Maximum number of blobs that are remembered for each number of copies."""
NAMED_MAX = 3


class ScarceBlobs:
    """Blobs that lack copies, and have at most half of them or as many as nodes may be lost."""

    def __init__(self) -> None:
        self._copies: dict[str, int] = {}
        self._scarce: dict[int, dict[str, None]] = {}
        """Blobs by the number of their copies."""

    def __iter__(self) -> Iterator[str]:
        """The blobs, the rarest first."""
        return chain.from_iterable(self._scarce[copies] for copies in sorted(self._scarce))

    def note(self, blob: str, copies: int, wanted: int, tolerated: int = 0) -> bool:
        """Record a blob's number of copies if it is scarce; False if there is no room for it."""
        self._forget(blob)
        if copies >= wanted or copies > max(wanted // 2, tolerated):
            return True
        if len(self._scarce.get(copies, ())) >= SCARCE_MAX:
            return False
        self._copies[blob] = copies
        self._scarce.setdefault(copies, {})[blob] = None
        return True

    def copies(self, blob: str) -> int | None:
        """How many nodes have a blob; None when it has enough copies."""
        return self._copies.get(blob)

    def fewest(self, matters: Callable[[str], bool]) -> int:
        """The copies of the rarest blob that `matters`, or 0; forgets blobs that do not matter.

        At most CHECKED_MAX are checked at a time; until the next call the others are assumed to
        matter.
        """
        unchecked = CHECKED_MAX
        for copies in sorted(self._scarce):
            while blobs := self._scarce[copies]:
                blob = next(iter(blobs))
                if not unchecked or matters(blob):
                    return copies
                unchecked -= 1
                self._forget(blob)
        return 0

    def _forget(self, blob: str) -> None:
        copies = self._copies.pop(blob, None)
        if copies is not None:
            del self._scarce[copies][blob]


class Coverage:
    """The progress of the scan of a node's blobs, and which of them have few copies."""

    def __init__(self) -> None:
        self._scanning = False
        self._checked = 0
        self._began = 0.0
        self._passed = 0.0
        self._next_since = 0
        self._since = 0
        self._overflowed = False
        self._unlisted = self._unlisted_before = 0
        """The fewest copies, above one, of blobs for which this scan or the last had no room."""
        self._rarest = ScarceBlobs()
        self._in_one_zone = ScarceBlobs()

    def scan_begins(self, now: float, since: int) -> None:
        """Record that a scan of all blobs begins, under the placement of the epoch `since`."""
        self._scanning, self._checked = True, 0
        self._began, self._passed, self._next_since = now, 0.0, since
        self._unlisted_before, self._unlisted = self._unlisted, 0
        self._overflowed = False

    def scan_passes(self, blob: str, count: int) -> None:
        """Record `count` more checked blobs, up to `blob`, whose hash shows the scan's progress."""
        self._checked += count
        self._passed = (partition_of_blob(blob) + 1) / PARTITIONS

    def scan_ends(self) -> None:
        """Record the end of a scan; it counts for its placement unless scarce blobs overflowed."""
        self._scanning, self._unlisted_before = False, 0
        if not self._overflowed:
            self._since = self._next_since

    def note(self, blob: str, copies: int, wanted: int, tolerated: int = 0) -> None:
        """Record how many nodes have a blob, in a cluster that may lose `tolerated` nodes."""
        if self._rarest.note(blob, copies, wanted, tolerated):
            return
        if copies == 1:
            self._overflowed = True
        else:
            self._unlisted = min(copies, self._unlisted or copies)

    def note_zones(self, blob: str, zones: int, wanted: int) -> None:
        """Record how many zones have a blob, and how many should."""
        if not self._in_one_zone.note(blob, zones, min(wanted, 2)):
            self._overflowed = True

    def is_at_risk(self, blob: str) -> bool:
        return bool(self._rarest.copies(blob) or self._in_one_zone.copies(blob))

    def at_risk(self) -> list[str]:
        """The blobs that are on too few nodes or in too few zones, the rarest first."""
        return list(dict.fromkeys(chain(self._rarest, self._in_one_zone)))

    def sent(self, blob: str, wanted: int, tolerated: int = 0) -> None:
        """Record that one more node has a copy of the blob."""
        copies = self._rarest.copies(blob)
        if copies is not None:
            self.note(blob, copies + 1, wanted, tolerated)

    def complete(
        self, progress: RepairProgress, now: float, matters: Callable[[str], bool], lost: int = 0
    ) -> RepairProgress:
        """Add the state of the scan, and the rarest blob's copies, to the backlog's progress.

        `lost` is how many nodes have the rarest blob that this node has lost, 0 when none is rare.
        Blobs that no longer matter are forgotten.
        """
        left_s = 0.0
        if self._scanning:
            left_s = (now - self._began) * (1 / self._passed - 1) if self._passed else -1.0
        counts = (self._rarest.fewest(matters), lost, self._unlisted, self._unlisted_before)
        return msgspec.structs.replace(
            progress,
            walking=self._scanning,
            checked=self._checked,
            since=self._since,
            fewest=min(filter(None, counts), default=0),
            walk_s=left_s,
            scarce=tuple(filter(matters, islice(self._rarest, NAMED_MAX))),
            needs_zone=bool(self._in_one_zone.fewest(matters)),
        )
