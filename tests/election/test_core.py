"""What the core adds to the paper: durability by numbers, limits, and sleeping groups."""

import dataclasses

import pytest

from peerdisco_election.effects import Apply, Persist, Send
from peerdisco_election.errors import Dropped
from peerdisco_election.messages import (
    Append,
    AppendResponse,
    Entry,
    EntryKind,
    TimeoutNow,
    VoteRequest,
)
from tests.election.world import QUICK, Cluster, nothing

pytestmark = pytest.mark.quick


def test_10_2_1_a_leaders_appends_leave_before_its_own_write_and_acknowledgements_after():
    """Dissertation, 10.2.1: writing in parallel."""
    cluster = Cluster()
    a = cluster.elect("a")
    cluster.disk_delay = None
    effects = a.run(lambda: a.core.propose([b"x"], cluster.now))
    number = next(effect.number for effect in effects if isinstance(effect, Persist))
    appends = [effect for effect in effects if isinstance(effect, Send)]
    assert [0, 0] == [send.after for send in appends]
    b = cluster["b"]
    effects = b.step("a", appends[0].message)
    number = next(effect.number for effect in effects if isinstance(effect, Persist))
    assert [number] == [effect.after for effect in effects if isinstance(effect, Send)]


def test_completed_write_does_not_mark_replaced_entries_durable():
    """An entry is replaced while it is being written: the old write vouches for nothing."""
    cluster = Cluster()
    cluster.elect("a")
    cluster.disk_delay = None
    cluster.drop(lambda sender, send: True)
    cluster.oracle.stood[2] = None
    b = cluster["b"]
    old = Append(1, 1, 1, 1, (Entry(2, 1, EntryKind.COMMAND, b"old"),))
    new = Append(2, 1, 1, 1, (Entry(2, 2, EntryKind.COMMAND, b"new"),))
    first = b.step("a", old)
    b.step("c", new)
    number = next(effect.number for effect in first if isinstance(effect, Persist))
    b.core.on_persisted(number, cluster.now)
    assert 1 == b.core.log.stable
    b.core.on_persisted(number, cluster.now)
    b.core.on_persisted(number + 99, cluster.now)
    assert 1 == b.core.log.stable
    b.core.on_persisted(number + 1, cluster.now)
    assert 2 == b.core.log.stable


def test_a_new_group_of_one_needs_one_write_to_lead():
    """Term, vote and empty entry share it."""
    cluster = Cluster("a")
    a = cluster["a"]
    effects = a.run(lambda: a.core.campaign(0.0))
    assert 1 == len([effect for effect in effects if isinstance(effect, Persist)])
    assert a.leads
    cluster.settle()
    assert 1 == a.core.log.committed


def test_a_leader_whose_disk_is_stuck_steps_down():
    """It could not keep what others would have to wait for."""
    cluster = Cluster()
    a = cluster.elect("a")
    real, cluster.disk_delay = cluster.disk_delay, None
    cluster.propose(a)
    cluster.disk_delay = real
    cluster.run(3 * QUICK.election_timeout)
    assert not a.leads


def test_unanswered_vote_requests_back_off():
    """A node that is cut off for long must not keep itself and others busy with its requests."""
    cluster = Cluster()
    cluster.elect("a")
    asked: list[float] = []

    def cut_off(sender, send):
        if sender == "b" and isinstance(send.message, VoteRequest):
            asked.append(cluster.now)
        return "b" in (sender, send.to)

    cluster.drop(cut_off)
    cluster.run(8 * QUICK.election_timeout)
    asked.clear()
    cluster.run(20 * QUICK.election_timeout)
    assert 0 < len(dict.fromkeys(asked)) <= 40
    cluster.drop(nothing)
    cluster.run(3 * QUICK.election_timeout)
    assert cluster["b"].core.leader is not None


def test_a_backlog_is_bounded():
    """What does not fit is refused, and what is committed makes room."""
    cluster = Cluster(config=dataclasses.replace(QUICK, uncommitted_bytes_max=10))
    a = cluster.elect("a")
    effects = a.run(lambda: a.core.propose([b"1234", b"5678", b"9"], cluster.now))
    assert any(isinstance(effect, Persist) for effect in effects)
    with pytest.raises(Dropped):
        a.core.propose([b"12"], cluster.now)
    cluster.settle()
    a.run(lambda: a.core.propose([b"12"], cluster.now))


def test_a_silent_follower_is_sent_a_bounded_number_of_appends():
    """The window is 4 here."""
    cluster = Cluster()
    a = cluster.elect("a")
    cluster.run(0.1)
    sent = []

    def watch(sender, send):
        if send.to == "c" and isinstance(send.message, Append) and send.message.entries:
            sent.append(send)
        return send.to == "c"

    cluster.drop(watch)
    for _ in range(20):
        cluster.propose(a)
        cluster.settle()
    assert 4 == len(sent)


def test_an_impossible_message_is_dropped_and_counted():
    """A peer can never raise in us."""
    cluster = Cluster()
    a = cluster.elect("a")
    gap = Append(1, 1, 1, 1, (Entry(5, 1, EntryKind.COMMAND, b""),))
    junk = Append(1, 1, 1, 1, (Entry(2, 1, EntryKind.CONFIGURATION, b"junk"),))
    b = cluster["b"]
    for message in (gap, junk):
        b.step("a", message)
    a.step("b", AppendResponse(1, 99))
    a.step("nobody", AppendResponse(1, 1))
    a.step("b", TimeoutNow(1))
    assert (2, 1) == (b.core.refused, a.core.refused)
    assert a.leads


def test_idle_watched_group_has_no_timers():
    """No timer anywhere: the driver watches the nodes."""
    cluster = Cluster(watched=True)
    a = cluster.elect("a")
    cluster.propose(a, 3)
    cluster.run(1.0)
    assert [None] * 3 == [member.core.deadline for member in cluster.members.values()]
    assert 3 == len(cluster["c"].applied)


def test_a_watched_leader_repeats_what_was_lost_until_all_know_the_commit_index():
    """Then it sleeps again."""
    cluster = Cluster(watched=True)
    a = cluster.elect("a")
    cluster.drop(lambda sender, send: isinstance(send.message, Append))
    command = cluster.propose(a)
    cluster.settle()
    cluster.drop(nothing)
    cluster.run(1.0)
    assert [command] * 3 == [member.applied for member in cluster.members.values()]
    assert a.core.deadline is None


def test_watched_leader_pauses_for_a_silent_peer_and_resumes():
    """One silent voter of three costs nothing; two end the leadership."""
    cluster = Cluster(watched=True)
    a = cluster.elect("a")
    cluster.isolate("c")
    a.run(lambda: a.core.on_peer_silent("c", cluster.now))
    command = cluster.propose(a)
    cluster.run(0.5)
    assert a.core.deadline is None
    cluster.heal()
    a.run(lambda: a.core.on_peer_heard("c", cluster.now))
    cluster.run(0.5)
    assert cluster["c"].applied == command
    a.run(lambda: a.core.on_peer_silent("c", cluster.now))
    a.run(lambda: a.core.on_peer_silent("b", cluster.now))
    assert not a.leads


def test_entries_are_applied_in_pieces_and_in_order():
    """The state machine is never handed more than a step's worth."""
    cluster = Cluster("a", config=dataclasses.replace(QUICK, apply_bytes_max=5))
    a = cluster.elect("a")
    a.run(lambda: a.core.propose([b"1234"] * 3, cluster.now))
    cluster.settle()
    pieces = [effect for effect in a.last_effects if isinstance(effect, Apply)]
    assert [1, 1, 1] == [len(piece.entries) for piece in pieces]


def test_followers_accept_a_vote_request_from_their_own_leader():
    """Its followers, who do not know yet, elect it again."""
    cluster = Cluster(watched=True)
    a = cluster.elect("a")
    real, cluster.disk_delay = cluster.disk_delay, None
    cluster.propose(a)
    cluster.disk_delay = real
    cluster.settle()
    a.run(lambda: a.core.tick(cluster.now + 9.0))
    assert not a.leads
    assert ["a", "a"] == [cluster[name].core.leader for name in "bc"]
    a.sync()
    a.run(lambda: a.core.campaign(cluster.now))
    cluster.settle()
    assert a.leads


def test_election_succeeds_with_disks_slower_than_the_election_timeout():
    """Regression: a vote takes two syncs, so each one arrived after its term had ended."""
    cluster = Cluster()
    cluster.disk_delay = (1.5 * QUICK.election_timeout, 2.0 * QUICK.election_timeout)
    cluster.run_until(lambda: cluster.leader is not None, limit=100 * QUICK.election_timeout)
    leader = cluster.leader
    assert leader is not None
    cluster.propose(leader)
    cluster.run(10 * QUICK.election_timeout)
    assert leader.leads
    assert leader.core.log.committed == leader.core.log.last


def test_a_follower_that_comes_back_with_older_data_is_caught_up():
    """Regression: a follower that had lost acknowledged entries got the same Append forever."""
    cluster = Cluster(watched=True)
    a, c = cluster.elect("a"), cluster["c"]
    cluster.propose(a)
    cluster.settle()
    old = dict(c.store.rows)
    cluster.propose(a, 3)
    cluster.settle()
    c.crash()
    c.store.rows = old
    cluster.oracle.judging = False
    c.boot()
    lines: list[str] = []
    cluster.trace = lines.append
    a.run(lambda: a.core.on_peer_unreachable("c", cluster.now))
    cluster.propose(a)
    cluster.run(3 * QUICK.election_timeout)
    assert c.core.log.last == a.core.log.last
    assert len([line for line in lines if line.startswith("a -> c")]) < 20
