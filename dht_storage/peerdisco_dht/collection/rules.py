"""What a garbage collection may do with a copy: pure rules.

A generation may mark a copy for deletion only when all of this holds: every partition has reported
which blobs its registers name, none names this one, no live owner holds it, its lease ended
before the generation began here, and nothing touched it since. A marked copy stays readable in the
trash. It is deleted only when a *later* generation, after the trash time, finds it unnamed again;
so a single wrong finding, or a clock that jumped, does no harm.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from peerdisco_dht.blobs.messages import BlobRow, Role, Trashed, Verdict, Where

TRASH_S_LOW = 3600.0
"""The longest time in the trash, and between collections, while a node is low on space."""


@dataclass(frozen=True, slots=True)
class Terms:
    """The parameters of a generation on one node.

    Attributes:
        began: This node's wall time when the generation began here.
        trash_s: How long a copy stays in the trash.
        released_s: How long the row of a released copy stays after its lease.
    """

    number: int
    began: float
    trash_s: float
    released_s: float


@dataclass(frozen=True, slots=True)
class Finding:
    """A verdict and its reason.

    Attributes:
        reason: Shown to operators.
        trashed: The new `trashed` of the row when it stays.
    """

    verdict: Verdict
    reason: str
    trashed: Trashed | None = None


def judge(
    row: BlobRow, terms: Terms, *, is_replica: bool, named: bool, held: bool, spare: bool
) -> Finding:
    """Decide what to do with this node's row of a blob, after all partitions have reported.

    `is_replica`: this node is in the blob's replica set. `named`: a register references the blob.
    `held`: a live owner pins it. `spare`: a replica has a copy besides this one.
    """
    if row.where is Where.NOWHERE:
        old = row.lease + terms.released_s < terms.began
        return Finding(Verdict.FORGET if old else Verdict.KEEP, "released long ago")
    if not is_replica:
        return _judge_extra_copy(row, terms, spare=spare)
    if named or held:
        verdict = Verdict.RESTORE if row.trashed is not None else Verdict.KEEP
        return Finding(verdict, "referenced by a tag" if named else "used by a running job")
    if row.touched >= terms.number:
        return Finding(Verdict.KEEP, "stored or pinned after the collection began")
    if row.lease >= terms.began:
        return Finding(Verdict.KEEP, "leased")
    if row.trashed is None:
        trashed = Trashed(terms.number, terms.began)
        return Finding(Verdict.TRASH, "not referenced by a tag, and its lease has expired", trashed)
    in_trash_s = terms.began - row.trashed.at
    if row.trashed.generation < terms.number and in_trash_s >= terms.trash_s:
        reason = (
            f"not referenced by a tag in generations {row.trashed.generation} and {terms.number}"
        )
        return Finding(Verdict.REMOVE, reason)
    trashed = row.trashed
    if in_trash_s < 0:  # the clock was wrong
        trashed = Trashed(trashed.generation, terms.began)
    return Finding(Verdict.KEEP, "in the trash", trashed)


def may_be_held(row: BlobRow, absences: Iterable[Terms | None]) -> bool:
    """Whether a live owner may have pinned a blob that has too many owners to track.

    `absences` has, for each live owner, a generation in which it was not alive yet, or None if none
    is known. An owner cannot have put a copy that was neither leased nor touched since then.
    """
    return any(
        terms is None or row.touched >= terms.number or row.lease >= terms.began
        for terms in absences
    )


def _judge_extra_copy(row: BlobRow, terms: Terms, *, spare: bool) -> Finding:
    """Judge a copy outside the blob's replica set, for which this node receives no marks.

    Replicas are left to repair, which moves them to the replica set; they are in no trash, which
    repair would skip. A blob that was trashed here before its partition moved is trashed again
    there.

    A cache with an expired lease is deleted, unless it is the last copy. Then repair restores the
    replicas, and the blob is judged there.
    """
    if row.role is not Role.CACHE or row.lease >= terms.began or row.touched >= terms.number:
        return Finding(Verdict.KEEP, "this node is not a replica")
    if not spare:
        return Finding(Verdict.KEEP, "cached copy of a blob without replicas")
    return Finding(Verdict.REMOVE, "cached copy whose lease has expired")
