"""The layout, and the pure state machine that changes it.

The layout lists the storage nodes. It is small, changes a few times a day, and is replicated by the
Raft group "layout". Each version has a number, its *epoch*. The part of a layout that determines
the replica sets is its *placement*.

A new placement does not replace the old one at once. The old one stays in `previous` until every
register has been handed over. Meanwhile a quorum needs majorities of both the old and the new
replica sets, as in joint consensus (Ongaro's Raft dissertation, section 4.3). For example:

    epoch 5   nodes a b c     a register is on {a, b, c}
    epoch 6   AddNodes(d)     it belongs on {a, b, d}; writes need two of that and two of {a, b, c}
    epoch 7   FinishHandover  it has been copied, and two of {a, b, d} are enough

Without the joint phase, {a, c} under the old layout and {b, d} under the new one could each commit
a different value.

`planner.py` decides which commands are due, `placement.py` computes the replica sets, and
`cache.py` keeps the layout on each node.
"""

import enum
import sys
from collections import Counter
from collections.abc import Callable, Collection

import msgspec

from peerdisco_common.codec import BadMessage, Message, convert, decode, encode, load
from peerdisco_dht.layout.placement import Candidate, Table, place

REPLICAS_MIN = 3
"""The smallest configurable replica set, so that one lost node leaves a majority."""
REPLICAS_MAX = 7
REGISTER_REPLICAS = (3, 5)
"""The possible sizes of separate replica sets for registers, which survive one or two failures."""
WITH_BLOBS = 0
"""The value of `register_replicas` that stores registers on the same replica sets as blobs."""
AUTOMATIC = 0
"""The value of `requested` that lets the cluster's size decide the number of register replicas."""
CAPACITY_MAX = 64
DISMISSED_MAX = 64
PREVIOUS_MAX = 8
"""Maximum number of old placements that may wait for their handover at the same time."""


class NodeState(enum.StrEnum):
    """Whether a node in the layout stores data, is being emptied, or has been retired."""

    UP = "up"
    """The node holds data."""
    DRAINING = "draining"
    """The node gets nothing new, and its data moves away."""
    GONE = "gone"
    """The node holds nothing, and is added again only by an operator."""


class StorageNode(Message, frozen=True, array_like=True):
    """A node's entry in the storage layout.

    Attributes:
        zone: The node's failure domain, such as a rack. If empty, the node is a zone of its own.
        capacity: The node's relative share of the data, from 1 to 64.
    """

    id: str
    zone: str = ""
    capacity: int = 1
    state: NodeState = NodeState.UP


class Placement(Message, frozen=True, array_like=True):
    """The nodes and replication factors that determine which nodes store which data.

    Attributes:
        since: The version (epoch) of the storage layout in which these values took effect.
        nodes: The storage nodes, sorted by ID.
        replicas: The number of copies of each blob, if there are enough nodes.
        register_replicas: The number of copies of each metadata record, such as a tag. If
            `replicas` is larger, that number applies.
    """

    since: int
    nodes: tuple[StorageNode, ...]
    replicas: int
    register_replicas: int = WITH_BLOBS

    def candidates(self) -> list[Candidate]:
        """Return the nodes that can be assigned data, which excludes draining and retired nodes."""
        return [
            Candidate(node.id, node.zone, node.capacity)
            for node in self.nodes
            if node.state is NodeState.UP
        ]

    def blob_table(self) -> Table:
        return place(self.candidates(), self.replicas)

    def register_table(self) -> Table:
        size = max(self.replicas, self.register_replicas)
        return place(self.candidates(), size, self._zone_max())

    @property
    def register_set_size(self) -> int:
        storing = sum(node.state is NodeState.UP for node in self.nodes)
        return min(max(self.replicas, self.register_replicas), storing)

    @property
    def failures_tolerated(self) -> int:
        """The number of nodes that can fail at once without making any metadata unavailable."""
        return (self.register_set_size - 1) // 2

    def zone_sizes(self) -> Counter[str]:
        """Return the number of active storage nodes in each zone."""
        return Counter(node.zone or node.id for node in self.nodes if node.state is NodeState.UP)

    @property
    def survives_zone(self) -> bool:
        """True if all metadata keeps a majority of its replicas when any one zone fails."""
        largest = max(self.zone_sizes().values(), default=0)
        return largest <= self.failures_tolerated or bool(self._zone_max())

    def survives(self, nodes: Collection[str]) -> bool:
        """Return True if all metadata keeps a majority of its replicas when `nodes` fail."""
        zones = [node.zone or node.id for node in self.candidates() if node.id in nodes]
        return len(zones) <= self.failures_tolerated or (len({*zones}) == 1 and self.survives_zone)

    def _zone_max(self) -> int:
        """Return the maximum number of a metadata record's replicas in any one zone.

        The result is 0 if there is no limit.

        There is no limit if none is needed, or if there are too few zones to meet it.
        """
        most = self.failures_tolerated
        sizes = self.zone_sizes().values()
        if self.register_replicas == WITH_BLOBS or max(sizes, default=0) <= most:
            return 0
        return most if sum(min(size, most) for size in sizes) >= self.register_set_size else 0


class Forgetting(Message, frozen=True, array_like=True):
    """The cluster's progress in removing tombstones (records of deleted metadata).

    Removal happens in rounds. Each round marks the new tombstones, and removes those that the
    previous round has marked. A round is identified by a version of the storage layout.

    Attributes:
        epoch: The latest round in which all nodes marked their tombstones, or 0.
        before: The round before that one. The tombstones that it marked may be gone.
        version: An upper bound on the version numbers of all removed tombstones.
        nodes: The nodes that took part in the latest round. Any other node may still store values
            that have been deleted.
    """

    epoch: int = 0
    before: int = 0
    version: int = 0
    nodes: tuple[str, ...] = ()


class Layout(Message, frozen=True, array_like=True):
    """The cluster's agreed list of storage nodes, and its replication settings.

    Attributes:
        epoch: A version number that grows with every change. It is 0 before the first layout.
        nodes: The storage nodes, sorted by ID.
        voters: The members of the Raft group that replicates the layout.
        replicas: The number of copies of each blob, if there are enough nodes.
        since: The epoch in which the current assignment of data to nodes took effect.
        previous: The older assignments from which metadata is still being moved, oldest first.
        lost: The nodes that an operator has declared lost. They may never store data again, because
            their stale values could override newer ones.
        register_replicas: The number of copies of each metadata record, such as a tag. If
            `replicas` is larger, that number applies.
        requested: The value of `register_replicas` that an operator has asked for. It is applied
            while there are enough nodes, and all of them support it.
        dismissed: The last nodes that an operator has removed while they were down. This only keeps
            the status from reporting them as dead.
    """

    epoch: int = 0
    nodes: tuple[StorageNode, ...] = ()
    voters: tuple[str, ...] = ()
    replicas: int = REPLICAS_MIN
    since: int = 0
    previous: tuple[Placement, ...] = ()
    lost: tuple[str, ...] = ()
    register_replicas: int = WITH_BLOBS
    requested: int = AUTOMATIC
    forgetting: Forgetting = Forgetting()
    dismissed: tuple[str, ...] = ()

    @property
    def placement(self) -> Placement:
        """The current nodes and replication factors, which determine where data belongs."""
        return Placement(self.since, self.nodes, self.replicas, self.register_replicas)

    @property
    def failures_tolerated(self) -> int:
        """The number of nodes that can fail at once without making any metadata unavailable."""
        return self.placement.failures_tolerated

    @property
    def group_size(self) -> int:
        """The number of voters that a Raft group needs to be as fault tolerant as the storage."""
        return max(REPLICAS_MIN, 2 * self.failures_tolerated + 1)

    @property
    def has_register_sets(self) -> bool:
        """True if metadata has its own replication factor, separate from that of blobs.

        This also holds while data is still moving from an earlier placement that had one.
        """
        return any(placement.register_replicas for placement in (self.placement, *self.previous))

    def node(self, node: str) -> StorageNode | None:
        return next((entry for entry in self.nodes if entry.id == node), None)

    def is_storage_node(self, node: str) -> bool:
        """Return True if the node is in the layout, and is neither draining nor gone."""
        return any(candidate.id == node for candidate in self.placement.candidates())


def encode_layout(layout: Layout) -> bytes:
    """Encode the list of storage nodes and replication settings, to send it or to store it.

    A layout in which metadata has its own replica sets is wrapped. Both forms are stored on disks.
    """
    return encode(_Wrapped(layout) if layout.has_register_sets else layout)


def decode_layout(data: bytes) -> Layout:
    """Decode a layout that `encode_layout` produced. Raises BadMessage if `data` is invalid."""
    value = load(data)
    return convert(value, _Wrapped).layout if isinstance(value, dict) else convert(value, Layout)


class _Wrapped(msgspec.Struct, frozen=True):
    layout: Layout


class AddNodes(Message, frozen=True, array_like=True, tag="add"):
    """A command that adds storage nodes to the layout, or updates the entries of existing ones."""

    nodes: tuple[StorageNode, ...]


class RemoveNodes(Message, frozen=True, array_like=True, tag="remove"):
    """A command that removes nodes from the layout. They may be added again if they return."""

    ids: tuple[str, ...]
    is_by_operator: bool = False


class GiveUp(Message, frozen=True, array_like=True, tag="give-up"):
    """A command that removes permanently lost nodes, and accepts losing data that only they had.

    Metadata that had most of its replicas on these nodes continues from the remaining replicas.
    Such a machine can return only as a new node, with an empty disk.
    """

    ids: tuple[str, ...]


class SetState(Message, frozen=True, array_like=True, tag="state"):
    """A command that marks a storage node as active, draining or retired."""

    id: str
    state: NodeState


class SetVoters(Message, frozen=True, array_like=True, tag="voters"):
    """A command that records the current voters of the layout's Raft group in the layout."""

    voters: tuple[str, ...]


class SetReplicas(Message, frozen=True, array_like=True, tag="replicas"):
    """A command that changes the default number of copies of each blob."""

    replicas: int


class SetRegisterReplicas(Message, frozen=True, array_like=True, tag="register-replicas"):
    """A command that changes the number of copies of each metadata record, such as a tag.

    The change is safe only while all nodes are up, so operators use `RequestRegisterReplicas`.
    """

    replicas: int


class RequestRegisterReplicas(Message, frozen=True, array_like=True, tag="request"):
    """A command that records how many copies of each metadata record an operator wants.

    The cluster makes the actual change as soon as that is safe.
    """

    replicas: int


class FinishHandover(Message, frozen=True, array_like=True, tag="finish"):
    """A command that records that all metadata has moved to its new nodes.

    `since` is the version of the storage layout that began the move.
    """

    since: int


class Forget(Message, frozen=True, array_like=True, tag="forget"):
    """A command that records that all storage nodes have marked their tombstones for removal.

    The command is refused if the set of storage nodes or their settings have changed in the
    meantime.
    """

    forgetting: Forgetting


class Resume(Message, frozen=True, array_like=True, tag="resume"):
    """A command that restores a known layout after the Raft log that produced it was lost."""

    layout: Layout


Command = (
    AddNodes
    | RemoveNodes
    | GiveUp
    | SetState
    | SetVoters
    | SetReplicas
    | SetRegisterReplicas
    | RequestRegisterReplicas
    | FinishHandover
    | Forget
    | Resume
)


class LayoutChange(msgspec.Struct, frozen=True):
    """The result of applying a command to the storage layout.

    Attributes:
        layout: The layout after the command.
        refused: The reason why the command was rejected, or empty if it succeeded.
    """

    layout: Layout
    refused: str = ""


def change(layout: Layout, command: Command) -> LayoutChange:
    """Return the result of applying `command` to `layout`.

    A command that has no effect leaves the epoch unchanged.
    """
    match command:
        case AddNodes(nodes):
            if any(not 1 <= node.capacity <= CAPACITY_MAX for node in nodes):
                return LayoutChange(layout, f"invalid capacity: use 1 to {CAPACITY_MAX} units")
            added = [node.id for node in nodes]
            kept = tuple(node for node in layout.nodes if node.id not in added)
            nodes = tuple(node for node in nodes if node.id not in layout.lost)
            return _change_placement(layout, (*kept, *nodes))
        case RemoveNodes(ids):
            kept = tuple(node for node in layout.nodes if node.id not in ids)
            if kept != layout.nodes:
                others = (node for node in layout.dismissed[-DISMISSED_MAX:] if node not in ids)
                layout = msgspec.structs.replace(
                    layout, dismissed=(*others, *(ids if command.is_by_operator else ()))
                )
            return _change_placement(layout, kept)
        case GiveUp(ids):
            return _give_up(layout, ids)
        case SetState(node, state):
            if layout.node(node) is None:
                return LayoutChange(layout, f"node {node} is not in the layout")
            nodes = tuple(
                msgspec.structs.replace(entry, state=state) if entry.id == node else entry
                for entry in layout.nodes
            )
            return _change_placement(layout, nodes)
        case SetReplicas(replicas):
            if not REPLICAS_MIN <= replicas <= REPLICAS_MAX:
                return LayoutChange(
                    layout, f"invalid number of replicas: use {REPLICAS_MIN} to {REPLICAS_MAX}"
                )
            return _change_placement(layout, layout.nodes, replicas=replicas)
        case SetRegisterReplicas(replicas):
            return _change_placement(layout, layout.nodes, register_replicas=replicas)
        case RequestRegisterReplicas(replicas):
            return _request_register_replicas(layout, replicas)
        case SetVoters(voters):
            if voters == layout.voters:
                return LayoutChange(layout)
            epoch = layout.epoch + 1
            return LayoutChange(msgspec.structs.replace(layout, epoch=epoch, voters=voters))
        case FinishHandover(since):
            if since != layout.since or not layout.previous:
                return LayoutChange(layout)
            epoch = layout.epoch + 1
            return LayoutChange(msgspec.structs.replace(layout, epoch=epoch, previous=()))
        case Forget(forgetting):
            return _record_forgetting(layout, forgetting)
        case Resume(known):
            return LayoutChange(known if known.epoch > layout.epoch else layout)


def _record_forgetting(layout: Layout, forgetting: Forgetting) -> LayoutChange:
    if forgetting.epoch != layout.epoch or layout.previous:
        return LayoutChange(layout, "the storage layout has changed")
    return LayoutChange(
        msgspec.structs.replace(layout, epoch=layout.epoch + 1, forgetting=forgetting)
    )


def _request_register_replicas(layout: Layout, replicas: int) -> LayoutChange:
    if replicas not in (AUTOMATIC, *REGISTER_REPLICAS):
        return LayoutChange(layout, "invalid number of replicas of registers: use 3, 5 or auto")
    # Always a new epoch: a voter does not know the earlier request if an earlier release has made
    # its snapshot, and all voters must count alike.
    return LayoutChange(msgspec.structs.replace(layout, epoch=layout.epoch + 1, requested=replicas))


def _change_placement(
    layout: Layout,
    nodes: tuple[StorageNode, ...],
    previous_max: int = PREVIOUS_MAX,
    **sizes: int,
) -> LayoutChange:
    """Return a storage layout with new nodes or replica counts.

    The result also lists the old assignment of data to nodes, from which metadata must be moved.
    """
    nodes = tuple(sorted(nodes, key=lambda node: node.id))
    resized = msgspec.structs.replace(layout, **sizes)
    if nodes == layout.nodes and resized == layout:
        return LayoutChange(layout)
    epoch = layout.epoch + 1
    new = msgspec.structs.replace(resized, epoch=epoch, since=epoch, nodes=nodes)
    if not new.placement.candidates():
        return LayoutChange(layout, "at least one node must store data")
    previous = layout.previous
    old = layout.placement
    moves = old.candidates() != new.placement.candidates() or resized != layout
    if old.candidates() and moves:
        previous = (*previous, old)
    if len(previous) > previous_max:
        return LayoutChange(
            layout,
            f"{previous_max} layout changes are still in progress; wait until they are complete",
        )
    return LayoutChange(msgspec.structs.replace(new, previous=previous))


def _give_up(layout: Layout, ids: tuple[str, ...]) -> LayoutChange:
    """Remove permanently lost nodes from a storage layout.

    Pending moves of data then no longer wait for these nodes.
    """
    kept = tuple(node for node in layout.nodes if node.id not in ids)
    # No limit on pending handovers: most likely they are waiting for these very nodes.
    result = _change_placement(layout, kept, previous_max=sys.maxsize)
    lost = tuple(dict.fromkeys((*layout.lost, *ids)))
    if result.refused or lost == layout.lost:
        return result
    return LayoutChange(msgspec.structs.replace(result.layout, epoch=layout.epoch + 1, lost=lost))


class LayoutMachine:
    """The Raft state machine that applies committed commands to the storage layout.

    Args:
        on_change: Called with each new layout, in order.
    """

    def __init__(self, on_change: Callable[[Layout], object]) -> None:
        self._on_change = on_change
        self.layout = Layout()

    def apply(self, index: int, command: bytes) -> LayoutChange:
        """Apply a committed command to the layout, and return the new layout or a refusal."""
        del index
        try:
            result = change(self.layout, decode(command, Command))  # type: ignore[arg-type]  # mypy has no type of union types
        except BadMessage as error:
            return LayoutChange(self.layout, str(error))
        self._set_layout(result.layout)
        return result

    def snapshot(self) -> bytes:
        return encode(self.layout)

    def restore(self, data: bytes) -> None:
        self._set_layout(decode(data, Layout))

    def _set_layout(self, layout: Layout) -> None:
        changed = layout != self.layout
        self.layout = layout
        if changed:
            self._on_change(layout)
