"""`Group`: this node's member of one Raft group, with the asyncio interface that callers use.

A call such as `propose` queues a request and waits on a future. `Groups` (`groups.py`) passes the
queued requests to the core in its next turn, and this class performs the resulting effects. A
proposal's future is resolved when an entry is applied at the proposal's log index. If that entry
has another term, a different leader has replaced the proposal, which then fails with `Dropped`.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from io import BytesIO
from typing import Protocol

import msgspec

from peerdisco_election.core import Core
from peerdisco_election.driver import storage
from peerdisco_election.driver.outcomes import fail, succeed, wait_for_result
from peerdisco_election.driver.ports import StateMachine
from peerdisco_election.effects import (
    Apply,
    Changed,
    Effect,
    LeaderChanged,
    Persist,
    Proposed,
    ReadFailed,
    ReadReady,
    Restore,
    Send,
)
from peerdisco_election.errors import Dropped, NotLeader, RaftError, Unknown
from peerdisco_election.leader import Leader
from peerdisco_election.log import Recovered
from peerdisco_election.membership import configuration
from peerdisco_election.messages import (
    Configuration,
    Entry,
    EntryKind,
    GroupMessage,
    Recovery,
    Snapshot,
)
from peerdisco_election.quorum import all_voters
from peerdisco_election.recovery import force, plan, resign
from peerdisco_election.status import Cause, GroupStatus

logger = logging.getLogger(__name__)


class Hub(Protocol):
    """The clock, disk and network services that all Raft groups of a node share.

    `Groups` implements it.
    """

    elections_won: int

    def now(self) -> float:
        """Return the current event loop time in seconds."""

    def wake(self, group: Group) -> None:
        """Schedule a call of `group.flush`, which processes its queued proposals and reads."""

    def persist(self, group: Group, number: int, writes: Sequence[storage.Write]) -> None:
        """Add `writes` to the next disk batch, and call `group.on_persisted` once it is durable."""

    def post(self, to: str, group: str, message: GroupMessage) -> None:
        """Queue a message for the node `to`, to be sent in a batch with other groups' messages."""

    def update_timer(self, group: Group) -> None:
        """Reschedule the group's timer to match the current deadline of its Raft state machine."""

    def leadership_changed(self, group: Group) -> None:
        """Report that the group's leader or members may have changed, which affects heartbeats."""


class _Compaction(msgspec.Struct, frozen=True):
    """A snapshot that is being serialized piece by piece, with the bytes collected so far."""

    head: Snapshot
    pieces: Iterator[bytes]
    buffer: BytesIO = msgspec.field(default_factory=BytesIO)


class Group:
    """This node's member of one Raft group, through which callers propose commands and read.

    Obtain it from `Groups.create` or `Groups.open`.
    """

    def __init__(
        self, hub: Hub, name: str, core: Core, machine: StateMachine, recovered: Recovered
    ) -> None:
        self.name = name
        self.core = core
        self.recoveries = recovered.recoveries
        self.recovery = recovered.recovery
        self.superseded = False
        self.formed: asyncio.Future[None] | None = None
        self.closed = ""
        self._hub = hub
        self._machine = machine
        self._applied = 0
        self._applied_bytes = 0
        self._compaction: _Compaction | None = None
        self._durable_persist = 0
        self._must_store_generation = False
        self._held_sends: deque[Send] = deque()
        self._queued_proposals: list[tuple[bytes, asyncio.Future[object]]] = []
        self._submitted_proposals: list[asyncio.Future[object]] = []
        self._submitted_changes: list[asyncio.Future[object]] = []
        self._appended_proposals: dict[int, tuple[int, asyncio.Future[object]]] = {}
        """The term and the future of each proposal that is in the log but not applied, by index."""
        self._unfinished_changes: list[asyncio.Future[object]] = []
        self._queued_reads: list[asyncio.Future[object]] = []
        self._submitted_reads: deque[tuple[int, list[asyncio.Future[object]]]] = deque()
        self._token = 0
        self._leader_waiters: list[asyncio.Future[object]] = []
        self._callbacks: list[Callable[[LeaderChanged], None]] = []

    # What callers see.

    @property
    def leader(self) -> str | None:
        """The node ID of the group's leader, or None if this node knows of no leader."""
        return self.core.leader

    @property
    def term(self) -> int:
        return self.core.term

    @property
    def is_leader(self) -> bool:
        return self.core.leader == self.core.me

    @property
    def voters(self) -> tuple[str, ...]:
        """The IDs of the group's voters. During a membership change, these are the new voters."""
        return self.core.configuration.voters

    @property
    def has_caught_up(self) -> bool:
        """True if this node has all entries that were committed when it joined the group.

        Until then, it does not start elections.
        """
        return self.core.log.reaches_floor

    @property
    def all_voters(self) -> tuple[str, ...]:
        """The IDs of all voters, including both old and new voters during a membership change."""
        return all_voters(self.core.configuration)

    @property
    def followers(self) -> tuple[str, ...]:
        """The members that are replicating this node's log. Empty unless this node leads."""
        return self.core.role.followers() if isinstance(self.core.role, Leader) else ()

    @property
    def is_changing(self) -> bool:
        """True if this node is the leader and a membership change may be in progress."""
        return isinstance(self.core.role, Leader) and self.core.role.is_changing

    @property
    def known_commit(self) -> tuple[int, int]:
        """The index and term of the last entry that this node knows to be committed."""
        return self.core.known_commit

    async def propose(self, command: bytes, *, timeout: float) -> object:
        """Replicate a command, and return the result of applying it to this node's state machine.

        Raises NotLeader or Dropped if the command will never be committed. Raises Unknown if it may
        or may not be committed, for example after `timeout` seconds.
        """
        self._require_leader()
        config = self.core.config
        if len(command) > config.command_bytes_max:
            raise Dropped(f"command too long: at most {config.command_bytes_max} bytes are allowed")
        if len(self._queued_proposals) >= config.proposals_max:
            raise Dropped("too many pending proposals")
        outcome = self._create_future()
        self._queued_proposals.append((command, outcome))
        self._hub.wake(self)
        return await wait_for_result(outcome, timeout)

    async def read_index(self, *, timeout: float) -> None:
        """Wait until this node's state machine reflects everything committed before this call.

        Reading the state machine afterwards is linearizable. Raises NotLeader, Dropped, or Unknown
        if no majority responds within `timeout` seconds. It is always safe to retry.
        """
        self._require_leader()
        if len(self._queued_reads) + len(self._submitted_reads) >= self.core.config.reads_max:
            raise Dropped("too many pending reads")
        outcome = self._create_future()
        self._queued_reads.append(outcome)
        self._hub.wake(self)
        await wait_for_result(outcome, timeout)

    async def change_voters(
        self, voters: Sequence[str], *, timeout: float, learners: Sequence[str] = ()
    ) -> None:
        """Change the group's members, and wait until the change is complete.

        After that, the removed members are no longer needed.

        Each new member must first call `Groups.create` with no voters, and with this leader's
        `known_commit` as `floor`. Raises NotLeader or Dropped if the change will not happen, and
        Unknown if its outcome is unknown.
        """
        self._require_leader()
        outcome = self._create_future()
        self._submitted_changes.append(outcome)
        try:
            self._perform(self.core.change(voters, self._hub.now(), learners))
        finally:
            self._submitted_changes.clear()
            self._hub.wake(self)
        await wait_for_result(outcome, timeout)

    async def transfer(self, to: str, *, timeout: float = 5.0) -> None:
        """Hand the leadership to the voter `to`, and wait until another member is known to lead.

        Raises NotLeader or Dropped if the transfer cannot start. Raises Unknown after `timeout`
        seconds, in which case this node is usually still the leader.
        """
        self._require_leader()
        self._perform(self.core.transfer(to, self._hub.now()))
        self._hub.wake(self)
        try:
            async with asyncio.timeout(timeout):
                while self.is_leader or self.leader is None:
                    await self._wait_for_leader_change()
        except TimeoutError:
            raise Unknown(f"leadership transfer timed out after {timeout} s") from None

    async def wait_for_leader(self, *, timeout: float) -> str:
        """Wait until a leader is known, and return its ID. Raises Unknown on timeout."""
        try:
            async with asyncio.timeout(timeout):
                while self.core.leader is None:
                    await self._wait_for_leader_change()
        except TimeoutError:
            raise Unknown(f"no leader found within {timeout} s") from None
        return self.core.leader

    def subscribe(self, callback: Callable[[LeaderChanged], None]) -> None:
        """Call `callback` whenever this node learns of a new leader or loses the current one.

        The callback runs inside the Raft driver, so it must not block.
        """
        self._callbacks.append(callback)

    def status(self) -> GroupStatus:
        core = self.core.status()
        members = {*all_voters(core.configuration)}
        return GroupStatus(
            name=self.name,
            core=core,
            applied=self._applied,
            waiting=len(self._appended_proposals) + len(self._queued_proposals),
            removed=bool(members) and core.me not in members | {*core.configuration.learners},
            recoveries=self.recoveries,
            superseded=self.superseded,
            recovery=self.recovery,
        )

    # What Groups calls.

    def start(self) -> None:
        self._perform(self.core.start(self._hub.now()))

    def campaign(self, cause: Cause) -> None:
        self._perform(self.core.campaign(self._hub.now(), cause))

    def tick(self, now: float) -> None:
        self._perform(self.core.tick(now))

    def accepts_generation(self, recoveries: int) -> bool:
        """Return True if this node and a peer have seen the same forced recoveries of the group.

        A forced recovery continues a group that has lost its majority. `recoveries` is the peer's
        count of them, and its messages are handled only if the count equals ours. If it is higher
        and this node has just joined, this node adopts the count. Otherwise a higher count means
        that this node was left out of a recovery, so it stops taking part in elections (see
        `recovery.py`).
        """
        if recoveries > self.recoveries:
            core = self.core
            if core.log.last == 0 and not core.configuration.voters:
                self.recoveries = recoveries
                self._must_store_generation = True
                core.log.floor = (0, 0)
            elif not self.superseded:
                self.superseded = True
                self._perform(resign(core, self._hub.now()))
                self._hub.leadership_changed(self)
        return recoveries == self.recoveries and not self.superseded

    def recover(self) -> Recovery:
        """Make this node the group's only member, after the group has lost its majority.

        Raises Dropped if that is not allowed.
        """
        self._require_open()
        recovery = self.recovery = plan(self.core, self.recoveries)
        self.recoveries = recovery.number
        writes = storage.encode_descriptor(
            self.name, configuration([self.core.me]), self.recoveries
        )
        self._hub.persist(
            self, self._durable_persist, writes + storage.encode_recovery(self.name, recovery)
        )
        self._perform(force(self.core, self._hub.now()))
        return recovery

    def step(self, sender: str, message: GroupMessage, now: float) -> None:
        self._perform(self.core.step(sender, message, now))

    def suspect(self, cause: Cause, *, soon: bool) -> None:
        self._perform(self.core.suspect(self._hub.now(), cause, soon=soon))

    def on_leader_resigned(self) -> None:
        """Schedule an election, because the leader reports that it no longer leads this group."""
        now = self._hub.now()
        self._perform(self.core.forget_leader(now))
        self._perform(self.core.suspect(now, Cause.LEADER_RESIGNED, soon=True))

    def trust(self) -> None:
        self._perform(self.core.trust(self._hub.now()))

    def on_peer_unreachable(self, peer: str) -> None:
        self._perform(self.core.on_peer_unreachable(peer, self._hub.now()))

    def on_peer_silent(self, peer: str) -> None:
        self._perform(self.core.on_peer_silent(peer, self._hub.now()))

    def on_peer_heard(self, peer: str) -> None:
        self._perform(self.core.on_peer_heard(peer, self._hub.now()))

    def on_write_started(self) -> None:
        self.core.on_write_started(self._hub.now())
        self._hub.update_timer(self)

    def on_stall(self, seconds: float) -> None:
        self.core.on_stall(seconds)
        self._hub.update_timer(self)

    def on_persisted(self, number: int, now: float) -> None:
        """Send the messages that were waiting for the disk writes up to `number` to complete."""
        self._durable_persist = number
        while self._held_sends and self._held_sends[0].after <= number:
            send = self._held_sends.popleft()
            self._hub.post(send.to, self.name, send.message)
        self._perform(self.core.on_persisted(number, now))

    def flush(self, now: float) -> int:
        """Pass the queued proposals and reads to Raft, and return the number of proposals.

        This also serializes the next part of a snapshot, if one is in progress.
        """
        if self.closed:
            return 0
        # Skip the proposals whose callers have already timed out or been cancelled.
        queued = [proposal for proposal in self._queued_proposals if not proposal[1].done()]
        self._queued_proposals = []
        readers = self._queued_reads
        self._queued_reads = []
        if queued:
            self._submitted_proposals = [outcome for _, outcome in queued]
            commands = [command for command, _ in queued]
            try:
                self._perform(self.core.propose(commands, now))
            except (NotLeader, Dropped) as error:
                fail(self._submitted_proposals, error)
            self._submitted_proposals = []
        if readers:
            self._token += 1
            self._submitted_reads.append((self._token, readers))
            try:
                self._perform(self.core.read_index(self._token, now))
            except NotLeader as error:
                self._submitted_reads.pop()
                fail(readers, error)
        if self._compaction is not None:
            self._continue_snapshot(self._compaction)
        return len(queued)

    def close(self, reason: str) -> None:
        """Mark the group as closed on this node, and fail all pending requests with `reason`."""
        self.closed = reason
        # A queued proposal never reached the log, but other members may still commit an appended
        # one.
        fail([outcome for _, outcome in self._queued_proposals], Dropped(reason))
        fail([outcome for _, outcome in self._appended_proposals.values()], Unknown(reason))
        fail(self._unfinished_changes, Unknown(reason))
        fail(
            [outcome for _, readers in self._submitted_reads for outcome in readers],
            Unknown(reason),
        )
        fail([*self._queued_reads, *self._leader_waiters], Unknown(reason))
        if self.formed is not None:
            fail([self.formed], Unknown(reason))

    # Effects.

    def _perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Persist():
                    self._persist(effect)
                case Send():
                    if effect.after > self._durable_persist:
                        self._held_sends.append(effect)
                    else:
                        self._hub.post(effect.to, self.name, effect.message)
                case Apply():
                    for entry in effect.entries:
                        self._apply(entry)
                case Proposed():
                    self._track_proposals(effect)
                case Restore():
                    self._restore(effect.snapshot)
                case ReadReady():
                    self._finish_reads(effect.token, None)
                case ReadFailed():
                    self._finish_reads(effect.token, NotLeader(self.core.leader))
                case Changed():
                    succeed(self._unfinished_changes, None)
                    self._unfinished_changes = []
                case LeaderChanged():
                    self._announce_leader(effect)
        if self._applied - self.core.snapshot_index >= self.core.config.snapshot_entries:
            self._start_snapshot_if_due()
        self._hub.update_timer(self)

    def _start_snapshot_if_due(self) -> None:
        """Start a new snapshot if the log has grown enough since the previous snapshot.

        The entries applied since then must be at least as large as that snapshot.

        This keeps the cost of snapshots proportional to the log's growth, however large the state
        is.
        """
        last = self.core.snapshot
        if self._compaction is not None or self._applied_bytes < (len(last.data) if last else 0):
            return
        state = self._machine.snapshot()
        pieces = iter([state] if isinstance(state, bytes) else state)
        self._compaction = _Compaction(self.core.snapshot_head(), pieces)
        self._applied_bytes = 0
        self._continue_snapshot(self._compaction)

    def _continue_snapshot(self, compaction: _Compaction) -> None:
        """Serialize the next part of a snapshot, and compact the log after the last part."""
        core = self.core
        size = 0
        for piece in compaction.pieces:
            size += compaction.buffer.write(piece)
            if size >= core.config.snapshot_step_bytes:
                self._hub.wake(self)
                return
        data = compaction.buffer.getvalue()
        self._compaction = None
        if len(data) <= core.config.snapshot_bytes_max:
            self._perform(core.compact(compaction.head, data, self._hub.now()))
            return
        # Followers would refuse so large a snapshot: keep the log until the state has shrunk.
        logger.warning("event=snapshot_too_large group=%s bytes=%d", self.name, len(data))
        # The negative count delays the next attempt, which would otherwise follow every entry.
        self._applied_bytes = -len(data)

    def _persist(self, effect: Persist) -> None:
        writes = storage.encode_persist(self.name, effect)
        if self._must_store_generation:
            self._must_store_generation = False
            writes += storage.encode_descriptor(self.name, Configuration(()), self.recoveries)
        self._hub.persist(self, effect.number, writes)

    def _track_proposals(self, proposed: Proposed) -> None:
        """Record the log index of each proposal that the leader has appended.

        The proposals that did not fit into the log fail with Dropped.
        """
        submitted = self._submitted_changes or self._submitted_proposals
        for index, outcome in enumerate(submitted[: proposed.count], proposed.index):
            replaced = self._appended_proposals.get(index)
            self._appended_proposals[index] = (proposed.term, outcome)
            if replaced is not None:
                # The replaced entry was proposed during an earlier leadership of this node.
                fail(
                    [replaced[1]],
                    Unknown("this node has lost the log entry; another node may still have it"),
                )
        fail(submitted[proposed.count :], Dropped("too many uncommitted bytes in the Raft log"))

    def _apply(self, entry: Entry) -> None:
        assert entry.index > self._applied
        result: object = None
        if entry.kind is EntryKind.COMMAND:
            result = self._machine.apply(entry.index, entry.data)
        elif entry.kind is EntryKind.CONFIGURATION:
            self._hub.leadership_changed(self)
        self._applied = entry.index
        self._applied_bytes += len(entry.data)
        term, outcome = self._appended_proposals.pop(entry.index, (0, None))
        if outcome is None:
            return
        if term != entry.term:
            fail([outcome], Dropped("the log entry was replaced by one from another leader"))
        elif entry.kind is EntryKind.CONFIGURATION:
            # The joint configuration: the change completes when the old members may leave.
            self._unfinished_changes.append(outcome)
        elif not outcome.done():
            outcome.set_result(result)

    def _restore(self, snapshot: Snapshot) -> None:
        self._machine.restore(snapshot.data)
        self._compaction = None
        self._applied = snapshot.index
        self._applied_bytes = 0
        self._hub.leadership_changed(self)
        for index in [index for index in self._appended_proposals if index <= snapshot.index]:
            fail(
                [self._appended_proposals.pop(index)[1]],
                Unknown("the outcome is unknown: the log entry is already part of a snapshot"),
            )

    def _finish_reads(self, token: int, error: RaftError | None) -> None:
        while self._submitted_reads and self._submitted_reads[0][0] <= token:
            readers = self._submitted_reads.popleft()[1]
            if error is None:
                succeed(readers, None)
            else:
                fail(readers, error)

    def _announce_leader(self, change: LeaderChanged) -> None:
        if self.is_leader and self.term > 1:
            self._hub.elections_won += 1
        self._hub.leadership_changed(self)
        succeed(self._leader_waiters, None)
        self._leader_waiters = []
        for callback in self._callbacks:
            callback(LeaderChanged(change.leader, change.term, self.name))

    async def _wait_for_leader_change(self) -> None:
        self._require_open()
        waiter = self._create_future()
        self._leader_waiters.append(waiter)
        await waiter

    def _require_leader(self) -> None:
        self._require_open()
        if not self.is_leader:
            raise NotLeader(self.core.leader)

    def _require_open(self) -> None:
        if self.closed:
            raise Dropped(self.closed)

    def _create_future(self) -> asyncio.Future[object]:
        return asyncio.get_running_loop().create_future()
