"""The messages of garbage collection, and its replicated state. This module is pure."""

import msgspec

from peerdisco_common.codec import Message
from peerdisco_dht.registers.messages import Ballot

IDS_MAX = 4096
"""Maximum number of blob ids in one message."""


class Waive(Message, frozen=True, array_like=True):
    """Tells a node that blobs belonged to a permanently deleted tag (`waivers.py`).

    Attributes:
        leases: For each blob, the lease that is waived, or None for the copy's current lease.
        tag: If set, the blobs that were uploaded for this tag are waived too.
    """

    leases: dict[str, float | None] = msgspec.field(default_factory=dict)
    tag: str = ""


class Kept(Message, frozen=True, array_like=True):
    """The number and total size of the copies that garbage collection keeps for one reason.

    Attributes:
        until: The wall time from which all these copies can be deleted, or 0 if they are in use.
    """

    reason: str
    copies: int
    size: int
    until: float = 0.0


class Restorable(Message, frozen=True, array_like=True):
    """A deleted tag, or a tag with earlier versions, that keeps `blobs` blobs until a wall time."""

    name: str
    is_deleted: bool
    blobs: int
    until: float


class Begin(Message, frozen=True, array_like=True):
    """Tells a storage node that a garbage collection begins.

    Attributes:
        generation: The number of the collection.
        knows_versions: True if the collection will keep the blobs that only earlier versions of
            tags refer to. Any other collection is refused.
        now: True if the generation is part of an immediate collection (`waivers.py`).
    """

    generation: int
    knows_versions: bool = False
    now: bool = False


class MarkPartitions(Message, frozen=True, array_like=True):
    """Asks a node to read the metadata in `partitions`, and to report the blobs that are in use.

    The reports go to the storage nodes in `participants`. In a dry run, the node changes no
    metadata. In an immediate collection (`now`), a request without partitions asks for the inputs
    of the jobs that the node coordinates.
    """

    generation: int
    partitions: tuple[int, ...]
    participants: tuple[str, ...]
    dry_run: bool = False
    now: bool = False


class Marked(Message, frozen=True, array_like=True):
    """A node's summary of its part of garbage collection's mark phase.

    Attributes:
        registers: The number of metadata records, such as tags, that were read.
        references: The number of blob references in those records.
        failed: An error message, or empty if every storage node was told which blobs to keep.
        restorable: The tags that keep the most blobs only so that they can be restored.
    """

    registers: int = 0
    references: int = 0
    failed: str = ""
    restorable: tuple[Restorable, ...] = ()


class Marks(Message, frozen=True, array_like=True):
    """Tells a storage node which of its blobs garbage collection must keep.

    Attributes:
        ids: The 32-byte digests of referenced blobs that need the default number of copies.
        owners: The live owners, such as running jobs, whose pinned blobs must be kept.
        partitions: The partitions whose references have all been sent, as of this message.
        requested: A (digest, copies) pair for each blob whose tag sets its own number of copies.
        in_use: In an immediate collection, the digests that each tag or job needs. Every node
            receives all of these, because full disks leave copies outside their replica sets.
    """

    generation: int
    ids: tuple[bytes, ...] = ()
    owners: tuple[str, ...] = ()
    partitions: tuple[int, ...] = ()
    requested: tuple[tuple[bytes, int], ...] = ()
    in_use: dict[str, list[bytes]] = msgspec.field(default_factory=dict)


class Ack(Message, frozen=True, array_like=True):
    """A storage node's response to a message of garbage collection's mark phase.

    Attributes:
        refused: The reason for refusing the message, or empty if it was accepted.
        knows_versions: True if the node can find the blobs that earlier versions of tags refer to.
            It is set only in the response to `Begin`.
        now: True if the node has begun an immediate generation.
    """

    refused: str = ""
    knows_versions: bool = False
    now: bool = False


class Sweep(Message, frozen=True, array_like=True):
    """Asks a storage node to collect the garbage among the next page of its blobs.

    Unused blobs are marked for deletion, or deleted if they were marked long enough ago.

    Attributes:
        after: The blob ID after which the page starts.
    """

    generation: int
    after: str
    dry_run: bool


class Swept(Message, frozen=True, array_like=True):
    """A storage node's report on collecting the garbage among one page of its blobs.

    Attributes:
        counts: The number of copies and their total bytes for each decision, such as "keep".
        after: The blob ID after which the next page starts, or empty after the last page.
        sample: In a dry run, (ID, bytes, decision, reason) for some blobs that would be collected.
        refused: The reason why the node did not finish the page, or empty.
        kept: Why the remaining copies were not deleted.
    """

    counts: dict[str, tuple[int, int]]
    after: str = ""
    sample: tuple[tuple[str, int, str, str], ...] = ()
    refused: str = ""
    kept: tuple[Kept, ...] = ()


class CollectionResult(Message, frozen=True, array_like=True):
    """The outcome of a finished garbage collection.

    Attributes:
        finished: The wall time at which the collection ended.
        counts: The number of copies and their total bytes for each decision, such as "keep".
        failed: The reason why the collection ended early, or empty if it was complete.
    """

    generation: int
    finished: float
    counts: dict[str, tuple[int, int]]
    failed: str = ""


class CollectionState(Message, frozen=True, array_like=True):
    """The replicated, cluster-wide state of garbage collection.

    Attributes:
        generation: The number of the latest collection.
        began: The wall time at which the latest collection began, ignoring dry runs.
        collector: The node that coordinates the latest collection.
        held: True if an operator has suspended garbage collection.
        last: The result of the last finished collection, ignoring dry runs.
        dry_run: True if the latest collection is a dry run.
    """

    generation: int = 0
    began: float = 0.0
    collector: str = ""
    held: bool = False
    last: CollectionResult | None = None
    dry_run: bool = False


class CollectionProgress(Message, frozen=True, array_like=True):
    """The progress of the latest garbage collection that one node has coordinated.

    Attributes:
        generation: The number of the collection, or 0 if the node has not coordinated any.
        phase: "begin", "mark", "sweep" or "done".
        partitions: The number of metadata partitions that have been read, out of 4,096.
        registers: The number of metadata records, such as tags, that have been read.
        references: The number of blob references in those records.
        nodes: The number of nodes that have been swept.
        participants: The number of nodes that take part.
        counts: The number of copies and their total bytes for each decision, such as "keep".
        failed: The reason why the collection ended early, or empty.
        sample: In a dry run, (ID, bytes, decision, reason) for some blobs that would be collected.
        now: True for an immediate collection, whose two generations share this report.
        kept: Why the remaining copies were not deleted.
        restorable: The tags that keep the most blobs only so that they can be restored.
    """

    generation: int = 0
    phase: str = "done"
    dry_run: bool = False
    partitions: int = 0
    registers: int = 0
    references: int = 0
    nodes: int = 0
    participants: int = 0
    counts: dict[str, tuple[int, int]] = msgspec.field(default_factory=dict)
    failed: str = ""
    sample: tuple[tuple[str, int, str, str], ...] = ()
    now: bool = False
    kept: tuple[Kept, ...] = ()
    restorable: tuple[Restorable, ...] = ()


class Rows(Message, frozen=True, array_like=True):
    """Asks a node to scan one page of its metadata for tombstones (records of deletions).

    The page starts after the storage key `after`.
    """

    after: bytes = b""


class RowsMarked(Message, frozen=True, array_like=True):
    """A node's report on the tombstones that it has marked for removal in one page of metadata.

    Attributes:
        after: The storage key after which the next page starts, or empty after the last page.
        tombstones: The number of tombstones (records of deletions) in the page.
        version: The highest version number among those tombstones.
    """

    after: bytes
    tombstones: int
    version: int


class RowsDue(Message, frozen=True, array_like=True):
    """One page of the names of a node's tombstones that are old enough to be removed.

    `after` is the storage key after which the next page starts, or empty after the last page.
    """

    after: bytes
    names: tuple[str, ...]


class Erase(Message, frozen=True, array_like=True):
    """Asks a node to erase the tombstones of deleted metadata records.

    Attributes:
        ballots: For each record, the Paxos ballot at which the tombstone was written. A record that
            has been written since then is left alone.
        removes: True to delete each record completely. False to clear only its value, and keep its
            Paxos promise.
    """

    ballots: dict[str, Ballot]
    removes: bool = False


class Erased(Message, frozen=True, array_like=True):
    """The names of the deleted metadata records whose tombstones a node has durably erased."""

    names: tuple[str, ...]
