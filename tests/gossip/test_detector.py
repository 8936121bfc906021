"""Who is probed and what follows from silence, one rule at a time."""

import pytest

from peerdisco_gossip import messages as m
from tests.gossip.core_talk import (
    ALIVE,
    DEAD,
    HOSTS,
    ME,
    SUSPECT,
    A,
    B,
    C,
    alive,
    asked,
    changes,
    compared,
    fresh,
    gossip,
    probed,
    sends,
    state,
    tick_until,
    told,
)

pytestmark = pytest.mark.quick

# -- probing


def test_a_ping_is_acked_and_one_for_somebody_else_is_not():
    core = fresh(A)
    assert sends(core.receive(asked(m.Ping(5, ME, 1, 0)), 0.0)) == [
        (HOSTS[A], m.Ack(5, ME), []),
    ]
    assert core.receive(asked(m.Ping(6, B, 1, 0)), 0.0) == []


def test_ack_carries_current_claim_when_ping_has_old_generation():
    core = fresh(A)
    core.set_metadata("zone", b"x")
    core._queue.clear()
    answer = sends(core.receive(asked(m.Ping(5, ME, 0, 0)), 0.0))
    assert answer == [(HOSTS[A], m.Ack(5, ME), [alive(ME), m.Metadata(ME, 1, 1, "zone", b"x")])]


def test_ack_carries_metadata_that_the_sender_lacks():
    core = fresh(A)
    core.set_metadata("zone", b"x")
    core.set_metadata("slots", b"4")
    core._queue.clear()
    ((_, _, updates),) = sends(core.receive(asked(m.Ping(5, ME, 1, 1)), 0.0))
    assert len(updates) == 2
    ((_, _, updates),) = sends(core.receive(asked(m.Ping(6, ME, 1, 3)), 0.0))
    assert updates == []


def test_ack_tells_a_sender_that_it_was_declared_dead():
    core = fresh(A)
    claim = m.Dead(A, 1, 0, B)
    core.receive(gossip(claim, sender=B), 0.0)
    ((_, _, updates),) = sends(core.receive(asked(m.Ping(5, ME, 1, 0)), 0.0))
    assert updates == [claim]


def test_ack_repeats_refutation_for_stale_dead_claim():
    """Regression: a partition did not heal once both sides had stopped gossiping refutations."""
    core = fresh(A)
    core.receive(gossip(m.Dead(ME, 1, 0, B), sender=A), 0.0)
    core._queue.clear()
    accusing = asked(m.Ping(5, ME, 1, 0), m.Dead(ME, 1, 0, A))
    ((_, _, updates),) = sends(core.receive(accusing, 9.0))
    assert updates == [alive(ME, 1, 1)]


def test_unanswered_ping_leads_to_indirect_probe_then_suspicion_then_death():
    core = fresh(A, B)
    begun, ping = probed(core)
    target, helper = ping.target, ({A, B} - {ping.target}).pop()
    effects = tick_until(core, begun + 0.5)
    assert (HOSTS[helper], m.PingRequest(ping.sequence, target, HOSTS[target], 8990, 0.5)) in [
        (to, body) for to, body, _ in sends(effects)
    ]
    core.receive(asked(m.Nack(ping.sequence), sender=helper), begun + 0.9)
    assert changes(tick_until(core, begun + 1.0)) == [(target, SUSPECT, ALIVE)]
    assert core.awareness.score == 0
    record = core.members.get(target)
    assert record is not None
    assert record.suspicion is not None
    dies_at = record.suspicion.deadline
    effects = tick_until(core, dies_at)
    assert (target, DEAD, SUSPECT) in changes(effects)


@pytest.mark.parametrize("is_direct", [True, False])
def test_an_answer_in_time_prevents_suspicion(is_direct):
    core = fresh(A, B)
    begun, ping = probed(core)
    helper = ({A, B} - {ping.target}).pop()
    tick_until(core, begun + 0.5)
    sender = ping.target if is_direct else helper
    core.receive(asked(m.Ack(ping.sequence, ping.target), sender=sender), begun + 0.6)
    assert changes(tick_until(core, begun + 1.0)) == []


def test_failed_probe_is_ignored_after_the_target_raises_its_claim():
    core = fresh(A)
    begun, _ = probed(core)
    core.receive(gossip(alive(A, 2)), begun + 0.9)
    tick_until(core, begun + 1.0)
    assert state(core, A) == ALIVE


def test_ack_is_accepted_only_from_the_target_or_a_helper():
    core = fresh(A, B, C)
    begun, ping = probed(core)
    others = sorted({A, B, C} - {ping.target})
    core.receive(asked(m.Ack(ping.sequence, ping.target), sender=others[0]), begun + 0.1)
    core.receive(asked(m.Ack(ping.sequence, others[0]), sender=ping.target), begun + 0.1)
    assert core.detector.stats["unexpected"] == 2
    assert (ping.target, SUSPECT, ALIVE) in changes(tick_until(core, begun + 1.0))


def test_a_member_that_answers_over_tcp_is_probed_once_more_before_it_is_suspected():
    """Regression: with 10% packet loss, one probe in a hundred ended in a false suspicion."""
    core = fresh(A)
    begun, _ = probed(core)
    assert HOSTS[A] in compared(tick_until(core, begun + 0.5))
    for _ in range(2):  # its other comparisons do not delay the suspicion any further
        core.continue_push_pull(
            core.begin_push_pull(begun + 0.6), m.MemberList(A, (), buckets=""), begun + 0.6
        )
    assert changes(tick_until(core, begun + 1.1)) == []
    core.continue_push_pull(
        core.begin_push_pull(begun + 1.2), m.MemberList(A, (), buckets=""), begun + 1.2
    )
    assert (A, SUSPECT, ALIVE) in changes(tick_until(core, begun + 1.7))


def test_missing_nacks_worsen_local_health():
    core = fresh(A, B, C)
    begun, _ = probed(core)
    tick_until(core, begun + 1.0)
    assert core.awareness.score == 2


def test_helper_sends_nack_before_the_probe_ends():
    core = fresh(A, B)
    request = m.PingRequest(9, B, HOSTS[B], 8990, 0.1)
    ((to, body, _),) = sends(core.receive(asked(request), 0.0))
    assert to == HOSTS[B]
    assert isinstance(body, m.Ping)
    effects = sends(tick_until(core, 0.0801))
    assert (HOSTS[A], m.Nack(9)) in [(to, body) for to, body, _ in effects]
    late = sends(core.receive(asked(m.Ack(body.sequence, B), sender=B), 0.09))
    assert late == [(HOSTS[A], m.Ack(9, B), [])]


def test_helper_prefers_its_own_address_for_the_target():
    core = fresh(A, B)
    effects = core.receive(asked(m.PingRequest(9, B, "10.6.6.6", 666, 0.1)), 0.0)
    assert [to for to, _, _ in sends(effects)] == [HOSTS[B]]


def test_every_member_is_probed_once_per_cycle():
    core = fresh(A, B, C)
    targets: list[str] = []
    for _ in range(6):
        now, ping = probed(core, limit=100.0)
        targets.append(ping.target)
        core.receive(asked(m.Ack(ping.sequence, ping.target), sender=ping.target), now)
    assert sorted(targets[:3]) == sorted(targets[3:]) == [A, B, C]


# -- suspicion


def test_confirmations_shorten_a_suspicion_and_are_forwarded():
    core = fresh(A, B, C)
    core.receive(gossip(m.Suspect(A, 1, 0, B)), 0.0)
    record = core.members.get(A)
    assert record is not None
    assert record.suspicion is not None
    alone = record.suspicion.deadline
    core._queue.clear()
    core.receive(gossip(m.Suspect(A, 1, 0, B)), 0.0)
    assert record.suspicion.deadline == alone
    assert told(core) == []
    core.receive(gossip(m.Suspect(A, 1, 0, C)), 0.0)
    assert record.suspicion.deadline < alone
    assert told(core) == [m.Suspect(A, 1, 0, C)]


def test_confirmations_delayed_by_isolation_are_ignored():
    """Regression: members that were cut off together confirmed each other's accusations."""
    core = fresh(A, B, C)
    core.receive(gossip(m.Suspect(A, 1, 0, B)), 1.0)
    record = core.members.get(A)
    alone = record.suspicion.deadline
    core.receive(gossip(m.Suspect(A, 1, 0, C)), 5.0)
    assert record.suspicion.deadline == alone
    core.receive(gossip(m.Suspect(A, 1, 0, C)), 5.6)
    assert record.suspicion.deadline < alone


def test_a_suspect_can_refute_a_confirmation_that_comes_late():
    core = fresh(A, B, C)
    core.receive(gossip(m.Suspect(A, 1, 0, B)), 0.0)
    for now in (18.0, 19.0):
        core.receive(gossip(sender=B), now)  # this node is not cut off
    core.receive(gossip(m.Suspect(A, 1, 0, C)), 20.0)
    assert state(core, A) == SUSPECT
    assert core.members.get(A).suspicion.deadline == 20.5


def test_refutation_ends_a_suspicion():
    core = fresh(A, B)
    core.receive(gossip(m.Suspect(A, 1, 0, B)), 0.0)
    effects = core.receive(gossip(alive(A, 1, 1)), 1.0)
    assert changes(effects) == [(A, ALIVE, SUSPECT)]
    record = core.members.get(A)
    assert record is not None
    assert record.suspicion is None


def test_a_failure_hint_probes_at_once_and_makes_the_suspicion_short():
    core = fresh(A, B)
    ((to, body, _),) = sends(core.suspect(A, 0.0))
    assert (to, type(body)) == (HOSTS[A], m.Ping)
    assert core.suspect(A, 0.0) == []
    effects = tick_until(core, 0.3)
    assert (A, SUSPECT, ALIVE) in changes(effects)
    effects = tick_until(core, 1.3)
    assert (A, DEAD, SUSPECT) in changes(effects)


def test_failure_hint_about_unknown_dead_or_own_node_is_ignored():
    core = fresh(A)
    core.receive(gossip(m.Dead(A, 1, 0, B)), 0.0)
    assert core.suspect(A, 0.0) == core.suspect(B, 0.0) == core.suspect(ME, 0.0) == []


# -- stalls


def test_stall_extends_probes_and_suspicions():
    core = fresh(A, B)
    core.receive(gossip(m.Suspect(B, 1, 0, A)), 0.0)
    probed(core)
    effects = core.tick(500.0)
    assert [c for c in changes(effects) if c[1] in (SUSPECT, DEAD)] == []
    assert core.stats["stalls"] == 1
    core.receive(gossip(alive(B, 1, 1)), 500.0)
    assert state(core, B) == ALIVE


def test_gossip_after_an_idle_period_is_not_a_stall():
    core = fresh(A)
    tick_until(core, 5.0)
    core.set_metadata("k", b"v")
    assert core.deadline < 5.0
    core.tick(5.0)
    assert core.stats["stalls"] == 0


def test_push_pull_after_isolation_is_not_a_stall():
    core = fresh(A)
    now = 0.0
    while now < 30.0 or core.deadline < now + 1.0:
        now = core.deadline
        core.tick(now)
    core.answer_push_pull(m.MemberList(A, (), core.members.checksums()), now)
    tick_until(core, now + 0.9)
    core.receive(gossip(), now + 0.9)
    core.tick(now + 0.9)
    assert core.stats["stalls"] == 0


def test_a_tick_that_is_a_little_late_is_no_stall():
    core = fresh(A)
    core.tick(core.deadline + 0.2)
    assert core.stats["stalls"] == 0
