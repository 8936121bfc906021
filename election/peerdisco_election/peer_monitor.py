"""`PeerMonitor`: one heartbeat between two nodes, on behalf of all the Raft groups that they share.

A node may belong to hundreds of groups, and separate heartbeats for each would keep it busy. So a
node sends each of its followers' nodes one `NodeHeartbeat` per interval, with a digest of the
groups in which it leads that node. The receiver compares the digest with the groups in which it
follows the sender. If they differ, the sender transmits the full list (`LedGroups`) over the
ordered link.

There are three timeouts. The first two are one election timeout long:

- A leader's node sends no matching *heartbeat*. Its groups then start elections. Other messages do
  not count, because they do not show that the node still leads.
- A follower's node sends *no message at all*. It then no longer counts towards the leader's check
  that a quorum is reachable.
- A follower's node sends *no response over the link*, with the same effect. Only the link carries
  the log, so a leader whose TCP is blocked steps down although its datagrams are answered. An idle
  link is tested with a heartbeat, so this happens before the leader has anything to commit.

`driver/groups.py` reports who leads each group, and acts on the timeouts. This module is pure.
"""

from collections.abc import Iterable
from hashlib import blake2b

import msgspec

from peerdisco_election.config import RaftConfig
from peerdisco_election.messages import NodeHeartbeat, NodeHeartbeatResponse

LINK_TIMEOUTS = 6
"""A follower's node must respond over the link within this many election timeouts."""
LINK_IDLE_TIMEOUTS = 2
"""After this many election timeouts without such a response, heartbeats use the link too."""
LINK_BYTES_PER_S_MIN = 128 << 10
"""The wait is long enough to send any frame at this speed, so that a slow link still commits."""


def digest(groups: Iterable[tuple[str, int]]) -> int:
    """Return a hash of a set of (group name, term) pairs that does not depend on their order."""
    total = 0
    for group, term in groups:
        total ^= _hash(group, term)
    return total


def _hash(group: str, term: int) -> int:
    hashed = blake2b(f"{term} {group}".encode(), digest_size=8).digest()
    # Keep 62 bits, the limit of every number on the wire.
    return int.from_bytes(hashed) >> 2


class GroupSet(msgspec.Struct):
    """The Raft groups that one node leads and another node follows, with their combined hash."""

    groups: dict[str, int] = msgspec.field(default_factory=dict)
    digest: int = 0

    def add(self, group: str, hashed: int) -> None:
        self.groups[group] = hashed
        self.digest ^= hashed

    def remove(self, group: str) -> None:
        self.digest ^= self.groups.pop(group)


class PeerState(msgspec.Struct):
    """The heartbeat state for one other node with which this node shares Raft groups.

    Attributes:
        heard_at: When the peer's last message of any kind arrived.
        heartbeat_at: When the peer last sent a heartbeat with a matching digest, or became a
            leader.
        link_due_at: When the peer becomes silent unless it responds over the link.
        hinted_at: When the last sign of the peer's failure arrived, or None if it was withdrawn.
        generation: How many times the peer has started, according to its latest heartbeat.
        led: The groups in which this node leads the peer, and must therefore send heartbeats.
        followed: The groups in which the peer leads this node, and must therefore send heartbeats.
        silent: True if the peer has been reported as silent.
        missed_at: When the peer's heartbeats were last reported missing, or None if they arrive.
        awaits_response: True if the peer has not responded to our latest heartbeat.
    """

    heard_at: float
    heartbeat_at: float
    link_due_at: float = 0.0
    hinted_at: float | None = None
    generation: int = 0
    led: GroupSet = msgspec.field(default_factory=GroupSet)
    followed: GroupSet = msgspec.field(default_factory=GroupSet)
    silent: bool = False
    missed_at: float | None = None
    awaits_response: bool = False

    @property
    def missing_since(self) -> float:
        """The time at which the current wait for this peer's next heartbeat began.

        That is the time of its last heartbeat, or of the last timeout if one has occurred since.
        """
        return self.heartbeat_at if self.missed_at is None else self.missed_at


class GroupRole(msgspec.Struct, frozen=True):
    """This node's term in one Raft group, and its followers or its leader there.

    Attributes:
        led: The other members, if this node is the leader.
        followed: The leader, if another node is known to lead.
    """

    term: int
    led: tuple[str, ...] = ()
    followed: str | None = None


class DueEvents(msgspec.Struct, frozen=True):
    """The heartbeats that must be sent now, and the peers that have timed out.

    Attributes:
        heartbeats: Each peer that needs a heartbeat, with True if it should also go over TCP.
        silent: Followers' nodes that have sent no message, or no response over the link, in time.
        missing: Leaders' nodes that have sent no matching heartbeat for an election timeout.
    """

    heartbeats: tuple[tuple[str, bool], ...] = ()
    silent: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()


class PeerMonitor:
    """Schedules heartbeats and detects timeouts for all peers that share a Raft group with us."""

    def __init__(self, generation: int, config: RaftConfig) -> None:
        self._generation = generation
        self._config = config
        self._link_timeout = LINK_TIMEOUTS * config.election_timeout
        self._peers: dict[str, PeerState] = {}
        self._roles: dict[str, GroupRole] = {}
        self._number = 0
        self._heartbeat_at: float | None = None

    def set_role(self, group: str, role: GroupRole | None, now: float) -> list[str]:
        """Record this node's followers or leader in a Raft group.

        `role` is None if the group has been deleted.

        If this node leads the group, this returns the members that have already timed out.
        """
        old = self._roles.get(group)
        if old == role:
            return []
        if old is not None:
            self._forget(group, old)
        if role is None:
            self._roles.pop(group, None)
        else:
            self._roles[group] = role
            self._add(group, role, now)
        former_peers = list(old.led) if old else []
        if old and old.followed:
            former_peers.append(old.followed)
        for peer in former_peers:
            state = self._peers.get(peer)
            if state is not None and not (state.led.groups or state.followed.groups):
                del self._peers[peer]
        if not any(state.led.groups for state in self._peers.values()):
            self._heartbeat_at = None
        elif self._heartbeat_at is None:
            self._heartbeat_at = now
        return [peer for peer in (role.led if role else ()) if self._peers[peer].silent]

    def led_with(self, peer: str) -> list[str]:
        """Return the names of the groups that this node leads and that `peer` is a member of."""
        state = self._peers.get(peer)
        return [*state.led.groups] if state else []

    def led_by(self, peer: str) -> list[str]:
        """Return the names of the groups in which this node follows `peer` as the leader."""
        state = self._peers.get(peer)
        return [*state.followed.groups] if state else []

    def _forget(self, group: str, role: GroupRole) -> None:
        for peer in role.led:
            self._peers[peer].led.remove(group)
        if role.followed is not None:
            self._peers[role.followed].followed.remove(group)

    def _add(self, group: str, role: GroupRole, now: float) -> None:
        hashed = _hash(group, role.term)
        for peer in role.led:
            state = self._peers.setdefault(peer, PeerState(heard_at=now, heartbeat_at=now))
            if not state.led.groups:
                state.heard_at = now
                state.link_due_at = now + self._link_timeout
                state.silent = False
            state.led.add(group, hashed)
        if role.followed is not None:
            state = self._peers.setdefault(role.followed, PeerState(heard_at=now, heartbeat_at=now))
            if not state.followed.groups:
                state.heartbeat_at = now
                state.missed_at = None
            state.followed.add(group, hashed)

    @property
    def deadline(self) -> float | None:
        timeout = self._config.election_timeout
        times = [] if self._heartbeat_at is None else [self._heartbeat_at]
        for state in self._peers.values():
            if state.led.groups and not state.silent:
                times.append(self._find_silence_time(state))
            if state.followed.groups:
                times.append(state.missing_since + timeout)
        return min(times, default=None)

    def tick(self, now: float) -> DueEvents:
        """Return the heartbeats that are due, and the peers that have timed out."""
        timeout = self._config.election_timeout
        silent = []
        missing = []
        for peer, state in self._peers.items():
            if state.led.groups and not state.silent and now >= self._find_silence_time(state):
                state.silent = True
                silent.append(peer)
            if state.followed.groups and now >= state.missing_since + timeout:
                # Report this after every timeout, as a late message may have reassured a group.
                state.missed_at = now
                missing.append(peer)
        return DueEvents(self._due_heartbeats(now), tuple(silent), tuple(missing))

    def _find_silence_time(self, state: PeerState) -> float:
        return min(state.heard_at + self._config.election_timeout, state.link_due_at)

    def on_stall(self, seconds: float) -> None:
        """Extend all peers' timeouts by `seconds`, during which we could not read messages."""
        for state in self._peers.values():
            state.heard_at += seconds
            state.heartbeat_at += seconds
            state.link_due_at += seconds

    def heartbeat(self, peer: str) -> NodeHeartbeat:
        return NodeHeartbeat(self._generation, self._number, self._peers[peer].led.digest)

    def on_response(self, peer: str, response: NodeHeartbeatResponse) -> bool:
        """Record a peer's response to our heartbeat.

        Returns True if the peer agrees with our list of the groups in which we lead it.
        """
        state = self._peers.get(peer)
        if state is not None and response.number == self._number:
            state.awaits_response = False
        return response.agreed

    def note_frame_sent(self, peer: str, size: int, now: float) -> None:
        """Allow `peer` enough time to receive a frame of `size` bytes before it must respond."""
        state = self._peers.get(peer)
        if state is not None and not state.silent:
            state.link_due_at = max(state.link_due_at, now + size / LINK_BYTES_PER_S_MIN)

    def note_message(self, peer: str, now: float, *, proves_link: bool = False) -> bool:
        """Record that a message came from `peer`. Returns True if this ends the peer's silence.

        Only a response over the link proves that the link works in both directions.
        """
        state = self._peers.get(peer)
        if state is None:
            return False
        state.heard_at = now
        if proves_link:
            state.link_due_at = max(state.link_due_at, now + self._link_timeout)
        was_silent = state.silent
        state.silent = was_silent and now >= state.link_due_at
        return was_silent and not state.silent

    def on_heartbeat(
        self, peer: str, heartbeat: NodeHeartbeat, now: float
    ) -> tuple[NodeHeartbeatResponse, bool]:
        """Handle a heartbeat from a peer that leads some of this node's Raft groups.

        Returns the response, and True if the peer was suspected of failure and no longer is. The
        heartbeat counts as a sign of life only if both nodes agree on which groups the peer leads.
        Otherwise a running node that has stopped leading a group would delay that group's election.
        """
        state = self._peers.get(peer)
        if state is None:
            return NodeHeartbeatResponse(heartbeat.number, heartbeat.digest == 0), False
        # A node that has restarted has lost its leaderships, so ask for its list in any case.
        has_restarted = state.generation not in (0, heartbeat.generation)
        agreed = heartbeat.digest == state.followed.digest and not has_restarted
        state.generation = heartbeat.generation
        return NodeHeartbeatResponse(heartbeat.number, agreed), agreed and self._restore_trust(
            state, now
        )

    def note_group_list(self, peer: str, generation: int, now: float) -> bool:
        """Record that `peer` has sent the list of the Raft groups that it leads.

        Returns True if the peer was suspected of failure and no longer is.
        """
        state = self._peers.get(peer)
        if state is None:
            return False
        state.generation = generation
        return self._restore_trust(state, now)

    def note_failure_hint(self, peer: str, now: float) -> None:
        """Record a sign that `peer` has failed, such as a refused connection.

        For a short time, heartbeats from the peer do not end the suspicion, because they may have
        been sent earlier.
        """
        state = self._peers.get(peer)
        if state is not None:
            state.hinted_at = now

    def trust(self, peer: str, now: float) -> None:
        """Stop suspecting that `peer` has failed, and restart the wait for its next heartbeat."""
        state = self._peers.get(peer)
        if state is not None:
            state.heartbeat_at = now
            state.missed_at = None
            state.hinted_at = None

    def _restore_trust(self, state: PeerState, now: float) -> bool:
        # A heartbeat shortly after a failure hint may have been sent before the node died.
        hold_s = self._config.evidence_delay_max
        if state.hinted_at is not None and now < state.hinted_at + hold_s:
            return False
        was_suspected = state.missed_at is not None or state.hinted_at is not None
        state.heartbeat_at = now
        state.missed_at = None
        state.hinted_at = None
        return was_suspected

    def _due_heartbeats(self, now: float) -> tuple[tuple[str, bool], ...]:
        if self._heartbeat_at is None or now < self._heartbeat_at:
            return ()
        self._heartbeat_at = now + self._config.heartbeat_interval
        self._number += 1
        due = []
        response_s = self._link_timeout - LINK_IDLE_TIMEOUTS * self._config.election_timeout
        for peer, state in self._peers.items():
            if state.led.groups:
                # After a missing response the link is used too, in case datagrams are lost.
                is_link_idle = state.link_due_at - now <= response_s
                due.append((peer, state.awaits_response or is_link_idle))
                state.awaits_response = True
        return tuple(due)
