"""How well a node's blobs are replicated, as far as it knows: pure.

Repair records here how many nodes have each blob that it checks, and every copy that it sends. So a
node knows how many machines can be lost without losing any of its blobs.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.repair.backlog import RepairProgress

CHECKED_MAX = 1000
SCARCE_MAX = 100_000
"""Maximum number of blobs with few copies that are remembered."""


class ScarceBlobs:
    """Blobs with few copies: no more than half of those wanted.

    The cluster tolerates the loss of a minority of a replica set. Blobs with more copies survive
    that; these may not.
    """

    def __init__(self) -> None:
        self._copies: dict[str, int] = {}
        self._scarce: dict[int, dict[str, None]] = {}
        """Blobs by the number of their copies."""

    def note(self, blob: str, copies: int, wanted: int) -> bool:
        """Record a blob's number of copies if it is scarce; False if there is no room for it."""
        self._forget(blob)
        if copies > wanted // 2:
            return True
        if len(self._copies) >= SCARCE_MAX:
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
        self._rarest = ScarceBlobs()

    def scan_begins(self, now: float, since: int) -> None:
        """Record that a scan of all blobs begins, under the placement of the epoch `since`."""
        self._scanning, self._checked = True, 0
        self._began, self._passed, self._next_since = now, 0.0, since
        self._overflowed = False

    def scan_passes(self, blob: str, count: int) -> None:
        """Record `count` more checked blobs, up to `blob`, whose hash shows the scan's progress."""
        self._checked += count
        self._passed = (partition_of_blob(blob) + 1) / PARTITIONS

    def scan_ends(self) -> None:
        """Record the end of a scan; it counts for its placement unless scarce blobs overflowed."""
        self._scanning = False
        if not self._overflowed:
            self._since = self._next_since

    def note(self, blob: str, copies: int, wanted: int) -> None:
        if not self._rarest.note(blob, copies, wanted):
            self._overflowed = True

    def sent(self, blob: str, wanted: int) -> None:
        """Record that one more node has a copy of the blob."""
        copies = self._rarest.copies(blob)
        if copies is not None:
            self.note(blob, copies + 1, wanted)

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
        fewest = [copies for copies in (self._rarest.fewest(matters), lost) if copies]
        return msgspec.structs.replace(
            progress,
            walking=self._scanning,
            checked=self._checked,
            since=self._since,
            fewest=min(fewest, default=0),
            walk_s=left_s,
        )
