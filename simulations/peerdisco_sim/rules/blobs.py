"""The correctness rules for blobs.

`checkers/blobs.py` observes the nodes' stores, and applies these rules. Pure: it does no I/O and
reads no clock.

B1  an acknowledged blob has enough durable copies at that moment, and at least one afterwards
B3  every blob was stored by a client
B4  an incomplete blob is never treated as complete
B6  no blob is deleted that is still needed, or marked for deletion while a tag names it
"""

import math
from collections.abc import Callable, Collection, Sequence

from peerdisco_common.urls import REUSE_TAG
from peerdisco_dht.blobs.pins import SEGMENT_OWNER, TAG_OWNER
from peerdisco_sim.rules.raft import Fail

NO_JOBS = (TAG_OWNER, SEGMENT_OWNER)
"""Blob owners that are not jobs. Their blobs live only while a tag or a lease keeps them."""


class BlobRules:
    """Checks all blobs of a cluster.

    Args:
        lease_s: How long a blob is kept if no job owns it and no tag names it.

    Attributes:
        acknowledged: Blobs that must not be lost, with their owners.
    """

    def __init__(
        self, fail: Fail, now: Callable[[], float] = lambda: 0.0, lease_s: float = math.inf
    ) -> None:
        self._fail = fail
        self._now = now
        self._lease_s = lease_s
        self.acknowledged: dict[str, dict[str, None]] = {}
        self._begun: dict[str, float] = {}
        self._released: dict[tuple[str, str], None] = {}
        self._ended: dict[str, None] = {}
        self._named: dict[str, dict[str, int]] = {}
        self._changed: dict[str, None] = {}
        self._late: dict[str, dict[str, None]] = {}
        """For each archived job, the blobs that it stored later and did not archive."""

    def begun(self, blob: str) -> None:
        """Record that a client has begun to upload a blob.

        From now on, a copy of the blob on a disk is legitimate. See rule B3.

        The blob's lease counts from the first upload. Renewals by later uploads are not checked.
        """
        self._begun.setdefault(blob, self._now())

    def acked(
        self, node: str, blob: str, owner: str, holders: Sequence[str], *, enough: bool
    ) -> None:
        """Record an acknowledged upload, and check that the blob was durable by then.

        `enough` tells whether it had enough durable copies. See rule B1.
        """
        is_new = owner not in self.acknowledged.get(blob, {}) or (blob, owner) in self._released
        self.acknowledged.setdefault(blob, {})[owner] = None
        self._released.pop((blob, owner), None)
        # A late put by an attempt that has not heard of the job's end.
        if is_new and owner in self._late:
            self._late[owner][blob] = None
        if not enough:
            detail = f"{blob[:15]} is durable on {list(holders)} only"
            self._fail("B1 acknowledged too early", detail, node)

    def released(self, blob: str, owner: str) -> None:
        """Record that an owner has released a blob, and no longer requires it to exist."""
        self._released[blob, owner] = None

    def ended(self, owners: Sequence[str]) -> None:
        """Record that these owners have released all their blobs, including unfinished uploads."""
        self._ended.update(dict.fromkeys(owners))

    def archived(self, owner: str, blobs: Collection[str]) -> None:
        """Record which blobs a job's archive lists. The job's other blobs may now be deleted."""
        self._late[owner] = {late: None for late in self._late.get(owner, {}) if late not in blobs}
        for blob, owners in self.acknowledged.items():
            is_named = blob in blobs or any(blob in tagged for tagged in self._named.values())
            if owner in owners and not is_named:
                self._released[blob, owner] = None

    def given_up(self, blob: str) -> None:
        """Stop requiring a blob to exist, because a fault destroys its last copy on purpose."""
        self.acknowledged.pop(blob, None)

    def must_live(self, blob: str, ignoring: Collection[str] = ()) -> bool:
        """Return True if a blob must still exist, because an owner has not released it.

        A blob that no job owns must exist only while its lease lasts or a tag references it. The
        owners in `ignoring` are not considered.
        """
        is_named = any(blob in tagged for tagged in self._named.values())
        owners = [
            owner
            for owner in self.acknowledged.get(blob, {})
            if (blob, owner) not in self._released
            and owner not in ignoring
            and owner not in self._ended
            and (blob not in self._late.get(owner, {}) or is_named)
        ]
        if any(owner not in NO_JOBS and not owner.startswith(REUSE_TAG) for owner in owners):
            return True
        is_leased = self._now() < self._begun.get(blob, 0.0) + self._lease_s
        return bool(owners) and (is_leased or is_named)

    def clock_jumped(self, by_s: float) -> None:
        """Shorten the assumed blob lease by the size of a clock jump.

        A jump in either direction can make a lease end early by that amount.
        """
        self._lease_s -= abs(by_s)

    def dropped(self, node: str, blob: str, missed: Collection[str] = ()) -> None:
        """Check that a node does not delete its copy of a blob that is still needed.

        See rule B6.

        An upload needs only a quorum, so this replica may have missed the uploads of the same bytes
        by the owners in `missed`. Their pins keep copies elsewhere, from which repair must restore
        this copy (B1).
        """
        if self.must_live(blob, ignoring=missed):
            self._fail("B6 needed blob dropped", f"{blob[:15]} still has an owner", node)

    def named(self, tag: str, blobs: Sequence[str], generation: int) -> None:
        """Record that a tag references blobs.

        Collections up to `generation` may have missed that.
        """
        if tag not in self._changed:
            known = self._named.setdefault(tag, {})
            for blob in blobs:
                known.setdefault(blob, generation)

    def changed(self, tag: str) -> None:
        """Stop tracking which blobs a tag references, after any change other than an append."""
        self._changed[tag] = None
        self._named.pop(tag, None)

    def marked_for_deletion(self, node: str, blob: str, generation: int) -> None:
        """Check that garbage collection does not mark a referenced blob for deletion.

        A blob is referenced if a tag lists it. See rule B6.
        """
        for tag, blobs in self._named.items():
            if blobs.get(blob, generation) < generation:
                detail = f"{blob[:15]}, which {tag} names, by collection {generation}"
                self._fail("B6 needed blob marked for deletion", detail, node)

    def counted(self, blob: str, holders: Sequence[str]) -> None:
        """Check that some machine still holds an intact copy of a needed blob.

        See rule B1.
        """
        if self.must_live(blob) and not holders:
            self._fail("B1 blob lost", f"no node has an intact copy of {blob[:15]}", "")

    def on_disk(self, node: str, blob: str, *, intact: bool, corrupt: bool) -> None:
        """Check that a blob in a node's index was uploaded by a client, and is complete.

        See rules B3 and B4.

        `corrupt` says that a fault has damaged the copy, which excuses wrong bytes.
        """
        if blob not in self._begun:
            self._fail("B3 phantom", f"no client stored {blob[:15]}", node)
        if not intact and not corrupt:
            self._fail("B4 partial blob", f"{blob[:15]} is listed, but not whole", node)
