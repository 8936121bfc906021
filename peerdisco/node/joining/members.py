"""Answers the questions that job coordination and storage ask about the cluster's members.

Gossip knows which nodes are alive, and the layout knows which nodes store data. These classes
combine both sources, so that the other components need to know neither.
"""

from collections.abc import Callable, Iterable

from peerdisco.jobpack import python_order, runs_on
from peerdisco.messages import Capacity, JobSpec
from peerdisco.node.status.facts import FACTS_KEY, facts_of, has_vanished, is_permanent
from peerdisco.node.status.faults import is_hung
from peerdisco.node.status.outdated import is_outdated
from peerdisco.node.status.pauses import pause_of
from peerdisco.node.status.sides import has_split_off
from peerdisco.node.status.usable import Faults, UsableMembers
from peerdisco_common.addresses import Address
from peerdisco_dht import Layout, NodeState
from peerdisco_gossip import Member, MemberChanged, Membership, MemberState

AWAY_S = 600.0
"""A node that is down for longer than this no longer counts as a member, unless it stores data."""


class ClusterMembers(UsableMembers):
    """The members of the cluster, as job coordination sees them.

    Every node that stores data counts as a member, even if gossip has not heard of that node yet.
    Otherwise a node that restarts while most others are down would mistake the few nodes that it
    has met for the whole cluster, and would give a job too few voters.
    """

    def __init__(
        self,
        membership: Membership,
        layout: Callable[[], Layout],
        name_of: Callable[[str], str] = str,
        faults: Faults | None = None,
    ) -> None:
        self.faults = faults
        self._membership = membership
        self._layout = layout
        self.name_of = name_of

    def alive(self) -> list[str]:
        """Return the sorted IDs of the nodes that are alive or suspected, including this node."""
        return self._on_this_side(self._membership.alive())

    def suspected(self) -> list[str]:
        """Return the sorted IDs of the nodes that do not respond, but are not declared dead yet."""
        return self._on_this_side(self._membership.suspected())

    def permanent(self) -> list[str]:
        """Return the sorted IDs of the live nodes, except those that are known to be ephemeral."""
        return self._on_this_side(self._membership.permanent())

    def known(self) -> list[str]:
        """Return the sorted IDs of all nodes of the cluster, including nodes that are down."""
        removed = frozenset(self.removed())
        storage_nodes = [node.id for node in self._layout().nodes]
        known = [node for node in (*self.recent(AWAY_S), *storage_nodes) if node not in removed]
        return sorted({*self.alive(), *known})

    def without_ephemeral(self, nodes: Iterable[str]) -> list[str]:
        """Return the given nodes except for ephemeral nodes, which cannot be a job's voters."""
        layout = self._layout()
        permanent = []
        for node in nodes:
            member = self._membership.member(node)
            # A node that gossip has not met is known from the saved members or from the layout,
            # and neither of those lists ephemeral nodes.
            if member is None or is_permanent(member, layout):
                permanent.append(node)
        return permanent

    def recent(self, absent_s: float) -> list[str]:
        """Return the IDs of the nodes that were alive within the last `absent_s` seconds."""
        return self._on_this_side(self._membership.known(absent_s))

    def removed(self) -> list[str]:
        """Return the IDs of the nodes that have left, or that an operator has removed."""
        members = self._membership.members()
        layout = self._layout()
        left = [member.id for member in members if member.state is MemberState.LEFT]
        gone = [node.id for node in layout.nodes if node.state is NodeState.GONE]
        return [*left, *gone, *layout.lost]

    def zones(self) -> dict[str, str]:
        """Return the failure zone of each storage node.

        A node that has no zone counts as a separate zone.
        """
        nodes = self._layout().nodes
        return {node.id: node.zone or node.id for node in nodes if node.state is NodeState.UP}

    def group_size(self) -> int:
        """Return the number of Raft voters that a job should have.

        With that number, a job survives as many node failures as the stored data does.
        """
        return self._layout().group_size

    def unfit(self, spec: JobSpec) -> list[str]:
        """Return the IDs of the live nodes whose Python version must not run a job.

        A run could use several versions. It uses the oldest, so that it restarts on the same
        version while the nodes are being upgraded. A node of unknown version is never listed.
        """
        facts = {
            node: facts_of(self._membership.metadata_of(node, FACTS_KEY)) for node in self.alive()
        }
        fitting = (own.python for own in facts.values() if own.slots and runs_on(spec, own.python))
        python = min(fitting, key=python_order, default=spec.python)
        return [node for node, own in facts.items() if own.python not in ("", python)]

    def capacities(self) -> dict[str, Capacity]:
        """Return the resources that each recently live node has announced for tasks."""
        announced = _collect_facts(self._list_recent())
        return {node: facts_of(facts).for_tasks for node, facts in announced.items()}

    def paused(self) -> list[str]:
        """Return the IDs of the live nodes that must not receive new tasks."""
        members = map(self._membership.member, self.alive())
        return [member.id for member in members if member and pause_of(member)]

    def hung(self) -> list[str]:
        """Return the IDs of the faulty nodes whose disks hang, so that their tasks cannot end."""
        members = map(self._membership.member, self.find_faults())
        return [member.id for member in members if member and is_hung(member)]

    def wires(self) -> dict[str, int]:
        """Return the highest protocol version that each node has announced.

        A node is left out if it has been down for longer than `AWAY_S`, or if it is ephemeral and
        down. Jobs do not wait for such nodes.
        """
        awaited = (member for member in self._list_recent() if not has_vanished(member))
        return {node: facts_of(facts).wire[1] for node, facts in _collect_facts(awaited).items()}

    def subscribe(self, callback: Callable[[object], None]) -> None:
        """Call `callback` whenever a member joins, becomes suspected, dies or leaves.

        Changes to a member's metadata, such as its load, are frequent and are not reported.
        """

        def report_state_change(change: MemberChanged) -> None:
            if change.member.state is not change.previous:
                callback(change)

        self._membership.subscribe(report_state_change)

    def _list_recent(self) -> Iterable[Member]:
        return filter(None, map(self._membership.member, self.recent(AWAY_S)))

    def _on_this_side(self, nodes: list[str]) -> list[str]:
        return _select_own_side(nodes, self._membership, self._layout())


class PermanentMembers(UsableMembers):
    """Lists the members of the cluster that are not ephemeral, for the storage layer.

    Ephemeral nodes are left out, because the blobs that they cache must not count as replicas.
    """

    def __init__(
        self, membership: Membership, layout: Callable[[], Layout], faults: Faults
    ) -> None:
        self.faults = faults
        self._membership = membership
        self._layout = layout

    def alive(self) -> list[str]:
        """Return the sorted IDs of the permanent nodes that are alive or suspected."""
        return _select_own_side(self._membership.permanent(), self._membership, self._layout())

    def address_of(self, node: str) -> Address | None:
        return self._membership.address_of(node)


def _select_own_side(nodes: list[str], membership: Membership, layout: Layout) -> list[str]:
    """Leave out the nodes that this node does not work with (see `sides.py`)."""
    nodes = _omit_outdated(nodes, membership)
    if not layout.lost:
        return nodes
    return [node for node in nodes if not has_split_off(membership.member(node), layout)]


def _omit_outdated(nodes: list[str], membership: Membership) -> list[str]:
    return [node for node in nodes if not is_outdated(membership.metadata_of(node, FACTS_KEY))]


def _collect_facts(members: Iterable[Member]) -> dict[str, bytes]:
    """Return the encoded `NodeFacts` (static properties) that members announced, by node ID."""
    announced = {member.id: member.metadata.get(FACTS_KEY) for member in members}
    return {node: facts for node, facts in announced.items() if facts}


def list_successors(membership: Membership, me: str, count: int) -> list[str]:
    """Return up to `count` live, permanent nodes that follow this node in the ring of their IDs.

    The choice rarely changes, so connections can be reused.
    """
    alive = _omit_outdated(membership.permanent(), membership)
    later = [node for node in alive if node > me]
    earlier = [node for node in alive if node < me]
    return [*later, *earlier][:count]
