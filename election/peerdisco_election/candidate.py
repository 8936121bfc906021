"""`Candidate`: the role of a member that is trying to become the leader (Raft paper, section 5.2).

An election has two rounds. In the pre-vote (Ongaro's thesis, section 9.6), the member asks whether
a majority would vote for it, and nobody's term or vote changes. Only then does it start a new term
and ask for real votes. Without the first round, a member that was cut off would keep raising its
term, and would depose a healthy leader on its return.

Suppose that A led A, B and C in term 1 and has crashed. B's timer expires first:

    B -> C   VoteRequest(term=2, pre=True)    B stays in term 1.
    C -> B   granted                          C has lost A too, and B's log is up to date.
             B and C are a majority. B moves to term 2, and writes its own vote to disk.
    B -> C   VoteRequest(term=2)              C moves to term 2, and writes its vote to disk.
    C -> B   granted                          B has two votes of three, and becomes the leader.

If C had still been hearing from A, it would have ignored the first request, and nothing would have
changed. If the votes are split, each candidate tries again after a random timeout. Unanswered
requests are repeated at growing intervals.

This module is pure. Read `leader.py` next.
"""

from typing import TYPE_CHECKING

from peerdisco_common.backoff import Backoff
from peerdisco_election import quorum
from peerdisco_election.messages import (
    Append,
    GroupMessage,
    Heartbeat,
    SnapshotChunk,
    VoteRequest,
    VoteResponse,
)
from peerdisco_election.quorum import Vote
from peerdisco_election.status import Cause, Role

if TYPE_CHECKING:
    from peerdisco_election.core import Core

URGENT_CAUSES = (Cause.FAILURE_HINT, Cause.LEADER_RESIGNED)
"""Causes that show that the leader is gone, so that there is no reason to wait."""

TIMEOUT_DOUBLINGS_MAX = 4
"""How many times the vote timeout may double. It then allows even very slow disks to vote."""


class Candidate:
    """The Raft role of a member that is collecting votes, or pre-votes if `pre` is true."""

    def __init__(
        self,
        core: Core,
        now: float,
        cause: Cause,
        *,
        pre: bool,
        transfer: bool = False,
        attempt: int = 0,
    ) -> None:
        self._core = core
        self._cause = cause
        self._pre = pre
        self._transfer = transfer
        self._votes: dict[str, bool] = {}
        self._own_vote_persist = 0
        """The number of the Persist that stores this node's own vote, while it is pending."""
        self._attempt = attempt
        self._give_up_at = now + self._vote_timeout()
        pause = core.config.resend_interval
        if cause in URGENT_CAUSES:
            # Voters ignore us until they learn of the failure too. That will be soon, so retry
            # early.
            pause = min(pause, core.config.evidence_delay_max / 4)
        pause = min(pause * 2.0 ** min(attempt, 10), core.config.election_timeout)
        self._resends = Backoff(pause, core.config.election_timeout)
        self._resend_at = now + self._resends.next()
        # A lone first candidate need not wait for its vote to be durable, which saves a sync: no
        # other member can know of a vote that is lost in a crash.
        self._first_and_alone = core.is_alone and core.log.last == 0 and core.term <= 1
        self.name = Role.PRE_CANDIDATE if pre else Role.CANDIDATE

    @property
    def deadline(self) -> float:
        return min(self._give_up_at, self._resend_at)

    def start(self, now: float) -> None:
        """Vote for this node, and request the other members' votes."""
        core = self._core
        if self._pre or self._first_and_alone:
            self._votes[core.me] = True
        else:
            # Our vote counts only once it is on disk. Otherwise we could win, crash, and then vote
            # for another candidate in the same term.
            self._own_vote_persist = core.next_persist
        # In a group that was created with this node as its candidate, the others vote unasked.
        if self._cause is not Cause.CREATED_FOR:
            self._request_votes()
        self._count_votes(now)

    def tick(self, now: float) -> None:
        """Repeat unanswered vote requests, or start a new election if this one has timed out."""
        if now >= self._give_up_at:
            cause = self._cause if self._cause in URGENT_CAUSES else Cause.TIMEOUT
            self._core.start_election(cause, now, attempt=self._attempt + 1)
        elif now >= self._resend_at:
            self._resend_at = now + self._resends.next()
            self._request_votes()

    def on_persisted(self, number: int, now: float) -> None:
        """Count this candidate's vote for itself, once that vote is safely on disk.

        `number` is the sequence number of the completed write.
        """
        if self._own_vote_persist and number >= self._own_vote_persist:
            self._own_vote_persist = 0
            self._votes[self._core.me] = True
            self._count_votes(now)

    def protects_leader(self, now: float) -> bool:  # noqa: ARG002 - part of a role's interface
        return False

    def on_configuration_changed(self, now: float) -> None:
        """Do nothing when the group's members change.

        The next count of the votes uses the new members anyway.
        """

    def finish_input(self, now: float) -> None:
        """Abandon the election if a configuration change has removed this node from the voters."""
        if not self._core.is_voter:
            self._core.become_follower(self._core.term, None, now)

    def step(self, sender: str, message: GroupMessage, now: float) -> None:
        """Count a vote, or become a follower if another member has already won this term."""
        core = self._core
        match message:
            case Append() | Heartbeat() | SnapshotChunk():
                core.become_follower(core.term, sender, now)
                core.role.step(sender, message, now)
            case VoteResponse(pre=self._pre):
                core.learn_commit(message.commit, message.commit_term, now)
                expected_term = core.term + 1 if self._pre and message.granted else core.term
                if message.term == expected_term and core.is_voter:
                    self._votes[sender] = message.granted
                    if not (message.granted or self._pre):
                        # A refusal suggests a split vote, so do not wait long for the rest.
                        self._give_up_at = min(self._give_up_at, now + core.election_timeout())
                    self._count_votes(now)
            case _:
                # Responses for a role that this member no longer has.
                pass

    def _vote_timeout(self) -> float:
        """Return how many seconds to wait for votes before starting another election.

        If the leader is known to be gone, the timeout is short, because a split vote is then more
        likely than a slow voter. Except for pre-votes, the timeout doubles with each attempt. A
        vote takes two disk syncs, so with slow disks a fixed timeout could expire every time.
        """
        core = self._core
        config = core.config
        backoff_factor = 1.0 if self._pre else 2.0 ** min(self._attempt, TIMEOUT_DOUBLINGS_MAX)
        if self._cause not in URGENT_CAUSES:
            return backoff_factor * core.election_timeout()
        urgent_timeout = config.evidence_delay_max * 2.0 ** min(self._attempt, 10)
        return (
            backoff_factor * min(urgent_timeout, config.election_timeout) * (1 + core.rng.random())
        )

    def _request_votes(self) -> None:
        core = self._core
        commit, commit_term = core.known_commit
        request = VoteRequest(
            term=core.term + 1 if self._pre else core.term,
            last_index=core.log.last,
            last_term=core.log.last_term,
            pre=self._pre,
            transfer=self._transfer,
            commit=commit,
            commit_term=commit_term,
        )
        for voter in quorum.all_voters(core.configuration):
            if voter == core.me or self._votes.get(voter, False):
                continue
            if self._pre:
                # A voter that refused a pre-vote may change its mind, so it is asked again.
                core.send(voter, request)
            elif voter not in self._votes:
                # The request describes our log, which must not be lost in a crash afterwards.
                core.send_when_durable(voter, request)

    def _count_votes(self, now: float) -> None:
        core = self._core
        match quorum.tally(core.configuration, self._votes):
            case Vote.WON if self._pre:
                core.become_candidate(self._cause, now, attempt=self._attempt)
            case Vote.WON if self._own_vote_persist:
                # A leader sends nothing until its term is on disk. If the disk hangs, it would keep
                # its followers with the node's heartbeats, and never commit.
                pass
            case Vote.WON:
                core.become_leader(now)
            case Vote.LOST:
                follower = core.become_follower(core.term, None, now)
                if not self._pre and self._cause in URGENT_CAUSES:
                    # The vote was split, and the leader is known to be gone, so try again soon.
                    follower.suspect(now, self._cause, soon=True)
            case Vote.PENDING:
                pass
