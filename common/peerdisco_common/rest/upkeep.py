"""The JSON messages of the REST API about storage maintenance.

Pure: it does no I/O and reads no clock.

They cover garbage collection, the layout, lookups, repair, scrubbing and quotas. As in
`messages.py`, clients ignore unknown fields, new fields are appended with a default, sizes are in
bytes, and times are in seconds.
"""

import enum

from peerdisco_common.rest.messages import View


class CollectionAction(enum.StrEnum):
    """What an operator may ask of the garbage collection."""

    RUN = "run"
    DRY_RUN = "dry_run"
    HOLD = "hold"
    RELEASE = "release"
    NOW = "now"
    """Free the space of permanently deleted tags and purged jobs without the usual waits."""


class CollectionRequest(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/gc`."""

    action: CollectionAction


class Tally(View, frozen=True, kw_only=True):
    """The number and total size of the blob copies with one garbage collection outcome.

    A copy is kept (`keep`), moved to the trash (`condemn`), restored from the trash (`revive`) or
    deleted (`remove`). `forget` counts copies that were deleted long ago.
    """

    verdict: str
    copies: int
    bytes: int


class Doomed(View, frozen=True, kw_only=True):
    """A blob copy that garbage collection would delete or mark for deletion, with the reason.

    A dry run reports these.
    """

    id: str
    bytes: int
    verdict: str
    reason: str


class KeptCopies(View, frozen=True, kw_only=True):
    """The blob copies that a garbage collection has kept for one reason.

    Attributes:
        until: The earliest time at which all these copies can be deleted, or 0 if they are in use.
    """

    reason: str
    copies: int
    bytes: int
    until: float = 0.0


class RestorableTag(View, frozen=True, kw_only=True):
    """A deleted tag, or a tag with earlier versions, that keeps `blobs` blobs until a time."""

    name: str
    deleted: bool
    blobs: int
    until: float


class CollectionView(View, frozen=True, kw_only=True):
    """The response to `GET` and `POST /api/v1/gc`: the newest garbage collection.

    Attributes:
        generation: The number of the collection; 0 when there was none.
        held: Whether an operator has suspended garbage collection.
        phase: `begin`, `mark`, `sweep` or `done`.
        partitions: How many partitions of the name space have been read, out of `partitions_total`.
        registers: How many registers (tags and other replicated key-value entries) have been read.
        references: How many blobs the registers refer to.
        nodes: Nodes whose copies were examined.
        tallies: How many blob copies have been kept, marked or deleted so far.
        failed: Why the collection was aborted; an abort never deletes anything by mistake.
        sample: For a dry run, some of the blob copies that a real collection would delete.
        began_at: When the latest collection began, not counting dry runs. It is 0 if there was
            none.
        now: Whether the collection was started with the action `now`, and so has two generations.
        kept: Why the remaining copies were not deleted.
        restorable: The ten tags that keep the most blobs only so that they can be restored.
    """

    generation: int
    running: bool
    held: bool
    phase: str = "done"
    dry_run: bool = False
    partitions: int = 0
    partitions_total: int = 4096
    registers: int = 0
    references: int = 0
    nodes: int = 0
    participants: int = 0
    tallies: tuple[Tally, ...] = ()
    failed: str = ""
    sample: tuple[Doomed, ...] = ()
    began_at: float = 0.0
    now: bool = False
    kept: tuple[KeptCopies, ...] = ()
    restorable: tuple[RestorableTag, ...] = ()


class LayoutNode(View, frozen=True, kw_only=True):
    """A node in the cluster's layout (list of storage nodes), with the amount of data it stores.

    Attributes:
        zone: The failure domain of the node; empty if it is a zone of its own.
        capacity: The units of space that the node offers.
        state: `up`, `draining` or `gone`.
        partitions: The number of partitions of which the node stores a replica.
        blobs: The number of blob replicas on the node. If the node did not respond, this is -1, and
            so are `bytes`, `leaving_blobs` and `leaving_bytes`.
        leaving_blobs: How many of the node's copies still have to move to other nodes.
        trash_bytes: Bytes marked for deletion.
        cache_bytes: Bytes of cached copies.
    """

    id: str
    name: str
    zone: str = ""
    capacity: int = 1
    state: str = "up"
    alive: bool = True
    partitions: int = 0
    blobs: int = -1
    bytes: int = -1
    leaving_blobs: int = 0
    leaving_bytes: int = 0
    trash_bytes: int = 0
    cache_bytes: int = 0


class LayoutView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/layout`: the nodes that store data, and replication settings.

    Attributes:
        replicas: The number of copies of all data, when there are enough nodes.
        moving: Whether tags and other metadata are being moved to new replicas.
        awaited: Names of unresponsive nodes without which the move cannot finish.
        given_up: The names of the nodes that were declared permanently lost. They never store data
            again.
        voters: Names of the voters of the layout's Raft group.
        register_replicas: The current number of replicas of each tag and job record.
        requested: The value of `register_replicas` that an operator has asked for, or 0 if it is
            chosen automatically.
    """

    epoch: int
    replicas: int
    moving: bool
    voters: tuple[str, ...]
    nodes: tuple[LayoutNode, ...]
    awaited: tuple[str, ...] = ()
    given_up: tuple[str, ...] = ()
    register_replicas: int = 0
    requested: int = 0


class LayoutAction(enum.StrEnum):
    """A kind of change to the cluster's storage nodes or to its number of replicas."""

    DRAIN = "drain"
    """Move all data off a node, and delete it there."""
    REMOVE = "remove"
    """Remove a node from the layout, until it is added again."""
    GIVE_UP = "give-up"
    """Continue without a node that is permanently lost, and without what only it stored."""
    ADD = "add"
    """Store data again on a node that was drained or removed."""
    REPLICAS = "replicas"
    """Change how many copies there are of everything."""
    REGISTER_REPLICAS = "register-replicas"
    """Ask for 3 or 5 replicas of tags and jobs; with 0, the size of the cluster decides."""


class LayoutRequest(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/layout` and `/api/v1/layout/plan`.

    It describes a change to the cluster's storage nodes or to its number of replicas.

    Attributes:
        node: The id or name of the node to change. Actions that set a number of replicas ignore it.
        replicas: The new number of copies, for the actions `replicas` and `register-replicas`.
        force: Whether to remove the node even if some of its copies have not moved to other nodes
            yet.
    """

    action: LayoutAction
    node: str = ""
    replicas: int = 0
    force: bool = False


class PlannedNode(View, frozen=True, kw_only=True):
    """What one node stores before and after a planned change to the cluster's storage."""

    id: str
    name: str
    partitions_before: int
    partitions_after: int
    blobs_in: int
    bytes_in: int


class LayoutPlan(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/layout/plan`: the data that a storage change would move.

    Attributes:
        moved: How many partition replicas would move to a different node.
        homes: The total number of partition replicas.
        blobs: How many blob copies would have to be sent.
        unknown: Names of nodes that did not report what they store, so sizes may be higher.
        copies: The number of copies of all data after the change.
        stale: The fraction of all tags that may lose their latest changes if the node is declared
            permanently lost.
        lost: The fraction of all tags that are lost if the node is declared permanently lost.
        needs_force: Why a removal is refused without `force`; empty if it is not.
    """

    nodes: tuple[PlannedNode, ...]
    moved: int
    homes: int
    blobs: int
    bytes: int
    unknown: tuple[str, ...] = ()
    copies: int = 0
    copies_before: int = 0
    stale: float = 0.0
    lost: float = 0.0
    needs_force: str = ""


class Place(View, frozen=True, kw_only=True):
    """A node in the result of a key lookup in the distributed hash table."""

    id: str
    name: str


class FoundView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/dht`: the nodes that are responsible for a key.

    Attributes:
        key: The 160-bit key, in hex.
        home: The nodes responsible for the key, first choice first.
        told_by: The node that responded to the lookup; empty if none did.
        nearest: The nodes nearest to the key that the lookup found.
    """

    key: str
    partition: int
    epoch: int
    home: tuple[Place, ...]
    told_by: str = ""
    nearest: tuple[Place, ...] = ()


class RepairView(View, frozen=True, kw_only=True):
    """One node's progress in sending blob copies to the other nodes that should have them.

    Attributes:
        walking: Whether the node is scanning its blobs now, and may find more to send.
        checked: Blobs seen by the current or the last scan.
        blobs_left: Copies still to send, as far as the scan has found them.
        blobs_sent: Copies sent since the repair was last idle.
        bytes_per_s: The average speed since the repair was last idle.
        left_s: Seconds until the end at the average speed; -1 while that is unknown.
    """

    walking: bool = False
    checked: int = 0
    blobs_left: int = 0
    bytes_left: int = 0
    blobs_sent: int = 0
    bytes_sent: int = 0
    bytes_per_s: float = 0.0
    left_s: float = 0.0


class NodeStorage(View, frozen=True, kw_only=True):
    """What one storage node stores, and what it is busy with.

    Attributes:
        state: `up`, `draining` or `gone`.
        answers: Whether the node responded; if not, its figures are unknown.
        space: `ok`, `low` (takes no new replicas) or `read-only` (refuses clients' puts too).
        free_bytes: Free space of its file system.
        blobs: The number of blob replicas on the node.
        leaving_bytes: The size of the copies that still have to move to other nodes.
        cache_bytes: Bytes of cached copies.
        trash_bytes: Bytes marked for deletion.
    """

    id: str
    name: str
    state: str = "up"
    answers: bool = True
    space: str = "ok"
    free_bytes: int = -1
    total_bytes: int = -1
    blobs: int = 0
    bytes: int = 0
    leaving_bytes: int = 0
    cache_bytes: int = 0
    trash_bytes: int = 0
    repair: RepairView = RepairView()


class StorageView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/storage`, in order of names."""

    nodes: tuple[NodeStorage, ...]


class RepairStarted(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/repair`.

    Attributes:
        missed: Names of the nodes that did not respond, or whose release lacks this call.
    """

    missed: tuple[str, ...] = ()


class PassView(View, frozen=True, kw_only=True):
    """One pass of a scrub, which checks all blob copies on a node for corruption.

    Attributes:
        finished_at: When the pass ended; 0 while it is running.
        blobs: Copies that were read to their end and found good.
        rotten: Corrupt copies; they were set aside, and repair replaces them.
        unreadable: Copies that the disk failed to read; they are treated like corrupt ones.
    """

    began_at: float
    finished_at: float = 0.0
    blobs: int = 0
    bytes: int = 0
    rotten: int = 0
    unreadable: int = 0


class NodeScrub(View, frozen=True, kw_only=True):
    """The progress of one node's scrub, which checks its blob copies for corruption.

    Attributes:
        answers: Whether the node responded.
        running: The pass that is under way.
        last: The last finished pass.
        aside: Corrupt copies that are kept until they are replaced.
    """

    id: str
    name: str
    answers: bool = True
    running: PassView | None = None
    last: PassView | None = None
    aside: int = 0


class ScrubView(View, frozen=True, kw_only=True):
    """The response to `GET` and `POST /api/v1/scrub`, in order of names."""

    nodes: tuple[NodeScrub, ...]


class UsageView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/usage`: the storage used by a prefix's or an owner's tags.

    Attributes:
        owner: The owner whose tags were counted; empty for all owners.
        blobs: The number of distinct blobs in the tags.
        bytes: The size of the distinct blobs, without replicas.
        unknown: The number of blobs whose size is unknown to all responding nodes.
    """

    prefix: str
    owner: str
    tags: int
    blobs: int
    bytes: int
    unknown: int = 0


class LostFiles(View, frozen=True, kw_only=True):
    """A tag that references blobs which no responding node has.

    Attributes:
        lost: The number of these blobs.
        blobs: The number of all the tag's blobs.
        first: The ID of the first lost blob.
    """

    tag: str
    lost: int
    blobs: int
    first: str


class LostFilesPage(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/lost-files`: the affected tags among one page of all tags.

    Attributes:
        next: The `after` value for the next page, or empty if this is the last page.
        is_complete: False if some tags of the page could not be listed or checked.
    """

    tags: tuple[LostFiles, ...]
    next: str = ""
    is_complete: bool = True


class QuotaKind(enum.StrEnum):
    """Whether a quota covers the tags of an owner or those with a prefix."""

    OWNER = "owner"
    PREFIX = "prefix"


class QuotaView(View, frozen=True, kw_only=True):
    """A quota; body of `PUT /api/v1/quotas`.

    Attributes:
        kind: Whether `name` is an owner or a prefix of tag names.
        bytes: The limit on the size of distinct blobs, without replicas; None for no limit.
        tags: The limit on the number of tags; None for no limit.
        used_bytes: The bytes in use; -1 if they were not counted.
        used_tags: The number of tags in use; -1 if they were not counted.
    """

    kind: QuotaKind
    name: str
    bytes: int | None = None
    tags: int | None = None
    used_bytes: int = -1
    used_tags: int = -1


class QuotaList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/quotas`: all quotas, with freshly counted usage."""

    quotas: tuple[QuotaView, ...]
