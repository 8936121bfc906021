"""Decides which changes of the layout are due. Pure; runs on the leader of the layout's group.

`plan` returns the command to propose now, `choose_voters` the voters of the group. Neither reads a
clock or communicates; the composition root calls them on the leader about every second and proposes
the result. Commands are safe to propose twice.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from peerdisco_dht.layout.layout import (
    REGISTER_REPLICAS,
    WITH_BLOBS,
    AddNodes,
    Command,
    FinishHandover,
    Layout,
    NodeState,
    RemoveNodes,
    SetRegisterReplicas,
    SetState,
    StorageNode,
)

DEAD_AFTER_S = 600.0
AUTO_REMOVED_SHARE = 5
"""At most one node in this many may be missing at a time through automatic removal."""
REBUILD_TIMEOUTS = 6
"""A removed node counts as missing for this multiple of `dead_after_s`, while it is rebuilt."""
LARGE_FROM, LARGE_UNTIL = 7, 6
"""The storing nodes with which registers get five replicas, and the fewest with which they keep
them. The gap keeps a node that comes and goes from resizing every replica set."""


@dataclass(frozen=True, slots=True)
class MemberView:
    """A member as the leader of the layout sees it.

    Attributes:
        node: The member's entry for the layout.
        alive: Whether gossip believes the member alive.
        since: Since when it has been alive, or dead.
        stores: Whether it offers storage.
        is_drained: Whether its last report said that all its data has moved to others.
        is_upgraded: Whether it is known to understand replica sets of registers.
    """

    node: StorageNode
    alive: bool
    since: float
    stores: bool = True
    is_drained: bool = False
    is_upgraded: bool = False


@dataclass(frozen=True, slots=True)
class PlannerConfig:
    """Timeouts of the planner, in seconds.

    Attributes:
        join_after_s: How long a node must be alive before it stores data.
        dead_after_s: How long a node must be silent before its data is rebuilt elsewhere.
        voters: The minimum size of the Raft group that manages the storage layout, either 3 or 5,
            if the cluster has enough nodes.
    """

    join_after_s: float = 30.0
    dead_after_s: float = DEAD_AFTER_S
    voters: int = 3


class LostNodes:
    """Which nodes were removed from the layout while they were silent, and when.

    Every voter tracks this separately. One that has just started knows of none, but it must itself
    have found a node silent for `dead_after_s` before it removes any.
    """

    def __init__(self) -> None:
        self._holding: tuple[StorageNode, ...] = ()
        self._lost: dict[str, tuple[StorageNode, float]] = {}

    def watch(self, layout: Layout, members: Sequence[MemberView], now: float) -> None:
        """Record the nodes that have left the layout while silent, since the last call."""
        present = {node.id: node for node in layout.nodes}
        living = {member.node.id: member for member in members if member.alive}
        for node in self._holding:
            if node.id not in present and node.id not in living:
                self._lost[node.id] = (node, now)
        for name in present:
            self._lost.pop(name, None)
        self._holding = tuple(node for node in layout.nodes if node.state is NodeState.UP)

    def recent(self, now: float, config: PlannerConfig) -> tuple[StorageNode, ...]:
        """The removed nodes whose copies may not be rebuilt yet."""
        rebuild_s = REBUILD_TIMEOUTS * config.dead_after_s
        self._lost = {name: lost for name, lost in self._lost.items() if now - lost[1] < rebuild_s}
        return tuple(node for node, _ in self._lost.values())


def plan(
    layout: Layout,
    members: Sequence[MemberView],
    now: float,
    config: PlannerConfig,
    *,
    lost: Sequence[StorageNode] = (),
    handed_over: bool = False,
    is_mixed: bool = False,
) -> Command | None:
    """The next command that is due, or None.

    `now` is on the clock of the members' `since`. `lost` are the nodes that were removed recently
    (`LostNodes`), and `handed_over` is the result of `Storage.handed_over`. `is_mixed` says that a
    living node, even an ephemeral one, runs a release without replica sets of registers.
    """
    if layout.previous and handed_over:
        return FinishHandover(layout.since)
    joining = _joining(layout, members, now, config)
    if joining:
        return AddNodes(joining)
    for member in members:
        entry = layout.node(member.node.id) if member.is_drained and not member.alive else None
        if entry is not None and entry.state is NodeState.DRAINING:
            # A removed node would be added again after a reboot.
            return SetState(entry.id, NodeState.GONE)
    silent = _silent(layout, members, now, config, lost)
    return RemoveNodes(silent) if silent else _resize(layout, members, is_mixed=is_mixed)


def _resize(layout: Layout, members: Sequence[MemberView], *, is_mixed: bool) -> Command | None:
    """The command that gives registers the replicas that they should have, if it is safe now.

    It waits while a node is down: two nodes that are a minority of five are a majority of three.
    """
    wanted = WITH_BLOBS if is_mixed else register_replicas_wanted(layout)
    if wanted == layout.register_replicas or layout.previous:
        return None
    ready = {one.node.id for one in members if one.alive and (one.is_upgraded or is_mixed)}
    needed = [*(one.id for one in layout.placement.candidates()), *layout.voters]
    return SetRegisterReplicas(wanted) if all(node in ready for node in needed) else None


def register_replicas_wanted(layout: Layout) -> int:
    """The `register_replicas` that suit a layout's nodes, and an operator's request."""
    few, many = REGISTER_REPLICAS
    large = LARGE_UNTIL if layout.register_replicas == many else LARGE_FROM
    storing = len(layout.placement.candidates())
    is_large = (
        storing >= many and layout.requested == many if layout.requested else storing >= large
    )
    if is_large and layout.replicas < many:
        return many
    # No more replicas than blobs have: sets of their own are worth it only if they save a zone.
    shared, apart = (
        msgspec.structs.replace(layout.placement, register_replicas=one)
        for one in (WITH_BLOBS, few)
    )
    return few if apart.survives_zone and not shared.survives_zone else WITH_BLOBS


def _joining(
    layout: Layout, members: Sequence[MemberView], now: float, config: PlannerConfig
) -> tuple[StorageNode, ...]:
    """The nodes to add: all that wait, once one has waited long enough, to share one epoch.

    An entry that its node changed (zone, capacity) is renewed the same way. Nodes that an operator
    drained or removed stay as they are.
    """
    offers = [
        (member.since, _with_zone(layout, member.node))
        for member in sorted(members, key=lambda member: member.node.id)
        if member.alive and member.stores and member.node.id not in layout.lost
        if member.is_upgraded or not layout.has_register_sets
    ]
    waiting = [(since, node) for since, node in offers if _is_news(layout.node(node.id), node)]
    if not any(now - since >= config.join_after_s for since, _ in waiting):
        return ()
    return tuple(node for _, node in waiting)


def _with_zone(layout: Layout, node: StorageNode) -> StorageNode:
    """Give a node without a zone its earlier one, or if new the zone that all others share.

    As a zone of its own it would be given a copy of everything that the others hold.
    """
    if node.zone:
        return node
    known = layout.node(node.id)
    zones = dict.fromkeys(other.zone for other in (layout.nodes if known is None else (known,)))
    return msgspec.structs.replace(node, zone=next(iter(zones)) if len(zones) == 1 else "")


def _is_news(known: StorageNode | None, node: StorageNode) -> bool:
    return known is None or (known.state is NodeState.UP and known != node)


def _silent(
    layout: Layout,
    members: Sequence[MemberView],
    now: float,
    config: PlannerConfig,
    lost: Sequence[StorageNode],
) -> tuple[str, ...]:
    """Choose the nodes to remove for being silent too long, preferring the longest silent.

    A node is removed only if its data can be rebuilt: with no more than `replicas` nodes there is
    no other node for it, and a smaller replica set would tolerate fewer failures.
    """
    up = {node.id: node for node in layout.nodes if node.state is NodeState.UP}
    silent = sorted(
        (member.since, member.node.id)
        for member in members
        if member.node.id in up and not member.alive and now - member.since >= config.dead_after_s
    )
    all_nodes = [*up.values(), *lost]
    promised = (max(layout.replicas, layout.register_replicas) - 1) // 2
    chosen: list[str] = []
    for _, name in silent[: max(0, len(up) - layout.replicas)]:
        if _is_tolerable([*lost, *(up[each] for each in chosen), up[name]], all_nodes, promised):
            chosen.append(name)
    return tuple(sorted(chosen))


def _is_tolerable(
    lost: Sequence[StorageNode], all_nodes: Sequence[StorageNode], promised: int
) -> bool:
    """Whether these nodes may be missing at once: as `promised`, a fifth, or one of three zones.

    More silent nodes suggest a network failure, and the rest could not store all their data.
    """
    if len(lost) <= max(promised, len(all_nodes) // AUTO_REMOVED_SHARE):
        return True
    return len({*map(_zone, lost)}) == 1 and len({*map(_zone, all_nodes)}) > 2


def choose_voters(
    present: Sequence[str], members: Sequence[MemberView], now: float, config: PlannerConfig
) -> tuple[str, ...]:
    """The voters of the layout's group: one below three live nodes, else three or five.

    Current voters that are alive are kept, so the group changes only when it must, unless their
    zone would have a majority; then come nodes in the zones with the fewest voters, then the
    longest alive. When no node is alive, the current voters stay.

    The group does not shrink for a voter that was silent for less than `dead_after_s`,
    since it may only be restarting; and it never shrinks to one for a silent voter that is not
    forgotten, however long: the disk of the remaining voter would be the only copy of the layout,
    although another node is alive.
    """
    living = {member.node.id: member for member in members if member.alive}
    size = _voters_wanted(len(living), config.voters)
    silent_s = [now - m.since for m in members if m.node.id in present and not m.alive]
    if size < len(present) and silent_s and (size == 1 or min(silent_s) < config.dead_after_s):
        return tuple(present)
    zones = {m.node.id: _zone(m.node) for m in sorted(living.values(), key=_seniority)}
    kept = [node for node in present if node in living]
    chosen = spread_voters(kept, [node for node in zones if node not in kept], zones, size)
    return tuple(sorted(chosen)) if chosen else tuple(present)


def spread_voters(
    voters: Sequence[str], candidates: Sequence[str], zones: Mapping[str, str], size: int
) -> list[str]:
    """Choose up to `size` voters, so that no zone has a majority if that can be avoided.

    Apart from that, current voters stay. Candidates without an entry in `zones` come last, those
    in the zones with the fewest voters first, and ties go to the earlier one.
    """
    left = [*voters, *candidates]
    most = (size - 1) // 2
    offered = Counter(zones.get(node, node) for node in left if node in zones or node in voters)
    can_spread = sum(min(count, most) for count in offered.values()) >= size
    chosen: list[str] = []
    taken: Counter[str] = Counter()

    def rank(node: str) -> tuple[int, ...]:
        count = taken[zones.get(node, node)]
        is_crowded = can_spread and count >= most
        return (is_crowded,) if node in voters else (is_crowded, node not in zones, count)

    while left and len(chosen) < size:
        chosen.append(best := min(left, key=rank))
        left.remove(best)
        taken[zones.get(best, best)] += 1
    return chosen


def _voters_wanted(living: int, voters: int) -> int:
    if living < 3:
        return min(living, 1)
    return voters if living >= voters else 3


def _seniority(member: MemberView) -> tuple[float, str]:
    return member.since, member.node.id


def _zone(node: StorageNode) -> str:
    return node.zone or node.id
