"""The pure rules of garbage collection, and an overview of when a blob may be deleted.

Theory of operation
-------------------

Garbage collection is a distributed mark and sweep that runs while clients keep writing. Each run is
a numbered *generation*, with three phases:

1. Begin. Every storage node learns the number. From then on, it stamps that number on each blob
   that is stored or pinned. A tag pins a blob before it commits a reference to the blob.
2. Mark. All registers are read. Each blob that a tag references is reported to the blob's replicas,
   and the names of the jobs that are still active are reported to all nodes.
3. Sweep. Each node decides about its own copies, but only after all partitions have been reported.

A replica is *unused* in a generation if all of the following hold:

- No tag references it. Restorable deleted tags and retained earlier versions count as references.
- No active job has pinned it. The pins of other owners do not count here.
- It was not stored or pinned since the generation began. This protects a blob that is added to a
  tag after the mark phase has read that tag, and does not depend on any clock.
- Its lease ended before the generation began. The lease gives a client time to tag an upload.

An unused replica is first moved to the *trash*, where it remains readable. It is deleted only if a
*later* generation, which begins at least `trash_s` seconds after the first, also finds it unused.
A reference or a pin takes it out of the trash. So neither one wrong mark phase nor one jump of the
clock can delete data.

A cached copy outside the blob's replica set needs no trash. It is deleted when its lease has ended,
provided that a replica has the blob.

An operator can skip the lease and the time in the trash for the blobs of permanently deleted tags.
Both generations still have to agree (`waivers.py`).

A worked example
----------------

The lease and the time in the trash are one day each. A client uploads the blobs x, y and z on
Monday at noon, and adds only x to a tag. A generation begins every midnight.

    generation 7   Tuesday     x is referenced, and y and z are leased: all are kept
    generation 8   Wednesday   the leases have ended: y and z move to the trash
                               later that day, a client adds y to a tag, which restores y
    generation 9   Thursday    z is unused again, a day after generation 8: z is deleted

Other ways in which a copy is deleted
-------------------------------------

- Its last pin is released, for example by the purge of a job (`blobs/pins.py`). The copy is deleted
  at once, whatever its lease. Tags are not consulted either: a tag protects its blobs from this by
  pinning them for `TAG_OWNER`. A tag that pins for a job instead shares the fate of that job.
- It is a cache on a node that is low on space (`capacity/space.py`).
- It is on a node that leaves the cluster, and the replicas have theirs (`repair/excess.py`).
- It is outside the blob's replica set, and all replicas that report a copy have it in their trash
  (`repair/repair.py`).
- It is corrupt, and a good copy has replaced it (`repair/scrub.py`).
"""

from collections.abc import Iterable
from dataclasses import dataclass

import msgspec

from peerdisco_dht.blobs.messages import BlobRow, Role, Trashed, Verdict, Where

TRASH_S_LOW = 3600.0
"""While a node is low on space, this limits the time in the trash and between collections."""


class Generation(msgspec.Struct, frozen=True):
    """The parameters of one garbage collection on one node.

    Attributes:
        number: The collection's number, which increases across the whole cluster.
        began: The time at which the collection began, by this node's clock.
        trash_s: The minimum time that an unused copy stays in the trash before it is deleted.
        released_s: How long the index entry of a deleted copy is kept after its lease has expired.
    """

    number: int
    began: float
    trash_s: float
    released_s: float


@dataclass(frozen=True, slots=True)
class Decision:
    """What garbage collection should do with one copy of a blob, and why.

    Attributes:
        reason: An explanation for operators.
        trashed: When the copy entered the trash, or None if it should not be in the trash.
        until: The wall time from which an unused copy can be deleted, or 0.
    """

    verdict: Verdict
    reason: str
    trashed: Trashed | None = None
    until: float = 0.0


def decide(
    row: BlobRow,
    generation: Generation,
    *,
    is_replica: bool,
    is_referenced: bool,
    is_pinned: bool,
    is_replicated: bool,
) -> Decision:
    """Decide whether to keep, trash, restore or delete this node's copy of a blob.

    Call this only after the mark phase has reported the references of every partition.

    Args:
        row: This node's index entry for the blob.
        generation: The current garbage collection run.
        is_replica: Whether this node is in the blob's replica set.
        is_referenced: Whether a tag references the blob.
        is_pinned: Whether a live owner, such as a running job, has pinned the blob.
        is_replicated: Whether a replica on another node has the blob. It matters only for caches.
    """
    if row.where is Where.NOWHERE:
        # The data is gone already. The row only records that its owners have released the blob.
        if row.awaits_file and (is_referenced or is_pinned):
            return Decision(Verdict.KEEP, "the file is missing, and may be put back")
        is_expired = row.lease + generation.released_s < generation.began
        return Decision(Verdict.FORGET if is_expired else Verdict.KEEP, "released long ago")
    if not is_replica:
        return _decide_extra_copy(row, generation, is_replicated=is_replicated)
    if is_referenced or is_pinned:
        verdict = Verdict.RESTORE if row.trashed is not None else Verdict.KEEP
        reason = "referenced by a tag" if is_referenced else "used by a running job"
        return Decision(verdict, reason)
    # The blob may have been added to a tag that the mark phase had already read.
    if row.touched >= generation.number:
        return Decision(Verdict.KEEP, "stored or pinned after the collection began")
    # The lease is compared with the start of the generation, and not with the present. A blob that
    # was pinned just before that start may also have reached its tag after the tag was read.
    if row.lease >= generation.began:
        reason = (
            "deleted permanently; `gc --now` skips the wait"
            if row.is_waived
            else "stored or tagged recently, so a client may still add it to a tag"
        )
        return Decision(Verdict.KEEP, reason, until=row.lease + generation.trash_s)
    return _decide_unused_copy(row.trashed, generation)


def decide_waived(row: BlobRow, generation: Generation) -> Decision:
    """Decide what an immediate collection does with a waived copy that no tag or job needs."""
    if row.touched >= generation.number:
        return Decision(Verdict.KEEP, "stored or pinned after the collection began")
    if row.trashed is None or row.trashed.generation >= generation.number:
        trashed = Trashed(generation.number, generation.began)
        return Decision(Verdict.TRASH, "deleted permanently; the next `gc --now` frees it", trashed)
    numbers = f"{row.trashed.generation} and {generation.number}"
    return Decision(Verdict.REMOVE, f"deleted permanently, and unused in generations {numbers}")


def _decide_unused_copy(trashed: Trashed | None, generation: Generation) -> Decision:
    """Decide what garbage collection does with a replica that nothing references.

    The replica first moves to the trash, and is deleted when it has been there long enough.
    """
    if trashed is None:
        reason = "not referenced by a tag, and its lease has expired"
        trashed = Trashed(generation.number, generation.began)
        return Decision(Verdict.TRASH, reason, trashed, trashed.at + generation.trash_s)
    in_trash_s = generation.began - trashed.at
    if trashed.generation < generation.number and in_trash_s >= generation.trash_s:
        numbers = f"{trashed.generation} and {generation.number}"
        return Decision(Verdict.REMOVE, f"not referenced by a tag in generations {numbers}")
    if in_trash_s < 0:
        # The clock was ahead when the copy was trashed. Restart the wait, or it could last years.
        trashed = Trashed(trashed.generation, generation.began)
    return Decision(Verdict.KEEP, "in the trash", trashed, trashed.at + generation.trash_s)


def may_be_pinned(row: BlobRow, last_absences: Iterable[Generation | None]) -> bool:
    """Return True if an active job may need a blob, although the blob does not list the job.

    A blob lists only a limited number of owners. Beyond that limit, any job may own it, unless the
    job was submitted after the blob was last stored or claimed.

    `last_absences` has one item for each active job. The item is the number of a garbage collection
    that ran before the job was submitted, or None if none is known.
    """
    return any(
        absence is None or row.touched >= absence.number or row.lease >= absence.began
        for absence in last_absences
    )


def _decide_extra_copy(row: BlobRow, generation: Generation, *, is_replicated: bool) -> Decision:
    """Decide whether to keep a blob's copy on a node that is outside the blob's replica set.

    Such a node is not told whether the blob is in use. It therefore deletes a copy only if that
    copy is a cache, and a replica has the blob too.
    """
    # A misplaced replica is left to repair, which moves it to the replica set. It must not be in
    # the trash, which repair skips. If it is garbage, the replica set will trash it again.
    if row.role is not Role.CACHE:
        return Decision(
            Verdict.KEEP, "a surplus or displaced copy, which repair has yet to release"
        )
    if row.lease >= generation.began or row.touched >= generation.number:
        reason = "a surplus or cached copy of a blob that was stored or tagged recently"
        return Decision(Verdict.KEEP, reason)
    # This may be the last copy. Repair will restore the replicas from it.
    if not is_replicated:
        return Decision(Verdict.KEEP, "cached copy of a blob without replicas")
    return Decision(Verdict.REMOVE, "cached copy whose lease has expired")
