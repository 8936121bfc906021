"""Coverage counters for rare code paths, which a large set of simulated runs must reach.

Checkers and workloads count the branches in their `marks` attributes. A campaign with many seeds
fails if one of the branches is reached by no run.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

MARKS: Mapping[str, str] = {
    "raft.leader": "a member was elected",
    "raft.truncated": "a follower discarded entries that were never committed",
    "raft.snapshot": "a log was compacted into a snapshot",
    "raft.restored": "a member installed a leader's snapshot",
    "raft.joint": "a group changed its members",
    "raft.reopened": "a member came back with what it had on disk",
    "node.faulty": "the status was checked while one node had a read-only disk or blocked TCP",
    "register.outdone": "an acceptor refused a ballot that a higher one had superseded",
    "register.joint": "an operation needed majorities of the old and the new replica set",
    "register.forgotten": "a node removed the row of a dead register, or of one that has moved",
    "tag.conflict": "a conditional write found a different version",
    "tag.big": "an append was too big for the head of its tag",
    "blob.file": "a blob was big enough to be a file",
    "blob.stand_in": "a put used a node outside the replica set",
    "blob.shared_zone": "two replicas of a blob were in one zone",
    "blob.set_aside": "a node found its copy corrupt",
    "blob.repaired": "a copy was sent in place of a missing one",
    "blob.marked": "a garbage collection put a copy into the trash",
    "blob.removed": "a garbage collection removed a copy from the trash",
    "mover.copied": "a mover copied a blob or outputs from another node",
    "mover.lost": "a mover died or hung amid a transfer",
    "layout.drained": "an operator drained a node",
    "layout.removed": "an operator removed a node that had nothing left to move",
    "layout.returned": "an operator brought a node back",
    "machine.lost": "a machine was destroyed because the cluster reported that as safe",
    "machine.lost_two": "two machines were destroyed at once, for the same reason",
    "zone.lost": "a zone was cut off because the cluster reported that as safe",
    "space.low": "a node that was low on space took no new copies",
    "space.read_only": "a node had so little space that it took no blobs at all",
    "member.dead": "a node was declared dead",
    "member.refuted": "a node refuted a suspicion",
    "member.returned": "a node returned after it was declared dead",
    "job.ran_ahead": "an attempt of a new job began before anything was committed",
    "job.result_logged": "a result was small enough for the log of its job",
    "job.fed": "an attempt got inputs that were made while it ran",
    "job.gave_way": "an attempt that waited for inputs gave its slot to others",
    "job.summed": "nodes summed the sizes of outputs that the log does not list",
    "job.backup": "a slow attempt got a second copy",
    "job.standby": "an idle slot recomputed an output of a suspected node",
    "job.adopted": "a standby replaced an output that was lost",
    "job.attempt_lost": "an attempt vanished",
    "job.node_lost": "a node died under a job",
    "job.inputs_lost": "an attempt could not read what another had made",
    "job.changed": "a task that ran again wrote different outputs than before",
    "job.taken_over": "another node became the coordinator of a job",
    "job.restarted": "a job started again, since no node of its release was left",
    "job.ranges_fixed": "a job had sampled its keys for a total order",
    "job.repeated": "a stage ran again for its findings",
    "job.flipped": "a decision came out differently after tasks had run again",
    "job.divided": "several tasks shared a heavy label",
    "job.outran": "a job was ready before tasks had made their lost outputs again",
    "job.late": "an attempt that was abandoned succeeded after all",
    "job.extra": "a task of a small query started on a full node",
    "job.displaced": "a long query lost its extra slot to another query",
    "job.granted": "a statement received further slots",
    "job.killed": "a job was killed",
    "job.failed": "a job failed because of its own code",
    "items.slice_over": "a task ran out of time, and left items of its batch to others",
    "items.stored": "a task read its items from a blob",
    "items.shared": "a task read a large value that items share",
    "items.split": "a batch was cut smaller, since it had lost its worker",
    "items.crashed": "an item that crashes its worker got that as its result",
    "items.resumed": "a map took over values of an earlier one",
    "items.refused": "a job took no more items",
    "items.idle_end": "an open job ended, since it had nothing to do",
    "calls.remembered": "an item got a remembered result",
    "calls.repeated": "a call was repeated, since its result was lost before it was stored",
    "calls.refused": "a server refused a call with 429",
    "calls.capped": "a job failed at its max_calls",
}


def merge_marks(parts: Iterable[object]) -> dict[str, int]:
    """Add up how often each rare code path was reached, over all checkers and workloads."""
    total: Counter[str] = Counter()
    for part in parts:
        total.update(getattr(part, "marks", {}))
    unknown = [name for name in total if name not in MARKS]
    assert not unknown, f"marks without a description: {unknown}"
    return dict(total)
