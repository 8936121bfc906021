"""The JSON messages of the REST API about the maintenance of the storage. Pure.

They cover garbage collection, the layout, lookups, repair, scrubbing and quotas. As in
`messages.py`, clients ignore unknown fields, new fields are appended with a default, sizes are in
bytes, and times are in seconds.
"""

from __future__ import annotations

import enum

from peerdisco_common.rest.messages import View


class CollectionAction(enum.StrEnum):
    """What an operator may ask of the garbage collection."""

    RUN = "run"
    DRY_RUN = "dry_run"
    HOLD = "hold"
    RELEASE = "release"


class CollectionRequest(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/gc`."""

    action: CollectionAction


class Tally(View, frozen=True, kw_only=True):
    """Number and size of the copies with one verdict: keep, revive, condemn, remove or forget."""

    verdict: str
    copies: int
    bytes: int


class Doomed(View, frozen=True, kw_only=True):
    """A copy that a real run would mark for deletion or delete, and why."""

    id: str
    bytes: int
    verdict: str
    reason: str


class CollectionView(View, frozen=True, kw_only=True):
    """The response to `GET` and `POST /api/v1/gc`: the newest garbage collection.

    Attributes:
        generation: The number of the collection; 0 when there was none.
        held: Whether an operator has suspended garbage collection.
        phase: `begin`, `mark`, `sweep` or `done`.
        partitions: Parts of the name space that were read, of `partitions_total`.
        registers: How many tags and other registers were read.
        references: How many blobs the registers refer to.
        nodes: Nodes whose copies were examined.
        tallies: What became of the copies so far.
        failed: Why the collection was aborted; an abort never deletes anything by mistake.
        sample: For a dry run, some of the copies that a real run would delete.
        began_at: When the latest real run began; 0 if there was none.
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


class LayoutNode(View, frozen=True, kw_only=True):
    """A node as the layout sees it, with what it holds.

    Attributes:
        zone: The failure domain of the node; empty if it is a zone of its own.
        capacity: The units of space that the node offers.
        state: `up`, `draining` or `gone`.
        partitions: For how many partitions it is a replica.
        blobs: Copies that the node holds as a replica; -1 if it did not respond, as are `bytes`,
            `leaving_blobs` and `leaving_bytes`.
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
    """The response to `GET /api/v1/layout`.

    Attributes:
        replicas: The number of copies of all data, when there are enough nodes.
        moving: Whether registers are being moved to new replicas.
        awaited: Names of unresponsive nodes without which the move cannot finish.
        given_up: Names of nodes that were given up, which never store data again.
        voters: Names of the voters of the layout's Raft group.
        register_replicas: The replicas that each tag and job record has now.
        requested: The `register_replicas` that an operator has asked for; 0 if they are automatic.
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
    """A change of the layout."""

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

    Attributes:
        node: The id or name of the node to change; unused by the actions on replicas.
        replicas: The new number of copies, for the actions `replicas` and `register-replicas`.
        force: Remove a node although it still has copies to move.
    """

    action: LayoutAction
    node: str = ""
    replicas: int = 0
    force: bool = False


class PlannedNode(View, frozen=True, kw_only=True):
    """One node before and after a change."""

    id: str
    name: str
    partitions_before: int
    partitions_after: int
    blobs_in: int
    bytes_in: int


class LayoutPlan(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/layout/plan`: what a change would move.

    Attributes:
        moved: How many assignments of a partition to a node change.
        homes: How many assignments of a partition to a node there are in all.
        blobs: Copies that have to be sent.
        unknown: Names of nodes that did not report what they store, so sizes may be higher.
        copies: The number of copies of all data after the change.
        stale: Share of all tags that may miss their last changes if the node is given up.
        lost: Share of all tags that are lost if the node is given up.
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
    """A node in the response to a lookup."""

    id: str
    name: str


class FoundView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/dht`: where a key lives.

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
    """The progress of one node's repair: the copies that it has to send to others.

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
    """What one node of the layout holds, and what it is busy with.

    Attributes:
        state: `up`, `draining` or `gone`.
        answers: Whether the node responded; if not, its figures are unknown.
        space: `ok`, `low` (takes no new replicas) or `read-only` (refuses clients' puts too).
        free_bytes: Free space of its file system.
        blobs: Copies that it holds as a replica.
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
    """One pass of a scrub over all copies of a node.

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
    """The progress of one node's scrub.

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
    """The response to `GET /api/v1/usage`: what the tags of a prefix or an owner hold.

    Attributes:
        owner: The owner whose tags were counted; empty for all owners.
        blobs: The number of distinct blobs in the tags.
        bytes: The size of the distinct blobs, without replicas.
        unknown: Blobs whose size no node that responded knows.
    """

    prefix: str
    owner: str
    tags: int
    blobs: int
    bytes: int
    unknown: int = 0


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
    """The response to `GET /api/v1/quotas`, counted now."""

    quotas: tuple[QuotaView, ...]
