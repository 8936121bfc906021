"""`Backlog`: a pure priority queue of the copies that this node has to send for repair.

Blobs with the fewest copies go first, and among those the smallest. If the queue is full, the least
urgent transfers are dropped. A failed transfer is repeated only after a pause.
"""

from bisect import bisect_left, insort

from msgspec import Struct

from peerdisco_common.backoff import Backoff
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import Message
from peerdisco_dht.ports import NodeId

BACKLOG_MAX = 100_000
"""Maximum number of waiting transfers."""
BACKOFF_S_MAX = 30.0
BACKOFF_S_MIN = 0.5
"""The pause after a failed transfer of a copy to a node; it doubles with each failure."""
REMEMBERED_MAX = 10_000
"""How many deliveries and failures are remembered; forgetting one costs a message or a copy."""

type _Copy = tuple[str, NodeId]


# With gc=False, Python's collector skips transfers. Walking a full backlog would block the loop.
class Transfer(Struct, frozen=True, order=True, gc=False):
    """A pending transfer of one blob to one node. Transfers sort with the most urgent first.

    Attributes:
        copies: The number of nodes that are known to have the blob.
        stand_in: True if the receiver substitutes for a replica that is full or dead.
        asked: The time at which the receiver was asked whether it has the blob.
    """

    copies: int
    size: int
    blob: str
    node: NodeId
    stand_in: bool = False
    asked: float = 0.0


class RepairProgress(Message, frozen=True, array_like=True):
    """One node's progress in restoring missing copies of its blobs.

    Attributes:
        walking: True while the node is scanning its blobs, so that the counts are incomplete.
        checked: The number of blobs that the current or last scan has checked.
        blobs_left: The number of copies that the node still has to send.
        bytes_left: The total size of those copies.
        blobs_sent: The number of copies sent since repair was last idle.
        bytes_sent: The total size of the copies sent.
        bytes_per_s: The average speed since repair was last idle.
        since: The epoch of the newest placement that was fully scanned.
        fewest: The lowest number of copies of any under-replicated blob here, or 0 if none.
        walk_s: The estimated seconds until the scan ends, or -1 if unknown.
        scarce: The IDs of a few blobs with the fewest copies.
        needs_zone: True if some blob has all its copies in one zone, although it should not.
        lacking: This node's share of the number of blobs that lack any copy (`rules.py`).
        lacking_copies: The lowest number of copies of a blob here that lacks any, or 0 if none.
        is_counting: True if further blobs may lack copies, which a scan will find.
        missing_files: How many files the node has recently found missing from its disk.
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
    lacking: int = 0
    lacking_copies: int = 0
    is_counting: bool = False
    missing_files: int = 0

    @property
    def left_s(self) -> float | None:
        """The estimated seconds until the remaining copies are sent, or None if unknown."""
        if not self.blobs_left:
            return 0.0
        return self.bytes_left / self.bytes_per_s if self.bytes_per_s else None


class Backlog:
    """A priority queue of the blob transfers that repair has to make, without duplicates."""

    def __init__(self) -> None:
        self.dropped = False
        """Whether transfers were dropped because the backlog was full."""
        self._waiting: list[Transfer] = []
        """The transfers that are not under way yet, the most urgent first."""
        self._known: dict[_Copy, Transfer] = {}
        self._delivered: BoundedDict[_Copy, float] = BoundedDict(REMEMBERED_MAX)
        self._failed: BoundedDict[_Copy, tuple[Backoff, float]] = BoundedDict(REMEMBERED_MAX)
        """For each copy that failed, the length of its latest pause, and when that ends."""
        self._nodes: dict[str, int] = {}
        self._bytes_left = 0
        self._blobs_sent = 0
        self._bytes_sent = 0
        self._began = 0.0
        self._latest = 0.0

    def __len__(self) -> int:
        return len(self._known)

    def __contains__(self, blob: object) -> bool:
        """Return True if a transfer of `blob` is waiting or in progress."""
        return blob in self._nodes

    def serves(self, blob: str, node: NodeId) -> bool:
        """Return True if a transfer of `blob` to `node` is waiting, running or recently done."""
        return (blob, node) in self._known or (blob, node) in self._delivered

    def add(self, transfer: Transfer, now: float) -> bool:
        """Queue a transfer, unless it is already queued or has been delivered in the meantime.

        Returns False if the same transfer has failed recently. It is not queued then, and the
        caller should check the blob again later.
        """
        key = transfer.blob, transfer.node
        known = self._known.get(key)
        if known is not None:
            # The blob may have lost another copy, which makes the transfer more urgent.
            if transfer < known and self._withdraw(known):
                self._enter(transfer)
            return True
        if self._delivered.get(key, transfer.asked) > transfer.asked:
            return True
        _, retry_at = self._failed.get(key) or (None, now)
        if now < retry_at:
            return False
        if not self._known:
            self._blobs_sent = 0
            self._bytes_sent = 0
            self._began = now
        self._enter(transfer)
        if len(self._waiting) > BACKLOG_MAX:
            self.dropped = True
            self._withdraw(self._waiting[-1])
        return True

    def take(self) -> Transfer | None:
        """Return the most urgent waiting transfer, or None. Call `finish` when it has ended."""
        return self._waiting.pop(0) if self._waiting else None

    def finish(self, transfer: Transfer, now: float, *, sent: bool, failed: bool = False) -> None:
        """Record that a transfer has ended. `sent` means that the receiver now has the blob.

        If it has `failed`, the same transfer is refused for a while, with exponential backoff.
        """
        key = transfer.blob, transfer.node
        self._forget(transfer)
        self._latest = now
        if failed:
            backoff, _ = self._failed.pop(key, (Backoff(BACKOFF_S_MIN, BACKOFF_S_MAX), now))
            self._failed.put(key, (backoff, now + backoff.next()))
        if sent:
            self._failed.pop(key, None)
            self._delivered.put(key, now)
            self._blobs_sent += 1
            self._bytes_sent += transfer.size

    def progress(self, now: float) -> RepairProgress:
        """Return how many blob transfers are done and how many are left, and their speed."""
        elapsed_s = (now if self._known else self._latest) - self._began
        return RepairProgress(
            blobs_left=len(self._known),
            bytes_left=self._bytes_left,
            blobs_sent=self._blobs_sent,
            bytes_sent=self._bytes_sent,
            bytes_per_s=self._bytes_sent / elapsed_s if elapsed_s > 0 else 0.0,
        )

    def _enter(self, transfer: Transfer) -> None:
        self._known[transfer.blob, transfer.node] = transfer
        self._nodes[transfer.blob] = self._nodes.get(transfer.blob, 0) + 1
        self._bytes_left += transfer.size
        insort(self._waiting, transfer)

    def _withdraw(self, transfer: Transfer) -> bool:
        """Remove a transfer from the queue. Return False if it has already started."""
        index = bisect_left(self._waiting, transfer)
        if self._waiting[index : index + 1] != [transfer]:
            return False
        del self._waiting[index]
        self._forget(transfer)
        return True

    def _forget(self, transfer: Transfer) -> None:
        del self._known[transfer.blob, transfer.node]
        self._nodes[transfer.blob] -= 1
        if not self._nodes[transfer.blob]:
            del self._nodes[transfer.blob]
        self._bytes_left -= transfer.size
