"""`Core`: one member of one Raft group, as a state machine. Start reading at `Core.step`.

Section numbers in this package refer to the Raft paper (Ongaro and Ousterhout, extended version),
unless they name Ongaro's thesis.

Time is divided into numbered terms. Each term has at most one leader, because a candidate needs the
votes of a majority and each member votes once per term (`candidate.py`). The leader appends
commands to its log and copies them to the followers (`leader.py`, `follower.py`). An entry is
committed once a majority has stored it, and is then applied on every member in the same order.

A deposed leader cannot commit, even if it does not know that it was deposed. Suppose that A leads
A, B and C in term 1, and is cut off:

1. B wins term 2 with C's vote. Both have stored term 2 on disk before B counts the votes.
2. A appends a client's command x. It needs an acknowledgement from B or C to commit x.
3. The network heals, and A's Append reaches C. It carries term 1, so C discards it and replies with
   term 2 (`_check_term`).
4. A sees the higher term and becomes a follower. B's entries then replace x, which was never
   applied, and the client gets the error `Dropped`, or `Unknown` if A cannot tell x's fate.

This always works, because the majority that elected B overlaps every majority that A could use.
Conversely, whatever A did commit is in B's log, because a member votes only for a candidate whose
log is at least as up to date as its own (`_on_vote_request`). Only an operator's forced recovery
(`recovery.py`) gives up these guarantees.

`Core` holds the state that all roles share: the term, the vote, the log and the configuration. The
rest belongs to a role object, which the `become_*` methods replace.

This module is pure: it reads no clock, sends nothing and writes nothing. Each input receives the
current time and returns a list of effects, and `deadline` says when to call `tick`.
"""

import random
from collections import deque
from collections.abc import Sequence

import msgspec

from peerdisco_election import quorum
from peerdisco_election.candidate import Candidate
from peerdisco_election.config import RaftConfig
from peerdisco_election.effects import Apply, Effect, LeaderChanged, Persist, Restore, Send
from peerdisco_election.errors import NotLeader
from peerdisco_election.follower import Follower
from peerdisco_election.leader import Leader
from peerdisco_election.log import Log, Recovered
from peerdisco_election.membership import configuration_of, is_well_formed
from peerdisco_election.messages import (
    Append,
    AppendResponse,
    Configuration,
    Entry,
    EntryKind,
    GroupMessage,
    HardState,
    Heartbeat,
    Snapshot,
    SnapshotChunk,
    VoteRequest,
    VoteResponse,
)
from peerdisco_election.status import Cause, CoreStatus, Election


class _PendingPersist(msgspec.Struct):
    """A disk write that has been requested but has not completed yet.

    Attributes:
        last: The index up to which the log will be durable when the write completes.
        since: The time from which the write's duration is measured.
    """

    number: int
    last: int
    since: float


class Core:
    """The Raft state machine of one member of one group, which performs no I/O.

    Its input methods return effects, such as messages and disk writes, which the caller performs in
    order.

    Attributes:
        watched: True if the driver monitors other nodes for all groups at once. A follower then has
            no timer until `suspect` is called, and a leader sends heartbeats only while a follower
            lags or a read waits. If False, the core runs the timers of the Raft paper.
        salt: A number that differs between groups, so that different voters start elections first.
        vote: The candidate that this member voted for in the current term.
        configuration: The latest committed configuration. A change takes effect when committed.
        snapshot: The latest snapshot, which is sent to followers that lag too far.
        refused: The number of dropped messages that no correct peer would have sent.
        election: The latest election that this node started.
    """

    def __init__(
        self,
        me: str,
        recovered: Recovered,
        config: RaftConfig,
        rng: random.Random,
        now: float,
        *,
        watched: bool = False,
        salt: int = 0,
    ) -> None:
        self.me = me
        self.salt = salt
        self.config = config
        self.rng = rng
        self.watched = watched
        self.term = recovered.hard_state.term
        self.vote = recovered.hard_state.vote
        self.leader: str | None = None
        self.snapshot = recovered.snapshot
        self.configuration = recovered.configuration
        self.log = Log(recovered.start, recovered.entries, self.snapshot_index, recovered.floor)
        self.refused = 0
        self.election: Election | None = None
        self._recovered_commit = recovered.hard_state.commit
        self._effects: list[Effect] = []
        self._deferred: list[tuple[str, GroupMessage]] = []
        # Persist effects are numbered, so that a message can name the write that it waits for.
        self._last_issued = 0
        self._last_completed = 0
        self._pending_persists: deque[_PendingPersist] = deque()
        self._written_term_and_vote = (self.term, self.vote)
        self._term_persist = 0
        """The number of the Persist that first stored the current term."""
        self._announced: tuple[str | None, int] = (None, self.term)
        self._unwritten_snapshot: Snapshot | None = None
        self.role: Follower | Candidate | Leader = Follower(self, now)

    # What the driver calls.

    @property
    def deadline(self) -> float | None:
        """The time at which `tick` must next be called, or None if no timer is running."""
        return self.role.deadline

    def start(self, now: float) -> list[Effect]:
        """Restore the state machine from the stored snapshot and the committed log entries.

        Call this once, before passing any message or request.
        """
        if self.snapshot is not None:
            self._effects.append(Restore(self.snapshot))
        self.commit_to(self._recovered_commit, now)
        return self.finish(now)

    def tick(self, now: float) -> list[Effect]:
        """Handle the timers that have expired. Calling this too early is harmless."""
        self.role.tick(now)
        return self.finish(now)

    def step(self, sender: str, message: GroupMessage, now: float) -> list[Effect]:
        """Handle a Raft message from another member, and return the effects to perform."""
        if not is_well_formed(message):
            self.refused += 1
        elif self._check_term(sender, message, now):
            if isinstance(message, VoteRequest):
                self._on_vote_request(sender, message, now)
            else:
                self.role.step(sender, message, now)
        return self.finish(now)

    def campaign(self, now: float, cause: Cause = Cause.ASKED) -> list[Effect]:
        """Start an election now, unless this node already leads or is not eligible to lead."""
        self.start_election(cause, now)
        return self.finish(now)

    def propose(self, commands: Sequence[bytes], now: float) -> list[Effect]:
        """Append commands to the leader's log and start replicating them.

        The `Proposed` effect reports how many of them were accepted. Raises NotLeader or Dropped if
        none were, and then changes nothing.
        """
        self.as_leader().propose(commands, now)
        return self.finish(now)

    def change(
        self, voters: Sequence[str], now: float, learners: Sequence[str] = ()
    ) -> list[Effect]:
        """Start replacing the group's members, using joint consensus (Raft paper, section 6).

        A `Changed` effect reports the completion. Raises NotLeader, or Dropped if another change is
        in progress.
        """
        self.as_leader().change(voters, learners, now)
        return self.finish(now)

    def transfer(self, to: str, now: float) -> list[Effect]:
        """Start handing the leadership to the voter `to` (Ongaro's thesis, section 3.10).

        Raises NotLeader, or Dropped if `to` is not another voter.
        """
        self.as_leader().transfer(to, now)
        return self.finish(now)

    def read_index(self, token: int, now: float) -> list[Effect]:
        """Start a linearizable read, by asking a majority to confirm that this node still leads.

        A `ReadReady` or `ReadFailed` effect reports the result for `token`, which must be greater
        than all earlier tokens. Raises NotLeader.
        """
        self.as_leader().read(token, now)
        return self.finish(now)

    def on_persisted(self, number: int, now: float) -> list[Effect]:
        """Record that all disk writes up to `number` are complete. Old numbers are ignored."""
        if self._last_completed < number <= self._last_issued:
            self._last_completed = number
            while self._pending_persists and self._pending_persists[0].number <= number:
                written = self._pending_persists.popleft()
                self.log.stable = max(self.log.stable, written.last)
            self.role.on_persisted(number, now)
        return self.finish(now)

    def on_write_started(self, now: float) -> None:
        """Note that the queued disk writes have begun, and measure their duration from `now`.

        A leader whose disk write takes too long may step down.
        """
        for pending in self._pending_persists:
            pending.since = max(pending.since, now)

    def on_stall(self, seconds: float) -> None:
        """Extend the timeouts of unfinished disk writes by `seconds`, after a node-wide stall."""
        for pending in self._pending_persists:
            pending.since += seconds

    def suspect(self, now: float, cause: Cause, *, soon: bool) -> list[Effect]:
        """Treat the leader as possibly failed: accept vote requests, and schedule an election.

        With `soon`, the election starts after a short delay that suits a definite sign of failure.
        """
        if isinstance(self.role, Follower):
            self.role.suspect(now, cause, soon=soon)
        return self.finish(now)

    def trust(self, now: float) -> list[Effect]:
        """Stop suspecting that the leader has failed, and cancel the scheduled election."""
        if isinstance(self.role, Follower) and self.leader is not None:
            self.role.trust_leader(now)
        return self.finish(now)

    def forget_leader(self, now: float) -> list[Effect]:
        """Forget who leads the current term, so that this follower may grant votes again."""
        if isinstance(self.role, Follower) and self.leader is not None:
            self.become_follower(self.term, None, now)
        return self.finish(now)

    def on_peer_unreachable(self, peer: str, now: float) -> list[Effect]:
        """Handle a report that messages to `peer` may have been lost.

        If this node is the leader, it then sends that peer one AppendEntries at a time.
        """
        if isinstance(self.role, Leader):
            self.role.on_peer_unreachable(peer)
        return self.finish(now)

    def on_peer_silent(self, peer: str, now: float) -> list[Effect]:
        """Handle a peer's timeout. A leader stops sending log entries to that peer.

        The leader also steps down if no majority is left.
        """
        if isinstance(self.role, Leader):
            self.role.on_peer_silent(peer, now)
        return self.finish(now)

    def on_peer_heard(self, peer: str, now: float) -> list[Effect]:
        """Handle a message from a peer that had timed out: a leader resumes replicating to it."""
        if isinstance(self.role, Leader):
            self.role.on_peer_heard(peer, now)
        return self.finish(now)

    def snapshot_head(self) -> Snapshot:
        """Return the metadata for a new snapshot: its log index, term and configuration.

        The metadata describes the state that has been applied so far.

        The result is a `Snapshot` with empty data. Pass it to `compact` along with the serialized
        state.
        """
        index = self.log.committed
        term = self.log.term(index)
        assert term is not None
        return Snapshot(index, term, self.configuration, b"")

    def compact(self, head: Snapshot, data: bytes, now: float) -> list[Effect]:
        """Store a snapshot, and discard the log entries that it covers, except for the last few.

        `head` is the result of `snapshot_head` at the time when the state in `data` was captured.
        More entries may have been applied since.
        """
        assert head.index >= self.snapshot_index
        self.snapshot = Snapshot(head.index, head.term, head.configuration, data)
        self._unwritten_snapshot = self.snapshot
        cut = head.index - self.config.trailing_entries
        if cut >= self.log.first:
            self.log.compact(cut)
        return self.finish(now)

    def status(self) -> CoreStatus:
        return CoreStatus(
            me=self.me,
            role=self.role.name,
            term=self.term,
            vote=self.vote,
            leader=self.leader,
            configuration=self.configuration,
            first=self.log.first,
            last=self.log.last,
            stable=self.log.stable,
            commit=self.log.committed,
            snapshot=self.snapshot_index,
            match=self.role.match() if isinstance(self.role, Leader) else {},
            election=self.election,
            refused=self.refused,
        )

    # What the roles call.

    @property
    def snapshot_index(self) -> int:
        """The index of the last log entry that the snapshot covers, or 0 without a snapshot."""
        return self.snapshot.index if self.snapshot else 0

    @property
    def is_voter(self) -> bool:
        """True if this node is a voting member in the latest configuration that it has applied."""
        return self.me in quorum.all_voters(self.configuration)

    @property
    def may_start_election(self) -> bool:
        """True if this node is eligible to start an election.

        It must be a voter, and must have all entries that were committed when it joined the group.

        A node that rejoins a group replays old configurations while it catches up. Without the
        second condition, it could find itself the only voter in an old configuration, and disrupt
        the group with elections.
        """
        return self.is_voter and self.log.reaches_floor

    @property
    def is_alone(self) -> bool:
        """True if this node is the only member of the group."""
        members = self.configuration
        return members.voters == (self.me,) and not (members.outgoing or members.learners)

    @property
    def writing_since(self) -> float | None:
        """The time at which the oldest unfinished disk write began, or None if there is none."""
        return self._pending_persists[0].since if self._pending_persists else None

    @property
    def next_persist(self) -> int:
        """The sequence number that the next requested disk write (`Persist`) will have."""
        return self._last_issued + 1

    def election_timeout(self) -> float:
        """Return a random wait of one to two election timeouts, to make split votes unlikely."""
        return self.config.election_timeout * (1 + self.rng.random())

    def emit(self, effect: Effect) -> None:
        self._effects.append(effect)

    def send(self, to: str, message: GroupMessage) -> None:
        """Queue a Raft message, to be sent once this node's current term is stored on disk.

        The message does not wait for log entries to be stored. It must wait for the term, or this
        node could crash and restart in an earlier term than its peers have seen from it.
        """
        is_term_unwritten = self.term != self._written_term_and_vote[0]
        number = self.next_persist if is_term_unwritten else self._term_persist
        self._effects.append(Send(to, message, number if number > self._last_completed else 0))

    def send_when_durable(self, to: str, message: GroupMessage) -> None:
        """Send a message only after this node's current term, vote and log are on disk.

        Votes and acknowledgements must be sent this way. A node that forgot one in a crash could
        vote twice in a term, or lose an entry that the leader has counted as stored.
        """
        self._deferred.append((to, message))

    def as_leader(self) -> Leader:
        if not isinstance(self.role, Leader):
            raise NotLeader(self.leader)
        return self.role

    def start_election(
        self, cause: Cause, now: float, *, transfer: bool = False, attempt: int = 0
    ) -> None:
        """Begin an election, unless this node already leads or is not eligible to lead.

        Args:
            cause: Why the election starts, which affects its timeouts.
            now: The current time.
            transfer: True if the leader has asked this node to take over.
            attempt: How many elections in a row have already timed out.
        """
        if isinstance(self.role, Leader) or not self.may_start_election:
            return
        is_new_group = self.term == 0 and self.log.last == 0
        # A pre-vote protects a working leader, so it is skipped if there is none to protect.
        pre = self.config.pre_vote and not (transfer or is_new_group or self.is_alone)
        self.election = Election(cause=cause, term=self.term + 1, at=now)
        if pre:
            self.become_pre_candidate(cause, now, attempt=attempt)
        else:
            self.become_candidate(cause, now, transfer=transfer, attempt=attempt)

    def become_follower(self, term: int, leader: str | None, now: float) -> Follower:
        """Become a follower of `leader` in `term`, which must not be less than the current term.

        `leader` is None if it is unknown. The vote is cleared only if the term is new.
        """
        assert term >= self.term
        self._leave_role()
        if term > self.term:
            self.term = term
            self.vote = None
        self.leader = leader
        self.role = follower = Follower(self, now)
        follower.reset_timer(now)
        return follower

    def become_pre_candidate(self, cause: Cause, now: float, *, attempt: int = 0) -> None:
        """Ask the voters whether they would elect this node, without changing its term or vote."""
        self._leave_role()
        self.leader = None
        self.role = candidate = Candidate(self, now, cause, pre=True, attempt=attempt)
        candidate.start(now)

    def become_candidate(
        self, cause: Cause, now: float, *, transfer: bool = False, attempt: int = 0
    ) -> None:
        """Start a new term, vote for this node, and ask the other voters for their votes."""
        self._leave_role()
        self.term += 1
        self.vote = self.me
        self.leader = None
        self.role = candidate = Candidate(
            self, now, cause, pre=False, transfer=transfer, attempt=attempt
        )
        candidate.start(now)

    def become_leader(self, now: float) -> None:
        """Take over as the leader, after a majority has voted for this node in the current term."""
        self._leave_role()
        self.leader = self.me
        self.role = leader = Leader(self, now)
        leader.start(now)

    def commit_to(self, index: int, now: float) -> int:
        """Mark the log as committed up to `index`, and emit effects that apply the new entries.

        Configuration changes among them take effect now. Returns the size of the entries in bytes.
        """
        index = min(index, self.log.last)
        size = 0
        while self.log.committed < index:
            entries = self.log.slice(
                self.log.committed + 1, index, self.config.apply_bytes_max, 1 << 30
            )
            self.log.committed = entries[-1].index
            self._effects.append(Apply(entries))
            for entry in entries:
                size += len(entry.data)
                if entry.kind is EntryKind.CONFIGURATION:
                    self.apply_configuration(configuration_of(entry), now)
        return size

    @property
    def known_commit(self) -> tuple[int, int]:
        """The index and term of the last entry that this node knows to be committed."""
        return self.log.committed, self.log.term(self.log.committed) or 0

    def learn_commit(self, index: int, term: int, now: float) -> None:
        """Adopt the commit index that a peer has reported, if it is ahead of ours.

        Our log must contain the same entry at that index.

        Vote messages carry a commit index, so that members learn of a committed configuration
        change even when there is no leader. Members with different configurations could otherwise
        reject each other forever.
        """
        is_leader = isinstance(self.role, Leader)
        if not is_leader and index > self.log.committed and self.log.term(index) == term:
            self.commit_to(index, now)

    def write(self, entries: Sequence[Entry]) -> None:
        """Add entries to the log, first discarding existing entries at their indexes or later."""
        for pending in self._pending_persists:
            # A write in flight holds the old entries, so it must not mark the new ones durable.
            pending.last = min(pending.last, entries[0].index - 1)
        self.log.append(entries)

    def restore(self, snapshot: Snapshot, now: float) -> None:
        """Replace the log, the configuration and the state machine with the leader's snapshot."""
        self.log.reset(snapshot)
        for pending in self._pending_persists:
            pending.last = 0
        self.snapshot = self._unwritten_snapshot = snapshot
        self.apply_configuration(snapshot.configuration, now)
        self._effects.append(Restore(snapshot))

    # The rules that all roles share.

    def _check_term(self, sender: str, message: GroupMessage, now: float) -> bool:
        """Compare a message's term with ours, and return True if the message should be handled.

        A newer term normally makes this node a follower. A message from an older term is discarded,
        which is what stops a deposed leader from committing (Raft paper, section 5.1).
        """
        if message.term > self.term:
            return self._on_newer_term(sender, message, now)
        if message.term == self.term:
            return True
        if isinstance(message, Append | Heartbeat | SnapshotChunk):
            # Tell the outdated leader our term, so that it steps down. It may have no other way to
            # find out, because a leader ignores vote requests.
            self.send_when_durable(
                sender, AppendResponse(self.term, index=0, commit=self.log.committed)
            )
        elif isinstance(message, VoteRequest):
            self.send_when_durable(sender, self._build_vote_response(message, granted=False))
        return False

    def _on_newer_term(self, sender: str, message: GroupMessage, now: float) -> bool:
        """Handle a message whose term is newer than ours, normally by becoming a follower.

        Returns False if the message must be ignored. That applies to a vote request while the
        current leader seems to be alive.
        """
        # While the leader seems alive, candidates are ignored, so that a removed or badly connected
        # member cannot depose it (section 6). The exceptions are an election that the leader asked
        # for, and a request from the leader itself, which evidently no longer leads.
        is_challenge = (
            isinstance(message, VoteRequest) and not message.transfer and sender != self.leader
        )
        if is_challenge and self.role.protects_leader(now):
            return False
        match message:
            case VoteRequest(pre=True) | VoteResponse(pre=True, granted=True):
                # A pre-vote names a term that has not begun, and may never begin.
                pass
            case Append() | Heartbeat() | SnapshotChunk():
                self.become_follower(message.term, sender, now)
            case _:
                self.become_follower(message.term, None, now)
        return True

    def _on_vote_request(self, sender: str, request: VoteRequest, now: float) -> None:
        """Grant or refuse a candidate's request for a vote or a pre-vote."""
        self.learn_commit(request.commit, request.commit_term, now)
        # A member votes once per term, so two candidates cannot both win it (section 5.2). A
        # pre-vote for a later term binds nobody.
        is_repeat = self.vote == sender
        is_undecided = self.vote is None and self.leader is None
        is_future_pre_vote = request.pre and request.term > self.term
        may_vote = is_repeat or is_undecided or is_future_pre_vote
        # Every majority includes a member that has all committed entries. That member refuses a
        # candidate whose log is behind, so the winner has them too (section 5.4.1).
        granted = may_vote and self.log.is_up_to_date(request.last_index, request.last_term)
        response = self._build_vote_response(request, granted=granted)
        if request.pre:
            self.send(sender, response)
        else:
            self.send_when_durable(sender, response)
            if granted:
                self.vote = sender
        if granted and isinstance(self.role, Follower):
            self.role.on_vote_granted(now, pre=request.pre)

    def _build_vote_response(self, request: VoteRequest, *, granted: bool) -> VoteResponse:
        commit, commit_term = self.known_commit
        return VoteResponse(
            term=request.term if granted else self.term,
            granted=granted,
            pre=request.pre,
            commit=commit,
            commit_term=commit_term,
        )

    def apply_configuration(self, configuration: Configuration, now: float) -> None:
        self.configuration = configuration
        self.role.on_configuration_changed(now)

    def _leave_role(self) -> None:
        if isinstance(self.role, Leader):
            self.role.stop()

    def finish(self, now: float) -> list[Effect]:
        """Return all effects of the message, timer or request that was just handled.

        This first adds the effects that depend on the final state: a change of leader, one disk
        write for everything that has changed, and the messages that must wait for that write.
        """
        self.role.finish_input(now)
        if (self.leader, self.term) != self._announced and (
            self.leader is not None or self._announced[0] is not None
        ):
            self._announced = (self.leader, self.term)
            self._effects.append(LeaderChanged(self.leader, self.term))
        self._persist(now)
        after = self._last_issued if self._last_issued > self._last_completed else 0
        self._effects.extend(Send(to, message, after) for to, message in self._deferred)
        self._deferred.clear()
        effects = self._effects
        self._effects = []
        return effects

    def _persist(self, now: float) -> None:
        """Request a disk write if the term, the vote, the log or the snapshot has changed."""
        erase, entries = self.log.take_pending_writes()
        snapshot = self._unwritten_snapshot
        self._unwritten_snapshot = None
        if (
            not entries
            and not erase
            and not snapshot
            and self._written_term_and_vote == (self.term, self.vote)
        ):
            return
        self._last_issued += 1
        if self.term != self._written_term_and_vote[0]:
            self._term_persist = self._last_issued
        self._written_term_and_vote = (self.term, self.vote)
        self._pending_persists.append(_PendingPersist(self._last_issued, self.log.last, now))
        hard_state = HardState(self.term, self.vote, self.log.committed)
        self._effects.append(Persist(self._last_issued, hard_state, erase, entries, snapshot))
