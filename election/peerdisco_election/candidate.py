"""The candidate, and the pre-candidate, which only asks whether it would win. Pure.

A pre-candidate changes no state. A candidate's requests are sent when its own vote is durable:
after a crash a node must not get votes for a log or a term that it no longer has. Requests to
voters that do not respond are repeated with backoff, since a candidate may be cut off from a
majority. Next: `leader.py`.
"""

from __future__ import annotations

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

URGENT_CAUSES = (Cause.FAILURE_HINT, Cause.DISOWNED)
"""Causes that show that the leader is gone, so that there is no reason to wait."""

TIMEOUT_DOUBLINGS_MAX = 4
"""The vote timeout doubles at most this often: up to half a minute, enough for slow disks."""


class Candidate:
    """A member that collects votes."""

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
        self._own_vote = 0
        self._attempt = attempt
        self._give_up_at = now + self._vote_timeout()
        pause = core.config.resend_interval
        if cause in URGENT_CAUSES:
            # Voters protect the leader until they have a failure hint themselves, which is soon.
            pause = min(pause, core.config.evidence_delay_max / 4)
        pause = min(pause * 2.0 ** min(attempt, 10), core.config.election_timeout)
        self._resends = Backoff(pause, core.config.election_timeout)
        self._ask_again_at = now + self._resends.next()
        # A lone first candidate need not wait for its vote to be durable, which saves a sync: no
        # other member can know of a vote that is lost in a crash.
        self._first_and_alone = core.is_alone and core.log.last == 0 and core.term <= 1
        self.name = Role.PRE_CANDIDATE if pre else Role.CANDIDATE

    @property
    def deadline(self) -> float:
        return min(self._give_up_at, self._ask_again_at)

    def open(self, now: float) -> None:
        """Vote for this node and ask the others, unless they vote without a request."""
        core = self._core
        if self._pre or self._first_and_alone:
            self._votes[core.me] = True
        else:
            self._own_vote = core.next_persist
        if self._cause is not Cause.CREATED_FOR:
            self._ask()
        self._count(now)

    def tick(self, now: float) -> None:
        """Ask again, or start over in case the vote was split (section 5.2)."""
        if now >= self._give_up_at:
            cause = self._cause if self._cause in URGENT_CAUSES else Cause.TIMEOUT
            self._core.stand(cause, now, attempt=self._attempt + 1)
        elif now >= self._ask_again_at:
            self._ask_again_at = now + self._resends.next()
            self._ask()

    def persisted(self, number: int, now: float) -> None:
        """Count this node's own vote, once it is durable."""
        if self._own_vote and number >= self._own_vote:
            self._own_vote = 0
            self._votes[self._core.me] = True
            self._count(now)

    def protects_leader(self, now: float) -> bool:  # noqa: ARG002 - part of a role's interface
        return False

    def reconfigured(self, now: float) -> None:
        """Nothing to do: the votes are counted by the new configuration when the next arrives."""

    def settle(self, now: float) -> None:
        """Step down if this node is no longer a voter."""
        if not self._core.is_voter:
            self._core.become_follower(self._core.term, None, now)

    def step(self, sender: str, message: GroupMessage, now: float) -> None:
        """Handle a message of this term, or a granted pre-vote for the next term."""
        core = self._core
        match message:
            case Append() | Heartbeat() | SnapshotChunk():
                core.become_follower(core.term, sender, now)
                core.role.step(sender, message, now)
            case VoteResponse(pre=self._pre):
                core.learn_commit(message.commit, message.commit_term, now)
                expected = core.term + 1 if self._pre and message.granted else core.term
                if message.term == expected and core.is_voter:
                    self._votes[sender] = message.granted
                    if not (message.granted or self._pre):
                        # There are other candidates, and the missing votes may never arrive.
                        self._give_up_at = min(self._give_up_at, now + core.election_timeout())
                    self._count(now)
            case _:
                # Responses for a role that this member no longer has.
                pass

    def _vote_timeout(self) -> float:
        """How long to wait for votes.

        When the leader is known to be gone, a split vote is likelier than a slow voter, so the
        timeout is short. For real votes it doubles with each attempt: a vote takes two syncs, and
        with slow disks every attempt would time out.
        """
        core, config = self._core, self._core.config
        longer = 1.0 if self._pre else 2.0 ** min(self._attempt, TIMEOUT_DOUBLINGS_MAX)
        if self._cause not in URGENT_CAUSES:
            return longer * core.election_timeout()
        soon = config.evidence_delay_max * 2.0 ** min(self._attempt, 10)
        return longer * min(soon, config.election_timeout) * (1 + core.rng.random())

    def _ask(self) -> None:
        core = self._core
        term = core.term + 1 if self._pre else core.term
        request = VoteRequest(
            term,
            core.log.last,
            core.log.last_term,
            self._pre,
            self._transfer,
            *core.known_commit,
        )
        for voter in quorum.electorate(core.configuration):
            if voter == core.me or self._votes.get(voter, False):
                continue
            if self._pre:
                core.send(voter, request)
            elif voter not in self._votes:
                core.promise(voter, request)

    def _count(self, now: float) -> None:
        core = self._core
        match quorum.tally(core.configuration, self._votes):
            case Vote.WON if self._pre:
                core.become_candidate(self._cause, now, attempt=self._attempt)
            case Vote.WON:
                core.become_leader(now)
            case Vote.LOST:
                follower = core.become_follower(core.term, None, now)
                if not self._pre and self._cause in URGENT_CAUSES:
                    # A split vote although all know that the leader is gone: no reason to wait.
                    follower.suspect(now, self._cause, soon=True)
            case Vote.PENDING:
                pass
