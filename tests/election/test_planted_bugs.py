"""The storms are only worth something if they notice: every planted bug must be found by a seed."""

import functools
from collections.abc import Callable

import pytest

from peerdisco_election import candidate, core, follower, leader, log, quorum
from peerdisco_election.effects import ReadReady
from peerdisco_election.log import Log
from peerdisco_election.membership import enter_joint
from peerdisco_election.messages import (
    AppendResponse,
    Configuration,
    Heartbeat,
    Snapshot,
    VoteRequest,
)
from tests.election.plays import PLAYS

Plant = Callable[[pytest.MonkeyPatch], None]

SEEDS = 300


def votes_without_looking_at_the_log(patch):
    patch.setattr(Log, "is_up_to_date", lambda self, last_index, last_term: True)


def acknowledges_before_it_is_durable(patch):
    patch.setattr(core.Core, "send_when_durable", core.Core.send)


def answers_reads_without_a_quorum(patch):
    def ask(self):
        finished = self._reads.confirm(self._reads.latest)
        if finished is not None:
            self._core.emit(ReadReady(*finished))

    patch.setattr(leader.Leader, "_confirm_leadership", ask)


def counts_one_too_few(patch):
    patch.setattr(quorum, "majority_size", lambda voters: max(1, len(voters) // 2))


def commits_by_one_half_of_a_joint_configuration(patch):
    real = quorum.quorum_value
    patch.setattr(
        quorum,
        "quorum_value",
        lambda configuration, values: real(Configuration(configuration.voters), values),
    )


def elects_by_one_half_of_a_joint_configuration(patch):
    real = quorum.tally

    class Half:
        def __getattr__(self, name):
            return getattr(quorum, name)

        @staticmethod
        def tally(configuration, votes):
            return real(Configuration(configuration.voters), votes)

    patch.setattr(candidate, "quorum", Half())


def heartbeats_commit_past_what_matches(patch):
    def send_heartbeat(self, peer, progress):
        own = self._core
        own.send(peer, Heartbeat(own.term, own.log.committed, self._reads.latest))

    patch.setattr(leader.Leader, "_send_heartbeat", send_heartbeat)


def a_pre_vote_raises_terms(patch):
    real = core.Core._on_newer_term

    def meet(self, sender, message, now):
        if isinstance(message, VoteRequest) and message.pre:
            self.become_follower(message.term, None, now)
        return real(self, sender, message, now)

    patch.setattr(core.Core, "_on_newer_term", meet)


def accepts_acknowledgements_of_old_terms(patch):
    real = core.Core._check_term

    def admit(self, sender, message, now):
        if isinstance(message, AppendResponse) and message.term < self.term:
            return True
        return real(self, sender, message, now)

    patch.setattr(core.Core, "_check_term", admit)


def begins_a_term_without_an_empty_entry(patch):
    def begin(self, now):
        self._update_followers(now)
        self._broadcast()

    patch.setattr(leader.Leader, "start", begin)


def a_snapshot_forgets_the_configuration(patch):
    def restore(self, snapshot, now):
        real(self, Snapshot(snapshot.index, snapshot.term, self.configuration, snapshot.data), now)

    real = core.Core.restore
    patch.setattr(core.Core, "restore", restore)


def keeps_its_vote_in_a_new_term(patch):
    real = core.Core.become_follower

    def become(self, term, leader, now):
        vote = self.vote
        result = real(self, term, leader, now)
        self.vote = vote
        return result

    patch.setattr(core.Core, "become_follower", become)


def commits_old_terms_by_counting(patch):
    """Figure 8 of the paper."""

    def advance(self, now):
        own = self._core
        index = quorum.quorum_value(own.configuration, self.match())
        if index > own.log.committed:
            own.commit_to(index, now)
            self._broadcast()
            if self._reads.begin(own.log.committed):
                self._confirm_leadership()

    patch.setattr(leader.Leader, "_advance_commit", advance)


def votes_twice_in_one_term(patch):
    real = core.Core._on_vote_request

    def answer(self, sender, request, now):
        if not request.pre and isinstance(self.role, follower.Follower) and self.leader is None:
            self.vote = None
        real(self, sender, request, now)

    patch.setattr(core.Core, "_on_vote_request", answer)


def truncates_a_suffix_that_matches(patch):
    def find_conflict(self, entries):
        return next((entry for entry in entries if entry.index > self.committed), None)

    patch.setattr(log.Log, "find_conflict", find_conflict)


def commits_past_the_last_new_entry(patch):
    real = follower.Follower._on_append

    def append(self, sender, message, now):
        real(self, sender, message, now)
        self._core.commit_to(message.commit, now)

    patch.setattr(follower.Follower, "_on_append", append)


def counts_learners(patch):
    real = quorum.voter_sets

    def halves(configuration):
        return tuple(
            tuple(sorted({*half, *configuration.learners})) for half in real(configuration)
        )

    patch.setattr(quorum, "voter_sets", halves)


def allows_two_changes_at_once(patch):
    def change(self, voters, learners, now):
        simple = Configuration(self._core.configuration.voters)
        self._propose_configuration(enter_joint(simple, voters, learners))

    patch.setattr(leader.Leader, "change", change)


def a_change_ends_before_that_is_written(patch):
    def settle(self, now):
        if self._has_left_joint:
            self._has_left_joint, self._is_finishing_change = False, True
        real(self, now)

    real = leader.Leader.finish_input
    patch.setattr(leader.Leader, "finish_input", settle)


def who_joins_forgets_what_is_committed(patch):
    def is_up_to_date(self, last_index, last_term):
        return (last_term, last_index) >= (self.last_term, self.last)

    patch.setattr(Log, "is_up_to_date", is_up_to_date)


def stands_without_its_own_vote(patch):
    real = candidate.Candidate._count_votes

    def count(self, now):
        if self._votes.get(self._core.me):
            self._votes[self._core.me] = self._core.log.reaches_floor
        real(self, now)

    patch.setattr(candidate.Candidate, "_count_votes", count)
    patch.setattr(core.Core, "may_start_election", core.Core.is_voter)


BUGS: list[Plant] = [
    votes_without_looking_at_the_log,
    acknowledges_before_it_is_durable,
    answers_reads_without_a_quorum,
    counts_one_too_few,
    commits_by_one_half_of_a_joint_configuration,
    elects_by_one_half_of_a_joint_configuration,
    heartbeats_commit_past_what_matches,
    a_pre_vote_raises_terms,
    accepts_acknowledgements_of_old_terms,
    begins_a_term_without_an_empty_entry,
    a_snapshot_forgets_the_configuration,
    keeps_its_vote_in_a_new_term,
    commits_old_terms_by_counting,
    votes_twice_in_one_term,
    truncates_a_suffix_that_matches,
    commits_past_the_last_new_entry,
    counts_learners,
    allows_two_changes_at_once,
    a_change_ends_before_that_is_written,
    who_joins_forgets_what_is_committed,
    stands_without_its_own_vote,
]
FOUND_BY = {
    answers_reads_without_a_quorum: 83,
    commits_by_one_half_of_a_joint_configuration: 57,
    commits_past_the_last_new_entry: 42,
}
"""The seed to try first, for bugs that few seeds find."""


@pytest.mark.slow
@pytest.mark.parametrize("plant", BUGS, ids=lambda plant: plant.__name__)
def test_a_planted_bug_is_found(plant, storm, monkeypatch):
    """A play or a seed breaks a rule of the oracle, or an assertion of the core itself."""
    plant(monkeypatch)
    seeds = sorted(range(SEEDS), key=lambda seed: seed != FOUND_BY.get(plant))
    trials: list[Callable[[], object]] = [*PLAYS]
    trials += [functools.partial(storm, seed) for seed in seeds]
    for trial in trials:
        try:
            trial()
        except AssertionError:
            return
    pytest.fail(f"{SEEDS} seeds did not notice")
