"""Heartbeats between pairs of nodes, for all groups at once, as a pure core.

A node that leads any group with a peer as a member sends that peer one `NodeHeartbeat` per
interval, with a digest of all groups that it leads there. The peer compares the digest with the
groups in which it follows, and responds. If they differ, the leader's node sends the full list,
`LedGroups`, on the ordered link. Two timeouts matter, each of one election timeout:

- no *heartbeat* from a node that this one follows: the leaders of its groups are suspected (other
  messages from that node do not show that it still leads them);
- *no message at all* from a follower's node: it no longer counts for the quorum.

`groups.py` reports leaders and followers to it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from hashlib import blake2b

from peerdisco_election.config import RaftConfig
from peerdisco_election.messages import NodeHeartbeat, NodeHeartbeatResponse


def digest(groups: Iterable[tuple[str, int]]) -> int:
    """A hash of a set of (group, term), independent of the order."""
    total = 0
    for group, term in groups:
        total ^= _hash(group, term)
    return total


def _hash(group: str, term: int) -> int:
    hashed = blake2b(f"{term} {group}".encode(), digest_size=8).digest()
    # Keep 62 bits, the limit of every number on the wire.
    return int.from_bytes(hashed) >> 2


@dataclass(slots=True)
class Side:
    """Groups that one node of a pair leads with the other as a member, and their digest."""

    groups: dict[str, int] = field(default_factory=dict)
    digest: int = 0

    def add(self, group: str, hashed: int) -> None:
        self.groups[group] = hashed
        self.digest ^= hashed

    def remove(self, group: str) -> None:
        self.digest ^= self.groups.pop(group)


@dataclass(slots=True)
class Pair:
    """The liveness of one other node.

    Attributes:
        heard_at: When the peer's last message arrived.
        heartbeat_at: When the peer last sent a heartbeat with an equal digest, or became a leader.
        doubted_at: When the last failure hint came; None when it was withdrawn.
        generation: How often the peer has started, according to its latest heartbeat.
        led: Groups that this node leads; it sends heartbeats while there are any.
        followed: Groups that the other node leads: its heartbeats are expected while there are any.
        silent: Whether the peer was reported as silent.
        missed_at: When the peer's heartbeats were last reported as missing; None if they arrive.
        awaits_response: Whether the peer has not responded to the latest heartbeat.
    """

    heard_at: float
    heartbeat_at: float
    doubted_at: float | None = None
    generation: int = 0
    led: Side = field(default_factory=Side)
    followed: Side = field(default_factory=Side)
    silent: bool = False
    missed_at: float | None = None
    awaits_response: bool = False

    @property
    def missing_since(self) -> float:
        """The time of the last heartbeat, or of the last report that they are missing."""
        return self.heartbeat_at if self.missed_at is None else self.missed_at


@dataclass(frozen=True, slots=True)
class View:
    """The role of this node in one group.

    Attributes:
        led: The other members, when this node leads.
        followed: The leader, when another node is known to lead.
    """

    term: int
    led: tuple[str, ...] = ()
    followed: str | None = None


@dataclass(frozen=True, slots=True)
class Due:
    """The heartbeats to send and the timeouts that expired, as `Pairs.tick` reports them.

    Attributes:
        heartbeats: Peers that need a heartbeat, and whether to send it over the link, too.
        silent: Peers without any message for an election timeout.
        missing: Peers without a heartbeat for an election timeout.
    """

    heartbeats: tuple[tuple[str, bool], ...] = ()
    silent: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()


class Pairs:
    """The heartbeats and timeouts between this node and each peer with which it shares a group."""

    def __init__(self, generation: int, config: RaftConfig) -> None:
        self._generation = generation
        self._config = config
        self._pairs: dict[str, Pair] = {}
        self._views: dict[str, View] = {}
        self._number = 0
        self._heartbeat_at: float | None = None

    def see(self, group: str, view: View | None, now: float) -> list[str]:
        """Update this node's role in a group; None when the group was removed.

        Returns the group's other members that are silent, if this node leads it.
        """
        old = self._views.get(group)
        if old == view:
            return []
        if old is not None:
            self._forget(group, old)
        if view is None:
            self._views.pop(group, None)
        else:
            self._views[group] = view
            self._add(group, view, now)
        touched = [*(old.led if old else ()), *([old.followed] if old and old.followed else [])]
        for peer in touched:
            pair = self._pairs.get(peer)
            if pair is not None and not (pair.led.groups or pair.followed.groups):
                del self._pairs[peer]
        if not any(pair.led.groups for pair in self._pairs.values()):
            self._heartbeat_at = None
        elif self._heartbeat_at is None:
            self._heartbeat_at = now
        return [peer for peer in (view.led if view else ()) if self._pairs[peer].silent]

    def led_with(self, peer: str) -> list[str]:
        """The groups that this node leads with the peer as a member."""
        pair = self._pairs.get(peer)
        return [*pair.led.groups] if pair else []

    def led_by(self, peer: str) -> list[str]:
        """The groups in which this node follows the peer."""
        pair = self._pairs.get(peer)
        return [*pair.followed.groups] if pair else []

    def _forget(self, group: str, view: View) -> None:
        for peer in view.led:
            self._pairs[peer].led.remove(group)
        if view.followed is not None:
            self._pairs[view.followed].followed.remove(group)

    def _add(self, group: str, view: View, now: float) -> None:
        hashed = _hash(group, view.term)
        for peer in view.led:
            pair = self._pairs.setdefault(peer, Pair(now, now))
            if not pair.led.groups:
                pair.heard_at, pair.silent = now, False
            pair.led.add(group, hashed)
        if view.followed is not None:
            pair = self._pairs.setdefault(view.followed, Pair(now, now))
            if not pair.followed.groups:
                pair.heartbeat_at, pair.missed_at = now, None
            pair.followed.add(group, hashed)

    @property
    def deadline(self) -> float | None:
        timeout = self._config.election_timeout
        times = [] if self._heartbeat_at is None else [self._heartbeat_at]
        for pair in self._pairs.values():
            if pair.led.groups and not pair.silent:
                times.append(pair.heard_at + timeout)
            if pair.followed.groups:
                times.append(pair.missing_since + timeout)
        return min(times, default=None)

    def tick(self, now: float) -> Due:
        """Which peers need a heartbeat now, and which have become silent."""
        timeout = self._config.election_timeout
        silent, missing = [], []
        for peer, pair in self._pairs.items():
            if pair.led.groups and not pair.silent and now >= pair.heard_at + timeout:
                pair.silent = True
                silent.append(peer)
            if pair.followed.groups and now >= pair.missing_since + timeout:
                # Reported repeatedly: a late message may have ended a group's suspicion.
                pair.missed_at = now
                missing.append(peer)
        return Due(self._due_heartbeats(now), tuple(silent), tuple(missing))

    def stalled(self, seconds: float) -> None:
        """Do not count the time for which this node was stalled as silence of its peers."""
        for pair in self._pairs.values():
            pair.heard_at += seconds
            pair.heartbeat_at += seconds

    def heartbeat(self, peer: str) -> NodeHeartbeat:
        pair = self._pairs[peer]
        return NodeHeartbeat(self._generation, self._number, pair.led.digest)

    def response_received(self, peer: str, response: NodeHeartbeatResponse) -> bool:
        """Record the response to a heartbeat; return whether the two nodes' digests agree."""
        pair = self._pairs.get(peer)
        if pair is not None and response.number == self._number:
            pair.awaits_response = False
        return response.agreed

    def heard(self, peer: str, now: float) -> bool:
        """Record a message from the peer; return whether it had been reported as silent."""
        pair = self._pairs.get(peer)
        if pair is None:
            return False
        pair.heard_at = now
        was_silent, pair.silent = pair.silent, False
        return was_silent

    def heartbeat_received(
        self, peer: str, heartbeat: NodeHeartbeat, now: float
    ) -> tuple[NodeHeartbeatResponse, bool]:
        """Handle a heartbeat; return the response, and whether the peer is trusted again.

        Only an equal digest counts: a peer that no longer leads some of the groups must not be
        trusted, even though it is alive.
        """
        pair = self._pairs.get(peer)
        if pair is None:
            return NodeHeartbeatResponse(heartbeat.number, heartbeat.digest == 0), False
        agreed = heartbeat.digest == pair.followed.digest and pair.generation in (
            0,
            heartbeat.generation,
        )
        pair.generation = heartbeat.generation
        return NodeHeartbeatResponse(heartbeat.number, agreed), agreed and self._withdraw(pair, now)

    def listed(self, peer: str, generation: int, now: float) -> bool:
        """Record the arrival of a peer's `LedGroups`; return whether the peer is trusted again."""
        pair = self._pairs.get(peer)
        if pair is None:
            return False
        pair.generation = generation
        return self._withdraw(pair, now)

    def doubt(self, peer: str, now: float) -> None:
        """Record a failure hint about the peer."""
        pair = self._pairs.get(peer)
        if pair is not None:
            pair.doubted_at = now

    def trust(self, peer: str, now: float) -> None:
        """Withdraw a failure hint about the peer, and wait for its heartbeats again."""
        pair = self._pairs.get(peer)
        if pair is not None:
            pair.heartbeat_at, pair.missed_at, pair.doubted_at = now, None, None

    def _withdraw(self, pair: Pair, now: float) -> bool:
        # A heartbeat shortly after a failure hint may have been sent before the node died.
        hold = self._config.evidence_delay_max
        if pair.doubted_at is not None and now < pair.doubted_at + hold:
            return False
        withdrawn = pair.missed_at is not None or pair.doubted_at is not None
        pair.heartbeat_at, pair.missed_at, pair.doubted_at = now, None, None
        return withdrawn

    def _due_heartbeats(self, now: float) -> tuple[tuple[str, bool], ...]:
        if self._heartbeat_at is None or now < self._heartbeat_at:
            return ()
        self._heartbeat_at = now + self._config.heartbeat_interval
        self._number += 1
        due = []
        for peer, pair in self._pairs.items():
            if pair.led.groups:
                # After a missing response the link is used too, in case datagrams are lost.
                due.append((peer, pair.awaits_response))
                pair.awaits_response = True
        return tuple(due)
