"""Leases, which protect recently stored or pinned blobs from garbage collection.

A copy gets a lease by the wall clock whenever it is stored or pinned, so that a client has time to
tag its upload. Because clocks can jump, the copy is also stamped with the newest generation of
garbage collection that this node knows, and that generation never trashes it. `collection/rules.py`
applies both rules.
"""

from collections.abc import Callable

import msgspec

from peerdisco_dht.blobs.messages import BlobRow

RENEWAL_MIN_S = 0.001
"""The least by which a waived lease is extended when the blob is needed again."""


class Leases:
    """Grants the leases that protect blobs from garbage collection for `lease_s` seconds."""

    def __init__(self, wall_time: Callable[[], float], lease_s: float) -> None:
        self.wall_time = wall_time
        self._lease_s = lease_s
        self.generation = 0
        """The newest generation of the collection that this node has heard of."""

    def grant(self) -> float:
        """Return the wall time at which a lease would expire if it were granted now."""
        return self.wall_time() + self._lease_s

    def keep_or_grant(self, lease: float | None) -> float:
        return self.grant() if lease is None else lease

    def renew(self, row: BlobRow) -> float:
        """Return the expiry time of a blob's lease after a renewal.

        A lease with at least half of its time left is not extended, which saves a disk sync.
        """
        now = self.wall_time()
        return row.lease if row.lease >= now + self._lease_s / 2 else now + self._lease_s

    def touch(self, row: BlobRow, lease: float) -> BlobRow:
        """Return a blob's index entry, updated to protect the blob from garbage collection.

        The blob is protected until the time `lease`, and from any collection that is already
        running. If it was marked for deletion, the mark is removed, and so is a waiver.
        """
        if row.is_waived:  # Other nodes' waivers for the old lease must no longer match.
            lease = max(lease, row.lease + RENEWAL_MIN_S)
        return msgspec.structs.replace(
            row, lease=lease, touched=self.generation, trashed=None, is_waived=False
        )
