"""Pure bookkeeping of how well this node's blobs are replicated.

Repair records here how many nodes have each blob that it checks or sends. So the node knows how
many further machines could fail before one of its blobs is lost.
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
    """Tracks the blobs that have dangerously few copies.

    A blob is tracked if it has at most half of its wanted copies. A blob with more is tracked if a
    copy is missing, and the node failures that the cluster should survive could destroy the rest.
    """

    def __init__(self) -> None:
        self._copies: dict[str, int] = {}
        self._scarce: dict[int, dict[str, None]] = {}
        """Blobs by the number of their copies."""

    def __iter__(self) -> Iterator[str]:
        """Iterate over the blob IDs, starting with those that have the fewest copies."""
        return chain.from_iterable(self._scarce[copies] for copies in sorted(self._scarce))

    def note(self, blob: str, copies: int, wanted: int, tolerated: int = 0) -> bool:
        """Record a blob's number of copies, and track the blob if it has dangerously few.

        The blob has `copies` copies, and should have `wanted`.

        Returns False if the blob should be tracked, but too many blobs are tracked already.
        """
        self.forget(blob)
        if copies >= wanted or copies > max(wanted // 2, tolerated):
            return True
        if len(self._scarce.get(copies, ())) >= SCARCE_MAX:
            return False
        self._copies[blob] = copies
        self._scarce.setdefault(copies, {})[blob] = None
        return True

    def copies(self, blob: str) -> int | None:
        """Return the number of copies of an under-replicated blob, or None if it is not tracked."""
        return self._copies.get(blob)

    def fewest(self, matters: Callable[[str], bool]) -> int:
        """Return the lowest number of copies among the tracked blobs, or 0 if there are none.

        Blobs for which `matters` returns False are dropped first, up to CHECKED_MAX per call.
        """
        unchecked = CHECKED_MAX
        for copies in sorted(self._scarce):
            while blobs := self._scarce[copies]:
                blob = next(iter(blobs))
                if not unchecked or matters(blob):
                    return copies
                unchecked -= 1
                self.forget(blob)
        return 0

    def forget(self, blob: str) -> None:
        copies = self._copies.pop(blob, None)
        if copies is not None:
            del self._scarce[copies][blob]


class Coverage:
    """Tracks the progress of repair's scan of this node's blobs, and which blobs are at risk."""

    def __init__(self) -> None:
        self._scanning = False
        self._checked = 0
        self._began = 0.0
        self._passed = 0.0
        self._next_since = 0
        self._since = 0
        self._overflowed = False
        self._unlisted = 0
        """The fewest copies, above one, among scarce blobs that this scan had no room to track."""
        self._unlisted_before = 0
        """The same for the previous scan, while the current one is running."""
        self._rarest = ScarceBlobs()
        self._in_one_zone = ScarceBlobs()

    def begin_scan(self, now: float, since: int) -> None:
        """Record that a scan of all local blobs begins.

        `since` is the layout version at which data was last reassigned to nodes.
        """
        self._scanning = True
        self._checked = 0
        self._began = now
        self._passed = 0.0
        self._next_since = since
        self._unlisted_before = self._unlisted
        self._unlisted = 0
        self._overflowed = False

    def advance_scan(self, blob: str, count: int) -> None:
        """Record that the scan has checked `count` more blobs, and has reached the ID `blob`."""
        self._checked += count
        self._passed = (partition_of_blob(blob) + 1) / PARTITIONS

    def end_scan(self) -> None:
        """Record that the scan of all blobs has ended.

        The scan counts as incomplete if it found more endangered blobs than can be tracked.
        """
        self._scanning = False
        self._unlisted_before = 0
        if not self._overflowed:
            self._since = self._next_since

    def note(self, blob: str, copies: int, wanted: int, tolerated: int = 0) -> None:
        """Record that `blob` has `copies` of `wanted` copies.

        `tolerated` is the number of node failures that the cluster should survive.
        """
        if self._rarest.note(blob, copies, wanted, tolerated):
            return
        if copies == 1:
            self._overflowed = True
        else:
            self._unlisted = min(copies, self._unlisted or copies)

    def forget(self, blob: str) -> None:
        """Stop tracking a blob, because this node no longer has a copy that needs repair."""
        self._rarest.forget(blob)
        self._in_one_zone.forget(blob)

    def note_zones(self, blob: str, zones: int, wanted: int) -> None:
        """Record how many zones have a blob, and how many should."""
        if not self._in_one_zone.note(blob, zones, min(wanted, 2)):
            self._overflowed = True

    def is_at_risk(self, blob: str) -> bool:
        return bool(self._rarest.copies(blob) or self._in_one_zone.copies(blob))

    def list_at_risk(self) -> list[str]:
        """Return the blobs that are on too few nodes or in too few zones, most endangered first."""
        return list(dict.fromkeys(chain(self._rarest, self._in_one_zone)))

    def complete(
        self, progress: RepairProgress, now: float, matters: Callable[[str], bool], lost: int = 0
    ) -> RepairProgress:
        """Return a copy of `progress` that includes the scan's state and the blobs at risk.

        `lost` is the fewest remaining copies of any blob that this node has lost, or 0 if it has
        lost none. Blobs for which `matters` returns False are no longer tracked.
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
