"""Leases: how long the garbage collection must keep a copy, whatever it finds.

Every copy that is put, pinned or handed over gets a lease by the wall clock, so that a client has
time to tag what it uploaded. Since clocks jump, the row also stores the newest generation of the
collection that this node knows: a generation never trashes a copy that was touched after it began
here, whatever the clock says. The rules for both are in `collection/rules.py`.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from peerdisco_dht.blobs.messages import BlobRow


class Leases:
    """Stamps rows with leases that last `lease_s` seconds."""

    def __init__(self, wall_time: Callable[[], float], lease_s: float) -> None:
        self.wall_time = wall_time
        self._lease_s = lease_s
        self.generation = 0
        """The newest generation of the collection that this node has heard of."""

    def fresh(self) -> float:
        """The wall time at which a lease that begins now ends."""
        return self.wall_time() + self._lease_s

    def of_copy(self, lease: float | None) -> float:
        return self.fresh() if lease is None else lease

    def renewed(self, row: BlobRow) -> float:
        """A fresh lease, or the row's own while half of it is left, which saves a sync."""
        now = self.wall_time()
        return row.lease if row.lease >= now + self._lease_s / 2 else now + self._lease_s

    def touch(self, row: BlobRow, lease: float) -> BlobRow:
        """Return the row with this lease, untrashed and safe from the running collection."""
        return msgspec.structs.replace(row, lease=lease, touched=self.generation, trashed=None)
