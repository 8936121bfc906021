"""What has happened to the cluster since this node joined it, as far as it has heard.

The feed follows gossip and the layout, and sends nothing. It is kept in memory.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from peerdisco.node.status.facts import FACTS_KEY, LOAD_KEY, facts_of, load_of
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
"""All ephemeral nodes that come and go within this time share one event."""


class _News(NamedTuple):
    kind: str
    text: str
    level: Level | None = None


class _Seen(NamedTuple):
    """The properties of a member whose changes become events."""

    state: MemberState
    generation: int
    version: str
    slots: int
    paused: str
    space: str
    is_drained: bool


_SPACE = {
    "ok": _News("disk_ok", "has free disk space again", Level.GOOD),
    "low": _News("disk_low", "is low on disk space", Level.WARNING),
    "read-only": _News("disk_full", "has a full disk, and takes no data", Level.DANGER),
}
_STORAGE = {
    NodeState.UP: _News("stores", "stores data"),
    NodeState.DRAINING: _News("draining", "is being drained: its data moves away"),
    NodeState.GONE: _News("removed", "is removed: it stores no data any more"),
}


class Feed:
    """The cluster's events. Subscribe `on_member` to gossip, and `on_layout` to the storage."""

    def __init__(
        self, me: str, wall_time: Callable[[], float], name_of: Callable[[str], str]
    ) -> None:
        self._me = me
        self._wall_time = wall_time
        self._name_of = name_of
        self._events: deque[ClusterEvent] = deque(maxlen=EVENTS_MAX)
        self._number = 0
        self._since: BoundedDict[str, float] = BoundedDict(MEMBERS_MAX)
        self._seen: BoundedDict[str, _Seen] = BoundedDict(MEMBERS_MAX)
        self._layout: Layout | None = None
        """None until this node has joined: the members that it meets by then are no news."""
        self._ephemeral: ClusterEvent | None = None
        self._ephemeral_began = 0.0
        self._ephemeral_counts: Counter[str] = Counter()

    def begin(self, layout: Layout) -> None:
        """Start to record events, now that this node has joined."""
        self._layout = layout
        self._since.put(self._me, self._wall_time())
        self._add(_News("started", "started"), self._me)

    def events(self) -> list[ClusterEvent]:
        """The recorded events, newest first."""
        return list(reversed(self._events))

    def since(self, node: str) -> float:
        """When a member got its state; 0 if that was before this node joined."""
        return self._since.get(node, 0.0)

    def on_member(self, change: MemberChanged) -> None:
        member = change.member
        is_news = change.previous is not None or member.state is MemberState.ALIVE
        if self._layout is not None and member.state is not change.previous and is_news:
            self._since.put(member.id, self._wall_time())
        if FACTS_KEY not in member.metadata:  # wait until the member's name has arrived
            return
        before = self._seen.get(member.id)
        now = _seen(member, before)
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
            for news in _changes(before, now, will_return=member.back_by is not None):
                self._add(news, member.id)
        elif member.id != self._me and now.state < MemberState.DEAD:
            is_back = member.generation > 1 and self._layout.node(member.id) is not None
            kind, text = ("back", "is back") if is_back else ("joined", "joined")
            self._add(_News(kind, text, Level.GOOD), member.id)

    def on_layout(self, layout: Layout) -> None:
        before = self._layout
        if before is None:
            return
        self._layout = layout
        old, new = ({node.id: node.state for node in one.nodes} for one in (before, layout))
        for node in sorted(old.keys() | new.keys()):
            state = new.get(node, NodeState.GONE)
            if state is not old.get(node, NodeState.GONE):
                self._add(_STORAGE[state], node)
        if layout.replicas != before.replicas:
            self._add(_News("layout", f"Files now get {layout.replicas} copies"))
        if layout.register_replicas != before.register_replicas:
            count = layout.placement.register_set_size
            self._add(_News("layout", f"Tags and jobs now get {count} replicas"))
        if before.previous and not layout.previous:
            text = "Rebalancing of tags is complete"
            self._add(_News("layout", text, Level.GOOD))

    def _count_ephemeral(self, what: str) -> None:
        now, counts = self._wall_time(), self._ephemeral_counts
        shared = self._ephemeral if now < self._ephemeral_began + EPHEMERAL_S else None
        if shared is not None and shared in self._events:
            self._events.remove(shared)
        else:
            self._ephemeral_began = now
            counts.clear()
        counts[what] += 1
        (first, count), *rest = sorted(counts.items())
        parts = [f"{plural(count, 'ephemeral node')} {first}", *(f"{n} {did}" for did, n in rest)]
        self._add(_News("ephemeral", ", ".join(parts)))
        self._ephemeral = self._events[-1]

    def _add(self, news: _News, node: str = "") -> None:
        self._number += 1
        name = self._name_of(node) if node else ""
        at = self._wall_time()
        self._events.append(
            ClusterEvent(number=self._number, at=at, node=node, name=name, **news._asdict())
        )


def _seen(member: Member, before: _Seen | None) -> _Seen:
    """A member's current values; what has not arrived again after a restart stays as it was."""
    facts, pause = facts_of(member.metadata.get(FACTS_KEY)), pause_of(member)
    load = load_of(member.metadata.get(LOAD_KEY))
    disk = load.space, bool(load.is_drained)
    paused = pause.reason if pause else ""
    if before is not None:
        disk = disk if LOAD_KEY in member.metadata else (before.space, before.is_drained)
        paused = paused if PAUSE_KEY in member.metadata else before.paused
    return _Seen(member.state, member.generation, facts.version, facts.slots, paused, *disk)


def _changes(before: _Seen, now: _Seen, *, will_return: bool) -> Iterator[_News]:
    if now.state is not before.state or now.generation != before.generation:
        yield _new_state(before, now, will_return=will_return)
    if now.version != before.version:
        yield _News("upgraded", f"runs version {now.version} instead of {before.version}")
    if now.slots != before.slots:
        yield _News("slots", f"has {plural(now.slots, 'slot')} instead of {before.slots}")
    if now.paused and not before.paused:
        reason = now.paused if now.paused.startswith("paused ") else f"paused: {now.paused}"
        yield _News("paused", f"is {reason}", Level.WARNING)
    if before.paused and not now.paused:
        yield _News("resumed", "takes tasks again", Level.GOOD)
    if now.is_drained and not before.is_drained:
        yield _News("drained", "is drained: it holds nothing, and can be stopped", Level.GOOD)
    if now.space != before.space and now.space in _SPACE:
        yield _SPACE[now.space]


def _new_state(before: _Seen, now: _Seen, *, will_return: bool) -> _News:
    if now.state is MemberState.ALIVE:
        how = " after a restart" if now.generation != before.generation else ""
        return _News("back", f"is back{how}", Level.GOOD)
    if now.state is MemberState.SUSPECT:
        return _News("suspect", "is suspect: it does not respond", Level.WARNING)
    if will_return:
        return _News("stopped", "was stopped", Level.WARNING)
    if now.state is MemberState.LEFT:
        return _News("left", "left")
    return _News("dead", "is dead", Level.DANGER)
