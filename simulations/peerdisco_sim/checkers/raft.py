"""Checks Raft's guarantees in every group on every node. The rules are in `rules/raft.py`.

The checker observes the effects that each Raft core emits, and all outgoing messages. When an entry
is first applied, the checker reads the voters' stores to verify that a quorum has it on disk.
"""

from dataclasses import dataclass
from functools import partial

import msgspec

from peerdisco.messages import Input
from peerdisco.node.assembly import Node
from peerdisco.node.coordination.catalog.job_records import PREFIX
from peerdisco.node.coordination.state.snapshots import JobSnapshot
from peerdisco.node.coordination.state.tasks import JobTask
from peerdisco.node.status.facts import LAYOUT_GROUP as LAYOUT
from peerdisco_common.codec import decode
from peerdisco_common.grouping import group_by
from peerdisco_dht.layout.layout import Layout
from peerdisco_election import Group
from peerdisco_election.core import Core
from peerdisco_election.driver import storage
from peerdisco_election.effects import Apply, Effect, Persist, Restore
from peerdisco_election.membership import configuration_of
from peerdisco_election.messages import (
    Configuration,
    Entry,
    EntryKind,
    GroupMessage,
    VoteRequest,
    VoteResponse,
)
from peerdisco_election.status import Role
from peerdisco_sim.checkers import taps
from peerdisco_sim.checkers.lost_disks import LostDisks
from peerdisco_sim.rules.raft import LogEntry, Members, RaftRules
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.world.store import StoreFile


@dataclass(slots=True)
class _Member:
    """One node's replica of a Raft group, with the state that the checker last observed.

    Attributes:
        name: The name of its machine.
        members: The configuration in force here, before the current effects.
        led: The last term whose leadership was noticed.
    """

    name: str
    group: Group
    members: Members
    led: int = 0

    @property
    def core(self) -> Core:
        return self.group.core


class RaftChecker(Checker):
    """Checks the safety and the progress of all Raft groups.

    See rules R1 to R6, R9 and R10.
    """

    def begin(self) -> None:
        self.rules = RaftRules(self._arena.fail)
        self._lost_disks = LostDisks(self._arena)
        self._arena.observe(self._observe)

    def waiting_for(self) -> str:
        """Describe a Raft group that makes no progress although a majority is running.

        Such a group has no agreed leader, or has uncommitted entries. Returns "" if there is none.
        See rule R10.
        """
        for group, members in self._groups_of_core().items():
            nodes = {member.core.me: member for member in members}
            newest = max(members, key=lambda member: (member.term, member.core.log.committed))
            voters = newest.voters
            up = [voter for voter in voters if voter in nodes]
            if 2 * len(up) <= len(voters):
                continue
            leaders = dict.fromkeys(nodes[node].leader for node in up)
            leader = self._member(next(iter(leaders)) or "", group)
            if len(leaders) != 1 or leader is None or not leader.is_leader:
                names = [self._arena.name_of(leader_id or "none") for leader_id in leaders]
                return f"R10: {group} is led by {names}, {len(up)} of {len(voters)} are up"
            if leader.core.log.committed < leader.core.log.last:
                return f"R10: {leader.core.log.last - leader.core.log.committed} of {group} wait"
        return ""

    def at_rest(self) -> None:
        if wrong := self.waiting_for():
            self._arena.fail("R10 no progress", wrong)

    def _groups_of_core(self) -> dict[str, list[Group]]:
        nodes = self._arena.nodes(self._arena.core).values()
        members = (node.groups.get(name) for node in nodes for name in node.groups.names())
        return group_by(filter(None, members), lambda member: member.name)

    def _member(self, node_id: str, group: str) -> Group | None:
        """Return a node's replica of a Raft group.

        Returns None if the node has no such replica, or is down.
        """
        name = self._arena.name_of(node_id)
        node = self._arena.node(name) if name in self._arena.cluster.names else None
        return None if node is None else node.groups.get(group)

    # -- listening ---------------------------------------------------------------------------

    def _observe(self, name: str, node: Node) -> None:
        groups = node.groups

        def dissolved(group: str) -> None:
            member = groups.get(group)
            self.rules.forgotten(group, groups.me, 0 if member is None else member.core.log.last)

        taps.after(groups, "_admit", lambda group, *_: self._on_admitted(name, group))
        taps.before(groups, "post", partial(self._on_sent, groups.me))
        taps.before(groups, "dissolve", dissolved)

    def _on_admitted(self, name: str, group: Group) -> None:
        """Start checking a node's replica of a Raft group that has just been opened.

        The replica has already applied its committed entries.
        """
        core = group.core
        self.marks["raft.reopened"] += core.term > 0
        member = _Member(name, group, _members(core.configuration))
        self.rules.recovered(group.name, core.me, core.term, core.log.committed)
        if core.configuration.voters and self.rules.group(group.name).members is None:
            self.rules.reconfigured(group.name, member.members)
        taps.before(group, "_perform", lambda effects: self._on_effects(member, effects))

    def _on_sent(self, me: str, to: str, group: str, message: GroupMessage) -> None:
        if isinstance(message, VoteRequest | VoteResponse) and message.pre:
            return
        if isinstance(message, VoteResponse) and message.granted:
            self.rules.voted(group, me, message.term, to)
        self.rules.sent(group, me, message.term)

    def _on_effects(self, member: _Member, effects: list[Effect]) -> None:
        core = member.core
        self.rules.observed(member.group.name, core.me, core.term, core.log.committed)
        if core.role.name in (Role.CANDIDATE, Role.LEADER):
            self._on_campaign(member)
        # A configuration takes force between effects, so any in this list may have formed the
        # quorum.
        counted = [member.members] if member.members.voters else []
        for effect in effects:
            if isinstance(effect, Persist):
                self._on_persist(member, effect)
            elif isinstance(effect, Apply):
                self._on_apply(member, effect, counted)
            elif isinstance(effect, Restore):
                self.marks["raft.restored"] += 1
        member.members = _members(core.configuration)

    def _on_campaign(self, member: _Member) -> None:
        core = member.core
        name = member.group.name
        self.rules.campaigned(name, core.me, core.term)
        if core.role.name is Role.LEADER and member.led != core.term:
            # Record the leader's own vote only now: a candidate's may be lost in a crash.
            self.rules.voted(name, core.me, core.term, core.me)
            member.led = core.term
            self.marks["raft.leader"] += 1
            self.rules.led(name, core.me, core.term, core.log.last, core.log.term)

    def _on_persist(self, member: _Member, effect: Persist) -> None:
        core = member.core
        name = member.group.name
        snapshot = effect.snapshot
        if effect.erase is not None and effect.entries and snapshot is None:
            self.marks["raft.truncated"] += effect.entries[0].index <= effect.erase[1]
        for entry in effect.entries:
            if snapshot is not None and entry.index == snapshot.index:
                continue  # this entry only marks where the log was cut
            before = core.log.term(entry.index - 1)
            self.rules.wrote(name, core.me, entry.index, _to_log_entry(entry), before)
        if snapshot is not None:
            self.marks["raft.snapshot"] += 1
            state = _decode_snapshot(name, snapshot.data)
            self.rules.snapshotted(name, core.me, snapshot.index, snapshot.term, state)

    def _on_apply(self, member: _Member, effect: Apply, counted: list[Members]) -> None:
        name = member.group.name
        for entry in effect.entries:
            if entry.kind is EntryKind.CONFIGURATION:
                counted.append(_members(configuration_of(entry)))
                self.marks["raft.joint"] += bool(counted[-1].outgoing)
            if self.rules.applied(name, member.core.me, entry.index, _to_log_entry(entry)):
                if counted:
                    holders = self._holders(name, entry, counted)
                    self.rules.committed(name, member.core.me, entry.index, counted, holders)
                if entry.kind is EntryKind.CONFIGURATION:
                    self.rules.reconfigured(name, counted[-1])

    def _holders(self, group: str, entry: Entry, counted: list[Members]) -> list[str]:
        """List the voters that would still have the entry on disk after a power cut.

        A voter that lost its disk is included, because it may have had the entry when it sent its
        acknowledgement.
        """
        key = storage._log_key(storage.prefix(group), entry.index)
        row = storage._encode_row(key, entry)
        voters = dict.fromkeys(
            node for members in counted for node in (*members.voters, *members.outgoing)
        )
        return [
            node
            for node in voters
            if node in self._lost_disks.ids or _holds(self._stored(node, key), row, key, entry)
        ]

    def _stored(self, node_id: str, key: bytes) -> bytes | None:
        machine = self._arena.world.nodes.get(self._arena.name_of(node_id))
        store = None if machine is None else machine.devices.get("store log")
        return store.get(key) if isinstance(store, StoreFile) else None


def _holds(stored: bytes | None, row: bytes, key: bytes, entry: Entry) -> bool:
    """Return True if a stored row contains `entry`, even if another version has encoded it."""
    if stored is None or stored == row:
        return stored is not None
    return storage._decode_row("", key, stored, Entry) == entry


def _decode_snapshot(group: str, data: bytes) -> object:
    """Decode a snapshot for comparison, since another version may encode it differently.

    Groups of the Raft scenario are compared byte by byte.
    """
    if group.startswith(PREFIX):
        snapshot = decode(data, JobSnapshot)
        inputs = [decode(piece, tuple[Input, ...]) for piece, _ in snapshot.listed or ()]
        tasks = [
            [decode(block, tuple[JobTask, ...]) if block else () for block in stage]
            for stage in snapshot.blocks or ()
        ]
        return msgspec.structs.replace(snapshot, listed=None, blocks=None), inputs, tasks
    return decode(data, Layout) if group == LAYOUT else data


def _members(configuration: Configuration) -> Members:
    return Members(configuration.voters, configuration.outgoing)


def _to_log_entry(entry: Entry) -> LogEntry:
    return LogEntry(entry.term, int(entry.kind), entry.data)
