"""The pure rules that turn the check of one blob into its redundancy, a remedy and a next action.

Every node that has a blob applies the same rules, and ties are broken by hash. Suppose that x is on
a, b and c, and that d replaces c in the layout. Both a and b find that d lacks x, but the hash
selects a, so d receives one copy. For other blobs it selects b, so the survivors share the work.
Likewise only one holder *counts* x, so the nodes' counts add up to the blobs that lack copies.

A *stand-in* is a node outside the replica set that stores a copy for a full or dead replica. A
leaving node uses stand-ins for faulty replicas too, because those are never replaced.
"""

import enum
from collections.abc import Callable, Mapping, Sequence

from msgspec import Struct

from peerdisco_dht.blobs.acknowledgement import rank
from peerdisco_dht.blobs.messages import BlobRow, Copy, Role, Stored
from peerdisco_dht.ports import NodeId


class Action(enum.IntEnum):
    """When and how a blob is checked next. An earlier member overrides a later one."""

    CHECK = enum.auto()
    """At once, because there is news about the blob, or the view has changed."""
    TAKE_OVER = enum.auto()
    """Like POLL, but another node must send a copy. An idle node sends the copy itself."""
    POLL = enum.auto()
    """Every few seconds, because a live node lacks a copy, is full or did not respond."""
    WAIT = enum.auto()
    """Rarely, because only dead nodes lack a copy."""
    CONFIRM = enum.auto()
    """At once, but with a cheaper request, because the copy is new and no shortage is known."""
    DONE = enum.auto()
    """At the next scan. The blob needs no record."""


class Remedy(enum.Enum):
    """What a node does with its copy after a check."""

    NONE = enum.auto()
    APPLY_DELETION = enum.auto()
    """Another replica knows that all owners have released the blob."""
    ADOPT_COUNT = enum.auto()
    DELETE_GARBAGE = enum.auto()
    """The copy is misplaced, and the replicas have moved the blob to the trash."""
    SEND = enum.auto()
    SEND_TO_STAND_INS = enum.auto()
    NOTIFY_SENDER = enum.auto()
    AWAIT_ARRIVAL = enum.auto()
    GIVE_UP = enum.auto()
    """The copy is misplaced, and there are enough others (`excess.py`)."""


class Priority(enum.IntEnum):
    """How close a blob is to being lost, closest first."""

    LAST_COPY = enum.auto()
    AT_RISK = enum.auto()
    LOW = enum.auto()
    COMPLETE = enum.auto()
    UNKNOWN = enum.auto()


class Redundancy(Struct, frozen=True, gc=False):
    """How well a blob is replicated."""

    copies: int
    """The number of known copies, including this node's, or 0 if the blob was not checked."""
    is_lacking: bool = False
    """Whether the blob has too few copies. A cache leaves this report to the other holders."""
    is_counted: bool = False
    """Whether this node is the holder that counts the blob. This implies `is_lacking`."""
    is_at_risk: bool = False
    needs_zone: bool = False
    """Whether all copies are in one zone, although they should not be."""

    @property
    def priority(self) -> Priority:
        if self.is_at_risk and self.copies == 1:
            return Priority.LAST_COPY
        if self.is_at_risk or self.needs_zone:
            return Priority.AT_RISK
        if self.is_lacking:
            return Priority.LOW
        return Priority.COMPLETE if self.copies else Priority.UNKNOWN

    @property
    def needs_repair(self) -> bool:
        return self.is_lacking or self.is_at_risk or self.needs_zone


UNKNOWN = Redundancy(copies=0)


def is_at_risk(copies: int, wanted: int, tolerated: int) -> bool:
    """Return True if a blob has lost half of its copies, or `tolerated` failures could lose it."""
    return copies < wanted and copies <= max(wanted // 2, tolerated)


class View(Struct, frozen=True):
    """What the rules use of the layout and the membership. A new view outdates every check."""

    me: NodeId
    zone_of: Callable[[NodeId], str]
    since: int = 0
    """The epoch in which the replica sets last changed."""
    down: tuple[NodeId, ...] = ()
    usual_copies: int = 3
    tolerated: int = 1
    """The number of simultaneous node failures that the cluster should survive."""
    survives_several: bool = False
    is_partitioned: bool = False
    """Whether more nodes are down than the layout survives, which suggests a network failure."""
    is_leaving: bool = False
    faulty: tuple[NodeId, ...] = ()
    """The storage nodes that a fault makes unusable. Some of them may be `down` too."""
    usable_count: int = 0
    """The number of usable storage nodes."""


class Check(Struct, frozen=True):
    """What this node has learnt by asking the replicas of one of its blobs."""

    view: View
    blob: str
    row: BlobRow
    replica_set: Sequence[NodeId]
    replicas: Sequence[NodeId]
    """The nodes that should store the blob: its replica set, unless a tag sets another number."""
    responses: Mapping[NodeId, Stored]
    """The responses of the other nodes in `replicas`. A node that is silent or failed has none."""
    holders: tuple[NodeId, ...]
    """The other nodes that have a copy: the replicas first, and then the stand-ins."""
    has_silent_stand_in: bool = False

    @property
    def copies(self) -> int:
        return 1 + len(self.holders)

    def select(self, outcome: Copy) -> dict[NodeId, Stored]:
        responses = {**self.responses, **dict.fromkeys(self._list_bypassed(), Stored(Copy.FULL))}
        return {node: stored for node, stored in responses.items() if stored.copy is outcome}

    def _list_bypassed(self) -> list[NodeId]:
        """Return the faulty replicas that a leaving node treats as full, if it has stand-ins."""
        view = self.view
        if not view.is_leaving or view.usable_count < len(self.replicas):
            return []
        return [node for node in view.faulty if node in self.replicas and node not in self.holders]

    def list_receivers(self) -> list[NodeId]:
        """Return the replicas that lack the blob, have space, and are not receiving it yet."""
        return [node for node, stored in self.select(Copy.MISSING).items() if not stored.arriving]

    def is_displaced(self) -> bool:
        """Return True if no node of the replica set is known to have the blob."""
        return not any(node in self.replica_set for node in (self.view.me, *self.holders))

    def needs_stand_ins(self) -> bool:
        """Return True if a replica is full, or if so many are dead that repair cannot wait."""
        dead = sum(node in self.view.down for node in self.replicas)
        is_stranded = dead >= max(2, len(self.replicas) - 1) and not self.view.is_partitioned
        return is_stranded or bool(self.select(Copy.FULL))

    def choose_stand_ins(self, candidates: Sequence[NodeId]) -> list[NodeId]:
        """Return the receivers: one stand-in for each full replica, or one for all dead ones."""
        free = [node for node in candidates if node not in (self.view.me, *self.holders)]
        wanted = len(self.select(Copy.FULL)) or 1
        present = len(candidates) - len(free)
        return free[: max(0, wanted - present)]

    def assess(self) -> Redundancy:
        view = self.view
        copies = self.copies
        is_lacking = copies < len(self.replicas) and not self._is_spare
        zones = {view.zone_of(node) for node in (view.me, *self.holders)}
        wants_zones = view.survives_several and len(set(map(view.zone_of, self.replicas))) > 1
        return Redundancy(
            copies,
            is_lacking,
            is_counted=is_lacking and self.choose_counter() == view.me,
            is_at_risk=is_at_risk(copies, len(self.replicas), view.tolerated),
            needs_zone=wants_zones and len(zones) == 1,
        )

    def choose_counter(self) -> NodeId | None:
        """Return the holder that counts the blob as lacking a copy, or None if it lacks none."""
        holders = self.holders if self._is_spare else (self.view.me, *self.holders)
        if len(holders) >= len(self.replicas):
            return None
        unaware = self._find_unaware_holders()
        usable = [node for node in holders if node not in self.view.faulty] or holders
        return min(
            usable,
            key=lambda node: (node not in self.replicas, node in unaware, rank(self.blob, node)),
        )

    def choose_sender(self) -> NodeId:
        """Return the replica that sends the missing copies, or this node if no replica can."""
        unaware = self._find_unaware_holders()
        senders = [node for node in self.select(Copy.HELD) if node not in unaware]
        if self.view.me in self.replicas:
            senders.append(self.view.me)
        usable = [node for node in senders if node not in self.view.faulty] or senders
        return min(usable, key=lambda node: rank(self.blob, node), default=self.view.me)

    def choose_verifier(self) -> NodeId:
        """Return the holder that must verify its copy before this node gives up its own."""
        return min(self.holders, key=lambda node: node in self.view.faulty)

    def find_required_count(self) -> int:
        """Return the `replicas` value that the local row should have.

        Garbage collection tells this number only to the replica set, so other nodes learn it there.
        The highest number applies, because a replica may have missed a raised number.
        """
        if self.view.me in self.replica_set:
            return self.row.replicas
        held = self.select(Copy.HELD)
        reported = [held[node].replicas for node in self.replica_set if node in held]
        return max(reported, key=self._count_copies, default=self.row.replicas)

    def choose_remedy(self, *, scanning: bool = False, take_over: bool = False) -> Remedy:
        """Decide what to do. With `take_over`, this node sends in place of the chosen sender."""
        view = self.view
        is_replica = view.me in self.replicas
        held = self.select(Copy.HELD)
        full = self.select(Copy.FULL)
        if scanning and self._is_spare and len(held) == len(self.replicas):
            return Remedy.NONE  # A scan visits caches only in case they are needed.
        if self.select(Copy.RELEASED):
            return Remedy.APPLY_DELETION
        if self.find_required_count() != self.row.replicas:
            return Remedy.ADOPT_COUNT
        if not is_replica and held and all(stored.trashed for stored in held.values()):
            return Remedy.DELETE_GARBAGE  # Otherwise repair would keep spreading the blob.
        if self.list_receivers():
            is_sender = take_over or self.choose_sender() == view.me
            return Remedy.SEND if is_sender else Remedy.NOTIFY_SENDER
        if self.select(Copy.MISSING):
            return Remedy.AWAIT_ARRIVAL
        is_excess = not is_replica and len(self.holders) >= len(self.replicas)
        # Only a leaving node may rely on stand-ins: they would all rely on each other.
        if is_excess and (not full or view.is_leaving):
            return Remedy.GIVE_UP
        if full and (take_over or self._list_bypassed() or self.choose_sender() == view.me):
            return Remedy.SEND_TO_STAND_INS
        if is_replica and not self.holders and self.needs_stand_ins():
            return Remedy.SEND_TO_STAND_INS
        return Remedy.NONE

    def choose_action(self, remedy: Remedy, redundancy: Redundancy) -> Action:
        """Decide when to check the blob again, after `remedy` has been applied."""
        view = self.view
        if remedy in (Remedy.NOTIFY_SENDER, Remedy.AWAIT_ARRIVAL):
            return Action.TAKE_OVER
        if remedy in (Remedy.APPLY_DELETION, Remedy.ADOPT_COUNT, Remedy.DELETE_GARBAGE):
            return Action.POLL
        full = self.select(Copy.FULL)
        silent = [node for node in self.replicas if node != view.me and node not in self.responses]
        if silent:
            can_change = remedy is not Remedy.NONE or bool(full) or self.has_silent_stand_in
            are_dead = all(node in view.down for node in silent)
            return Action.WAIT if are_dead and not can_change else Action.POLL
        must_leave = view.is_leaving and bool(full) and remedy is not Remedy.GIVE_UP
        return Action.POLL if must_leave or redundancy.needs_repair else Action.DONE

    @property
    def _is_spare(self) -> bool:
        """A cache may be evicted, so it counts only if it is the last copy."""
        return self.row.role is Role.CACHE and bool(self.holders)

    def _find_unaware_holders(self) -> list[NodeId]:
        """Return the holders that have missed a raised number of copies, and would not add any."""
        wanted = {node: stored.replicas for node, stored in self.select(Copy.HELD).items()}
        wanted[self.view.me] = self.row.replicas
        highest = max(map(self._count_copies, wanted.values()))
        return [node for node, count in wanted.items() if self._count_copies(count) < highest]

    def _count_copies(self, replicas: int) -> int:
        return replicas or self.view.usual_copies
