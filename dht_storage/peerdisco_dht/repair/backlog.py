"""The copies that a node has yet to send for repair, and its progress: pure.

Blobs with the fewest copies go first, then small ones. When too many wait, the least urgent are
dropped. No node is sent a copy that arrived after it was found missing, and a failed transfer is
repeated only after a pause.
"""

from __future__ import annotations

from bisect import bisect_left, insort

from msgspec import Struct

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import Message
from peerdisco_dht.ports import NodeId

BACKLOG_MAX = 100_000
"""Transfers that may wait."""
BACKOFF_S_MIN, BACKOFF_S_MAX = 0.5, 30.0
"""The pause after a failed transfer of a copy to a node; it doubles with each failure."""
REMEMBERED_MAX = 10_000
"""How many deliveries and failures are remembered; forgetting one costs a message or a copy."""

_Copy = tuple[str, NodeId]


class Transfer(Struct, frozen=True, order=True, gc=False):
    """One copy of one blob for one node. Transfers sort by urgency.

    Python's garbage collector skips transfers: walking a full backlog would block the event loop.

    Attributes:
        copies: How many nodes are known to have the blob.
        stand_in: The receiver replaces a full node of the replica set.
        asked: When the node was asked whether it has the blob.
    """

    copies: int
    size: int
    blob: str
    node: NodeId
    stand_in: bool = False
    asked: float = 0.0


class RepairProgress(Message, frozen=True, array_like=True):
    """The progress of one node's repair.

    Attributes:
        walking: Whether the node is scanning its blobs; those not reached are not counted yet.
        checked: Blobs checked by the current or last scan.
        blobs_left: Copies that it knows it has to send.
        bytes_left: The size of those copies.
        blobs_sent: Copies sent since it was last idle.
        bytes_sent: The size of the copies sent.
        bytes_per_s: The average speed since the repair was last idle.
        since: The epoch of the newest placement for which it has scanned all its blobs; -1 from an
            older version.
        fewest: The fewest copies of any blob here that has too few; 0 if none has.
        walk_s: How long the rest of the scan takes; -1 while that is unknown.
        scarce: A few of the blobs with the fewest copies.
        needs_zone: Whether a blob here has all its copies in one zone, and should not.
    """

    walking: bool = False
    checked: int = 0
    blobs_left: int = 0
    bytes_left: int = 0
    blobs_sent: int = 0
    bytes_sent: int = 0
    bytes_per_s: float = 0.0
    since: int = -1
    fewest: int = 0
    walk_s: float = 0.0
    scarce: tuple[str, ...] = ()
    needs_zone: bool = False

    @property
    def left_s(self) -> float | None:
        """Seconds that the remaining transfers take at this speed; None while that is unknown."""
        if not self.blobs_left:
            return 0.0
        return self.bytes_left / self.bytes_per_s if self.bytes_per_s else None


class Backlog:
    """All transfers of one node, each at most once."""

    def __init__(self) -> None:
        self.dropped = False
        """Whether transfers were dropped because the backlog was full."""
        self._waiting: list[Transfer] = []
        """The transfers that are not under way yet, the most urgent first."""
        self._known: dict[_Copy, Transfer] = {}
        self._delivered: BoundedDict[_Copy, float] = BoundedDict(REMEMBERED_MAX)
        self._failed: BoundedDict[_Copy, tuple[float, float]] = BoundedDict(REMEMBERED_MAX)
        """For each copy that failed, the length of its latest pause, and when that ends."""
        self._nodes: dict[str, int] = {}
        self._bytes_left = 0
        self._blobs_sent = 0
        self._bytes_sent = 0
        self._began = 0.0
        self._latest = 0.0

    def __len__(self) -> int:
        return len(self._known)

    def __contains__(self, blob: str) -> bool:
        """Whether copies of the blob wait or are under way."""
        return blob in self._nodes

    def serves(self, blob: str, node: NodeId) -> bool:
        """Whether a copy of the blob waits for a node, is on its way, or was delivered."""
        return (blob, node) in self._known or (blob, node) in self._delivered

    def add(self, transfer: Transfer, now: float) -> bool:
        """Enqueue a transfer, unless the copy has arrived since the node was asked.

        A waiting transfer becomes more urgent when fewer copies are left. Returns False when the
        same transfer failed a moment ago: check later whether it is still needed.
        """
        key = transfer.blob, transfer.node
        known = self._known.get(key)
        if known is not None:
            if transfer < known and self._withdraw(known):
                self._enter(transfer)
            return True
        if self._delivered.get(key, transfer.asked) > transfer.asked:
            return True
        if now < self._failed.get(key, (0.0, now))[1]:
            return False
        if not self._known:
            self._blobs_sent = self._bytes_sent = 0
            self._began = now
        self._enter(transfer)
        if len(self._waiting) > BACKLOG_MAX:
            self.dropped = True
            self._withdraw(self._waiting[-1])
        return True

    def take(self) -> Transfer | None:
        """Remove and return the most urgent transfer; it counts as under way until `finish`."""
        return self._waiting.pop(0) if self._waiting else None

    def finish(self, transfer: Transfer, now: float, *, sent: bool, failed: bool = False) -> None:
        """Record the end of a transfer; `sent` means that the node has its copy now.

        After one that `failed`, the next transfer of this copy is delayed.
        """
        key = transfer.blob, transfer.node
        self._forget(transfer)
        self._latest = now
        if failed:
            before_s, _ = self._failed.pop(key, (0.0, 0.0))
            pause_s = min(BACKOFF_S_MAX, max(BACKOFF_S_MIN, 2 * before_s))
            self._failed.put(key, (pause_s, now + pause_s))
        if sent:
            self._failed.pop(key, None)
            self._delivered.put(key, now)
            self._blobs_sent += 1
            self._bytes_sent += transfer.size

    def progress(self, now: float) -> RepairProgress:
        """The progress of the transfers; `coverage.py` adds that of the scan."""
        elapsed_s = (now if self._known else self._latest) - self._began
        speed = self._bytes_sent / elapsed_s if elapsed_s > 0 else 0.0
        return RepairProgress(
            blobs_left=len(self._known),
            bytes_left=self._bytes_left,
            blobs_sent=self._blobs_sent,
            bytes_sent=self._bytes_sent,
            bytes_per_s=speed,
        )

    def _enter(self, transfer: Transfer) -> None:
        self._known[transfer.blob, transfer.node] = transfer
        self._nodes[transfer.blob] = self._nodes.get(transfer.blob, 0) + 1
        self._bytes_left += transfer.size
        insort(self._waiting, transfer)

    def _withdraw(self, transfer: Transfer) -> bool:
        """Remove a waiting transfer; False when it is under way."""
        place = bisect_left(self._waiting, transfer)
        if self._waiting[place : place + 1] != [transfer]:
            return False
        del self._waiting[place]
        self._forget(transfer)
        return True

    def _forget(self, transfer: Transfer) -> None:
        del self._known[transfer.blob, transfer.node]
        self._nodes[transfer.blob] -= 1
        if not self._nodes[transfer.blob]:
            del self._nodes[transfer.blob]
        self._bytes_left -= transfer.size
