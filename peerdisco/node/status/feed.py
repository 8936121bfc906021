"""The cluster's event feed, which lists what has happened since this node joined.

The feed only observes gossip and the layout, and sends no messages. It is kept in memory, so each
node has its own feed, and a restart clears it.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from peerdisco.node.status.facts import FACTS_KEY, LOAD_KEY, facts_of, load_of
from peerdisco.node.status.faults import own_fault
from peerdisco.node.status.pauses import PAUSE_KEY, pause_of
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.plural import plural
from peerdisco_common.rest.activity import ClusterEvent
from peerdisco_common.rest.messages import Level
from peerdisco_dht import Layout, NodeState
from peerdisco_gossip import Member, MemberChanged, MemberState

EVENTS_MAX = 500
MEMBERS_MAX = 8192
EPHEMERAL_S = 600.0
"""Ephemeral nodes that join or leave within this time share one event, to keep the feed short."""


class _EventText(NamedTuple):
    kind: str
    text: str
    level: Level | None = None


class _MemberSnapshot(NamedTuple):
    """A copy of a member's properties, which is compared with the next copy to detect events."""

    state: MemberState
    generation: int
    version: str
    slots: int
    paused: str
    space: str
    is_drained: bool
    fault: str


_SILENCE = ("suspect", "dead")
"""The kinds of events that are no news for a node that was removed."""
_SPACE = {
    "ok": _EventText("disk_ok", "has free disk space again", Level.GOOD),
    "low": _EventText("disk_low", "is low on disk space", Level.WARNING),
    "read-only": _EventText("disk_full", "has a full disk, and takes no data", Level.DANGER),
}
_STORAGE = {
    NodeState.UP: _EventText("stores", "stores data"),
    NodeState.DRAINING: _EventText("draining", "is being drained: its data moves away"),
    NodeState.GONE: _EventText("removed", "is removed: it stores no data any more"),
}


class Feed:
    """Records recent changes of the cluster's members and storage nodes as events for the web UI.

    The caller must subscribe `on_member` to gossip, and `on_layout` to the storage.
    """

    def __init__(
        self, me: str, wall_time: Callable[[], float], name_of: Callable[[str], str]
    ) -> None:
        self._me = me
        self._wall_time = wall_time
        self._name_of = name_of
        self._events: deque[ClusterEvent] = deque(maxlen=EVENTS_MAX)
        self._number = 0
        self._since: BoundedDict[str, float] = BoundedDict(MEMBERS_MAX)
        self._seen: BoundedDict[str, _MemberSnapshot] = BoundedDict(MEMBERS_MAX)
        self._layout: Layout | None = None
        """This is None while the node is joining, so that existing members cause no events."""
        self._ephemeral: ClusterEvent | None = None
        self._ephemeral_began = 0.0
        self._ephemeral_counts: Counter[str] = Counter()

    def begin(self, layout: Layout) -> None:
        """Start recording events. Call this once the node has joined its cluster."""
        self._layout = layout
        self._since.put(self._me, self._wall_time())
        self._add(_EventText("started", "started"), self._me)

    def events(self) -> list[ClusterEvent]:
        """Return the recorded events, newest first."""
        return list(reversed(self._events))

    def since(self, node: str) -> float:
        """Return when a member's state (such as alive or dead) last changed, or 0 if unknown."""
        return self._since.get(node, 0.0)

    def on_member(self, change: MemberChanged) -> None:
        member = change.member
        is_news = change.previous is not None or member.state is MemberState.ALIVE
        if self._layout is not None and member.state is not change.previous and is_news:
            self._since.put(member.id, self._wall_time())
        if FACTS_KEY not in member.metadata:  # The event must wait for the member's name.
            return
        before = self._seen.get(member.id)
        now = _take_snapshot(member, before)
        self._seen.put(member.id, now)
        if self._layout is None or before == now or not (before or self.since(member.id)):
            return
        if member.is_ephemeral and member.id != self._me:
            is_living = now.state < MemberState.DEAD
            if is_living != (before is not None and before.state < MemberState.DEAD):
                self._count_ephemeral("joined" if is_living else "left")
        elif before is not None:
            if now.generation != before.generation:
                self._since.put(member.id, self._wall_time())
            entry = self._layout.node(member.id)
            is_removed = member.id in self._layout.lost or (entry and entry.state is NodeState.GONE)
            for news in _list_changes(before, now, will_return=member.back_by is not None):
                if not (is_removed and news.kind in _SILENCE):
                    self._add(news, member.id)
        elif member.id != self._me and now.state < MemberState.DEAD:
            stores = facts_of(member.metadata[FACTS_KEY]).stores
            is_back = member.generation > 1 and (not stores or self._layout.node(member.id))
            kind, text = ("back", "is back") if is_back else ("joined", "joined")
            self._add(_EventText(kind, text, Level.GOOD), member.id)

    def on_layout(self, layout: Layout) -> None:
        before = self._layout
        if before is None:
            return
        self._layout = layout
        old = {node.id: node.state for node in before.nodes}
        new = {node.id: node.state for node in layout.nodes}
        for node in sorted(old.keys() | new.keys()):
            state = new.get(node, NodeState.GONE)
            if state is not old.get(node, NodeState.GONE):
                self._add(_STORAGE[state], node)
        if layout.replicas != before.replicas:
            self._add(_EventText("layout", f"Files now get {layout.replicas} copies"))
        if layout.register_replicas != before.register_replicas:
            count = layout.placement.register_set_size
            self._add(_EventText("layout", f"Tags and jobs now get {count} replicas"))
        if before.previous and not layout.previous:
            self._add(_EventText("layout", "Rebalancing of tags is complete", Level.GOOD))

    def _count_ephemeral(self, what: str) -> None:
        now = self._wall_time()
        counts = self._ephemeral_counts
        shared = self._ephemeral if now < self._ephemeral_began + EPHEMERAL_S else None
        if shared is not None and shared in self._events:
            self._events.remove(shared)
        else:
            self._ephemeral_began = now
            counts.clear()
        counts[what] += 1
        (first, count), *rest = sorted(counts.items())
        parts = [f"{plural(count, 'ephemeral node')} {first}", *(f"{n} {did}" for did, n in rest)]
        self._add(_EventText("ephemeral", ", ".join(parts)))
        self._ephemeral = self._events[-1]

    def _add(self, news: _EventText, node: str = "") -> None:
        self._number += 1
        name = self._name_of(node) if node else ""
        self._events.append(
            ClusterEvent(
                number=self._number, at=self._wall_time(), node=node, name=name, **news._asdict()
            )
        )


def _take_snapshot(member: Member, before: _MemberSnapshot | None) -> _MemberSnapshot:
    """Return a member's current properties.

    After a restart, a member's metadata arrives piece by piece. A property that has not arrived yet
    keeps its earlier value, so that the restart does not look like a change of that property.
    """
    facts = facts_of(member.metadata.get(FACTS_KEY))
    pause = pause_of(member)
    load = load_of(member.metadata.get(LOAD_KEY))
    disk = load.space, bool(load.is_drained)
    paused = pause.reason if pause else ""
    if before is not None:
        disk = disk if LOAD_KEY in member.metadata else (before.space, before.is_drained)
        paused = paused if PAUSE_KEY in member.metadata else before.paused
    return _MemberSnapshot(
        member.state,
        member.generation,
        facts.version,
        facts.slots,
        paused,
        *disk,
        own_fault(member),
    )


def _list_changes(
    before: _MemberSnapshot, now: _MemberSnapshot, *, will_return: bool
) -> Iterator[_EventText]:
    if now.state is not before.state or now.generation != before.generation:
        yield _describe_new_state(before, now, will_return=will_return)
    if now.version != before.version:
        yield _EventText("upgraded", f"runs version {now.version} instead of {before.version}")
    if now.slots != before.slots:
        yield _EventText("slots", f"has {plural(now.slots, 'slot')} instead of {before.slots}")
    if now.paused and not before.paused:
        reason = now.paused if now.paused.startswith("paused ") else f"paused: {now.paused}"
        yield _EventText("paused", f"is {reason}", Level.WARNING)
    if before.paused and not now.paused:
        yield _EventText("resumed", "takes tasks again", Level.GOOD)
    if now.fault != before.fault:
        yield (
            _EventText("faulty", f"is faulty: {now.fault}", Level.DANGER)
            if now.fault
            else _EventText("mended", "is no longer faulty", Level.GOOD)
        )
    if now.is_drained and not before.is_drained:
        yield _EventText("drained", "is drained: it holds nothing, and can be stopped", Level.GOOD)
    if now.space != before.space and now.space in _SPACE:
        yield _SPACE[now.space]


def _describe_new_state(
    before: _MemberSnapshot, now: _MemberSnapshot, *, will_return: bool
) -> _EventText:
    if now.state is MemberState.ALIVE:
        how = " after a restart" if now.generation != before.generation else ""
        return _EventText("back", f"is back{how}", Level.GOOD)
    if now.state is MemberState.SUSPECT:
        return _EventText("suspect", "is suspect: it does not respond", Level.WARNING)
    if will_return:
        return _EventText("stopped", "was stopped", Level.WARNING)
    if now.state is MemberState.LEFT:
        return _EventText("left", "left")
    return _EventText("dead", "is dead", Level.DANGER)
