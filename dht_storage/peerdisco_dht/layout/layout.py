"""The layout: which nodes count for storage, agreed by a Raft group and numbered by epochs. Pure.

`Layout` is small and changes a few times a day. `LayoutMachine` applies the commands of the group
"layout" to it; it is deterministic and does no I/O. A change of the nodes does not replace the old
placement at once: it is kept in `previous` until every register was handed over, and meanwhile a
quorum needs majorities of the old replica sets *and* of the new ones (joint consensus, as in
Ongaro's Raft dissertation, section 4.3). `FinishHandover` ends that.

`planner.py` decides which commands are due, `placement.py` computes replica sets, `cache.py` stores
the layout on a node.
"""

from __future__ import annotations

import enum
import sys
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import dataclass

import msgspec

from peerdisco_common.codec import BadMessage, Message, convert, decode, encode, load
from peerdisco_dht.layout.placement import Candidate, Table, place

REPLICAS_MIN = 3
"""The smallest configurable replica set, so that one lost node leaves a majority."""
REPLICAS_MAX = 7
REGISTER_REPLICAS = (3, 5)
"""The replicas that registers can have apart from blobs: enough for one lost node, or for two."""
WITH_BLOBS = 0
"""As `register_replicas`: registers are on the replica sets of blobs, as before release 0.4.0."""
AUTOMATIC = 0
"""As `requested`: the size of the cluster decides how many replicas registers have."""
CAPACITY_MAX = 64
PREVIOUS_MAX = 8
"""Placements that may wait for their handover at the same time."""


class NodeState(enum.StrEnum):
    """What a node in the layout is asked to do."""

    UP = "up"
    """The node holds data."""
    DRAINING = "draining"
    """The node gets nothing new, and its data moves away."""
    GONE = "gone"
    """The node holds nothing, and is added again only by an operator."""


class StorageNode(Message, frozen=True, array_like=True):
    """A node as the layout sees it.

    Attributes:
        zone: The node's failure domain; empty when it is a zone of its own.
        capacity: Units of space that it offers, 1 to 64.
    """

    id: str
    zone: str = ""
    capacity: int = 1
    state: NodeState = NodeState.UP


class Placement(Message, frozen=True, array_like=True):
    """The part of a layout that replica sets are computed from.

    Attributes:
        since: The epoch in which the placement took effect.
        nodes: Sorted by id.
        replicas: Size of a blob's replica set when there are enough nodes.
        register_replicas: Size of a register's replica set, unless `replicas` is larger.
    """

    since: int
    nodes: tuple[StorageNode, ...]
    replicas: int
    register_replicas: int = WITH_BLOBS

    def candidates(self) -> list[Candidate]:
        """The nodes that may hold partitions."""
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
        """How many nodes may be lost at a time, once all data is on its replica sets."""
        return (self.register_set_size - 1) // 2

    def zone_sizes(self) -> Counter[str]:
        """How many nodes store data in each zone."""
        return Counter(node.zone or node.id for node in self.nodes if node.state is NodeState.UP)

    @property
    def survives_zone(self) -> bool:
        """Whether every register keeps a majority without any one zone."""
        largest = max(self.zone_sizes().values(), default=0)
        return largest <= self.failures_tolerated or bool(self._zone_max())

    def survives(self, nodes: Collection[str]) -> bool:
        """Whether every register keeps a majority without these nodes."""
        zones = [one.zone or one.id for one in self.candidates() if one.id in nodes]
        return len(zones) <= self.failures_tolerated or (len({*zones}) == 1 and self.survives_zone)

    def _zone_max(self) -> int:
        """The most replicas of a register in one zone; 0 if a limit is needless or impossible."""
        most, sizes = self.failures_tolerated, self.zone_sizes().values()
        if self.register_replicas == WITH_BLOBS or max(sizes, default=0) <= most:
            return 0
        return most if sum(min(size, most) for size in sizes) >= self.register_set_size else 0


class Forgetting(Message, frozen=True, array_like=True):
    """How far dead registers may have been forgotten; see `collection/tombstone_collector.py`.

    Attributes:
        epoch: The latest in which all storing nodes have marked their tombstones; 0 for none.
        before: The one before. Tombstones that were marked until then may be gone.
        version: No tombstone that is gone had a higher version.
        nodes: Those that have marked in `epoch`. Any other may have values that are gone.
    """

    epoch: int = 0
    before: int = 0
    version: int = 0
    nodes: tuple[str, ...] = ()


class Layout(Message, frozen=True, array_like=True):
    """The agreed state of the storage; epoch 0 on a node that has not received any.

    Attributes:
        epoch: Grows by one with every change.
        nodes: Sorted by id.
        voters: Members of the layout's own Raft group.
        replicas: Size of a blob's replica set when there are enough nodes.
        since: The epoch in which the placement took effect.
        previous: Older placements, oldest first, that are not handed over yet.
        lost: Nodes that an operator gave up. They never hold data again: others continued without
            what they remember, and their newer ballots would overrule it.
        register_replicas: Size of a register's replica set, unless `replicas` is larger.
        requested: The `register_replicas` that an operator has asked for. The planner follows it
            while there are enough nodes, and all of them support it.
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

    @property
    def placement(self) -> Placement:
        """The placement that new data follows."""
        return Placement(self.since, self.nodes, self.replicas, self.register_replicas)

    @property
    def failures_tolerated(self) -> int:
        """How many nodes may be lost at a time, once all data is on its replica sets."""
        return self.placement.failures_tolerated

    @property
    def group_size(self) -> int:
        """The voters that a Raft group needs to survive as many losses as the data; at least 3."""
        return max(REPLICAS_MIN, 2 * self.failures_tolerated + 1)

    @property
    def has_register_sets(self) -> bool:
        """Whether registers have replica sets of their own, or are still moving off them."""
        return any(one.register_replicas for one in (self.placement, *self.previous))

    def node(self, node: str) -> StorageNode | None:
        return next((entry for entry in self.nodes if entry.id == node), None)


def encode_layout(layout: Layout) -> bytes:
    """Encode a layout for a node that will route by it.

    An earlier release would ignore `register_replicas`, and take a minority for a quorum. So it
    must fail to decode such a layout: that is wrapped in a map.
    """
    return encode(_Wrapped(layout) if layout.has_register_sets else layout)


def decode_layout(data: bytes) -> Layout:
    """The reverse of `encode_layout`; raises BadMessage."""
    value = load(data)
    return convert(value, _Wrapped).layout if isinstance(value, dict) else convert(value, Layout)


class _Wrapped(msgspec.Struct, frozen=True):
    layout: Layout


class AddNodes(Message, frozen=True, array_like=True, tag="add"):
    """Let nodes hold data; known ones are replaced by the new entry."""

    nodes: tuple[StorageNode, ...]


class RemoveNodes(Message, frozen=True, array_like=True, tag="remove"):
    """Remove nodes; one that comes back may be added again."""

    ids: tuple[str, ...]


class GiveUp(Message, frozen=True, array_like=True, tag="give-up"):
    """Remove nodes that are permanently lost, accepting the loss of data that only they have.

    Registers of which they were the majority continue with what the other replicas have. Such a
    machine can return only as a new node, with an empty disk.
    """

    ids: tuple[str, ...]


class SetState(Message, frozen=True, array_like=True, tag="state"):
    """Change the state of a node in the layout."""

    id: str
    state: NodeState


class SetVoters(Message, frozen=True, array_like=True, tag="voters"):
    """Publish the voters of the layout's group."""

    voters: tuple[str, ...]


class SetReplicas(Message, frozen=True, array_like=True, tag="replicas"):
    """Change the size of the replica sets."""

    replicas: int


class SetRegisterReplicas(Message, frozen=True, array_like=True, tag="register-replicas"):
    """Change the size of the registers' replica sets. Only the planner knows when that is safe."""

    replicas: int


class RequestRegisterReplicas(Message, frozen=True, array_like=True, tag="request"):
    """Tell the planner how many replicas registers should have."""

    replicas: int


class FinishHandover(Message, frozen=True, array_like=True, tag="finish"):
    """Everything is handed over to the placement that began in epoch `since`."""

    since: int


class Forget(Message, frozen=True, array_like=True, tag="forget"):
    """All storing nodes have marked their tombstones. It counts only in the epoch of that."""

    forgetting: Forgetting


class Resume(Message, frozen=True, array_like=True, tag="resume"):
    """Continue from a layout that was in effect, although the log that led to it is lost."""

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


@dataclass(frozen=True, slots=True)
class LayoutChange:
    """The result of a command.

    Attributes:
        layout: The layout after the command.
        refused: Why the command changed nothing; empty when it succeeded.
    """

    layout: Layout
    refused: str = ""


def change(layout: Layout, command: Command) -> LayoutChange:
    """Apply a command to a layout, without I/O. A command without effect keeps the epoch."""
    match command:
        case AddNodes(nodes):
            if any(not 1 <= node.capacity <= CAPACITY_MAX for node in nodes):
                return LayoutChange(layout, f"invalid capacity: use 1 to {CAPACITY_MAX} units")
            added = [node.id for node in nodes]
            kept = tuple(node for node in layout.nodes if node.id not in added)
            nodes = tuple(node for node in nodes if node.id not in layout.lost)
            return _placed(layout, (*kept, *nodes))
        case RemoveNodes(ids):
            kept = tuple(node for node in layout.nodes if node.id not in ids)
            return _placed(layout, kept)
        case GiveUp(ids):
            return _without(layout, ids)
        case SetState(node, state):
            if layout.node(node) is None:
                return LayoutChange(layout, f"node {node} is not in the layout")
            nodes = tuple(
                msgspec.structs.replace(entry, state=state) if entry.id == node else entry
                for entry in layout.nodes
            )
            return _placed(layout, nodes)
        case SetReplicas(replicas):
            if not REPLICAS_MIN <= replicas <= REPLICAS_MAX:
                return LayoutChange(
                    layout, f"invalid number of replicas: use {REPLICAS_MIN} to {REPLICAS_MAX}"
                )
            return _placed(layout, layout.nodes, replicas=replicas)
        case SetRegisterReplicas(replicas):
            return _placed(layout, layout.nodes, register_replicas=replicas)
        case RequestRegisterReplicas(replicas):
            return _requested(layout, replicas)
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
            return _forgetting(layout, forgetting)
        case Resume(known):
            return LayoutChange(known if known.epoch > layout.epoch else layout)


def _forgetting(layout: Layout, forgetting: Forgetting) -> LayoutChange:
    if forgetting.epoch != layout.epoch or layout.previous:
        return LayoutChange(layout, "the storage layout has changed")
    epoch = layout.epoch + 1
    return LayoutChange(msgspec.structs.replace(layout, epoch=epoch, forgetting=forgetting))


def _requested(layout: Layout, replicas: int) -> LayoutChange:
    if replicas not in (AUTOMATIC, *REGISTER_REPLICAS):
        return LayoutChange(layout, "invalid number of replicas of registers: use 3, 5 or auto")
    # Always a new epoch: a voter does not know the earlier request if an earlier release has made
    # its snapshot, and all voters must count alike.
    return LayoutChange(msgspec.structs.replace(layout, epoch=layout.epoch + 1, requested=replicas))


def _placed(
    layout: Layout,
    nodes: tuple[StorageNode, ...],
    previous_max: int = PREVIOUS_MAX,
    **sizes: int,
) -> LayoutChange:
    """Replace a layout's nodes and replica counts, keeping the old placement for the handover."""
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


def _without(layout: Layout, ids: tuple[str, ...]) -> LayoutChange:
    """Remove nodes that were given up, so that no handover waits for them any more."""
    kept = tuple(node for node in layout.nodes if node.id not in ids)
    # No limit on pending handovers: most likely they are waiting for these very nodes.
    result = _placed(layout, kept, previous_max=sys.maxsize)
    lost = tuple(dict.fromkeys((*layout.lost, *ids)))
    if result.refused or lost == layout.lost:
        return result
    return LayoutChange(msgspec.structs.replace(result.layout, epoch=layout.epoch + 1, lost=lost))


class LayoutMachine:
    """The state machine of the Raft group "layout".

    Args:
        on_change: Called with every new layout, in order, while it is applied.
    """

    def __init__(self, on_change: Callable[[Layout], object]) -> None:
        self._on_change = on_change
        self.layout = Layout()

    def apply(self, index: int, command: bytes) -> LayoutChange:
        """Apply a committed command. The index is not needed: commands are safe to repeat."""
        del index
        try:
            result = change(self.layout, decode(command, Command))  # type: ignore[arg-type]  # mypy has no type of union types
        except BadMessage as error:
            return LayoutChange(self.layout, str(error))
        self._become(result.layout)
        return result

    def snapshot(self) -> bytes:
        # Not wrapped: a node of an earlier release becomes a voter only once it has a newer layout.
        return encode(self.layout)

    def restore(self, data: bytes) -> None:
        self._become(decode(data, Layout))

    def _become(self, layout: Layout) -> None:
        changed = layout != self.layout
        self.layout = layout
        if changed:
            self._on_change(layout)
