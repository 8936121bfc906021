"""The node-pair heartbeat: two silences, one digest, and doubts that are withdrawn."""

import pytest

from peerdisco_election.config import RaftConfig
from peerdisco_election.messages import NodeHeartbeat, NodeHeartbeatResponse
from peerdisco_election.peer_monitor import DueEvents, GroupRole, PeerMonitor, digest

pytestmark = pytest.mark.quick

CONFIG = RaftConfig(election_timeout=1.0, heartbeat_interval=0.25, evidence_delay_max=0.1)


def leading(peer="b"):
    monitor = PeerMonitor(7, CONFIG)
    monitor.set_role("g", GroupRole(1, led=(peer,)), 0.0)
    return monitor


def following(peer="a"):
    monitor = PeerMonitor(1, CONFIG)
    monitor.set_role("g", GroupRole(1, followed=peer), 0.0)
    return monitor


def test_a_digest_does_not_depend_on_the_order():
    """And tells groups and terms apart."""
    assert digest([("a", 1), ("b", 2)]) == digest([("b", 2), ("a", 1)])
    assert len({digest([("a", 1)]), digest([("a", 2)]), digest([("b", 1)]), digest([])}) == 4


def test_node_without_groups_has_no_deadline():
    """An idle node is idle."""
    monitor = PeerMonitor(1, CONFIG)
    assert monitor.deadline is None
    assert DueEvents() == monitor.tick(5.0)


def test_one_heartbeat_per_interval_goes_to_each_follower_node():
    """However many groups there are."""
    monitor = PeerMonitor(7, CONFIG)
    monitor.set_role("g", GroupRole(1, led=("b", "c")), 0.0)
    monitor.set_role("h", GroupRole(4, led=("b",)), 0.0)
    assert (("b", False), ("c", False)) == monitor.tick(0.0).heartbeats
    assert NodeHeartbeat(7, 1, digest([("g", 1), ("h", 4)])) == monitor.heartbeat("b")
    assert () == monitor.tick(0.2).heartbeats
    assert 2 == len(monitor.tick(0.25).heartbeats)


def test_unanswered_heartbeats_go_over_the_link_too():
    """Datagrams may be blocked for good in one direction."""
    monitor = leading()
    assert (("b", False),) == monitor.tick(0.0).heartbeats
    monitor.note_message("b", 0.2)
    assert (("b", True),) == monitor.tick(0.25).heartbeats
    assert monitor.on_response("b", NodeHeartbeatResponse(1, agreed=True)), "an older one"
    assert (("b", True),) == monitor.tick(0.5).heartbeats
    assert not monitor.on_response("b", NodeHeartbeatResponse(3, agreed=False))
    assert (("b", False),) == monitor.tick(0.75).heartbeats
    assert monitor.on_response("stranger", NodeHeartbeatResponse(4, agreed=True))


def test_a_silent_peer_is_reported_once_and_when_it_is_heard_again():
    """One election timeout."""
    monitor = leading()
    assert () == monitor.tick(0.99).silent
    assert ("b",) == monitor.tick(1.0).silent
    assert () == monitor.tick(3.0).silent
    assert ["b"] == monitor.set_role("h", GroupRole(1, led=("b",)), 3.0)
    assert monitor.note_message("b", 3.1)
    assert not monitor.note_message("b", 3.2)
    assert ("b",) == monitor.tick(4.2).silent


@pytest.mark.parametrize(("frame_bytes", "silent_at"), [(100, 6), (4 << 20, 32)])
def test_datagrams_do_not_make_up_for_a_link_without_responses(frame_bytes, silent_at):
    """A large frame on a slow link is no failure."""
    monitor = leading()
    monitor.note_frame_sent("b", frame_bytes, 0.0)
    for now in range(40):
        assert not monitor.note_message("b", now)
        assert bool(monitor.tick(now).silent) == (now == silent_at)
    assert monitor.note_message("b", 40, proves_link=True)


def test_missing_heartbeats_are_reported_despite_other_messages():
    """It may be alive and lead no more."""
    monitor = following()
    monitor.note_message("a", 0.9)
    assert ("a",) == monitor.tick(1.0).missing


def test_matching_digest_keeps_trust_and_mismatch_requests_the_list():
    """Only agreement proves that the peer still leads."""
    monitor = following()
    good = NodeHeartbeat(3, 1, digest([("g", 1)]))
    assert (NodeHeartbeatResponse(1, True), False) == monitor.on_heartbeat("a", good, 0.5)
    assert () == monitor.tick(1.4).missing
    bad = NodeHeartbeat(3, 2, 0)
    assert (NodeHeartbeatResponse(2, False), False) == monitor.on_heartbeat("a", bad, 1.4)
    assert ("a",) == monitor.tick(1.5).missing
    assert monitor.note_group_list("a", 3, 1.6)
    assert () == monitor.tick(2.5).missing


def test_first_heartbeat_after_a_restart_never_matches():
    """A restarted node leads nothing of what it led."""
    monitor = following()
    beat = NodeHeartbeat(3, 1, digest([("g", 1)]))
    assert monitor.on_heartbeat("a", beat, 0.1)[0].agreed
    assert not monitor.on_heartbeat("a", NodeHeartbeat(4, 1, beat.digest), 0.2)[0].agreed
    assert monitor.on_heartbeat("a", NodeHeartbeat(4, 2, beat.digest), 0.3)[0].agreed


def test_heartbeat_right_after_a_failure_hint_does_not_restore_trust():
    """It may have been sent before the death."""
    monitor = following()
    monitor.note_failure_hint("a", 0.5)
    beat = NodeHeartbeat(3, 1, digest([("g", 1)]))
    assert (NodeHeartbeatResponse(1, True), False) == monitor.on_heartbeat("a", beat, 0.55)
    assert (NodeHeartbeatResponse(1, True), True) == monitor.on_heartbeat("a", beat, 0.7)
    assert (NodeHeartbeatResponse(1, True), False) == monitor.on_heartbeat("a", beat, 0.8)


def test_the_digest_follows_every_change():
    """Led, led in a newer term, followed, gone."""
    monitor = leading()
    monitor.set_role("h", GroupRole(2, led=("b", "c")), 0.1)
    assert monitor.heartbeat("b").digest == digest([("g", 1), ("h", 2)])
    monitor.set_role("h", GroupRole(5, led=("c",)), 0.2)
    assert monitor.heartbeat("b").digest == digest([("g", 1)])
    assert monitor.heartbeat("c").digest == digest([("h", 5)])
    monitor.set_role("g", GroupRole(3, followed="b"), 0.3)
    assert (["g"], [], ["h"]) == (monitor.led_by("b"), monitor.led_with("b"), monitor.led_with("c"))
    monitor.set_role("g", None, 0.4)
    monitor.set_role("h", GroupRole(6), 0.4)
    assert monitor.deadline is None


def test_heartbeat_from_an_unknown_peer_is_answered():
    """A node that sends heartbeats without being followed is asked what it leads."""
    monitor = PeerMonitor(1, CONFIG)
    assert (NodeHeartbeatResponse(5, False), False) == monitor.on_heartbeat(
        "x", NodeHeartbeat(1, 5, 99), 0.0
    )
    assert not monitor.note_message("x", 0.0)
    assert not monitor.note_group_list("x", 1, 0.0)
    monitor.note_failure_hint("x", 0.0)
    monitor.trust("x", 0.0)


def test_missing_heartbeats_are_reported_again_and_again():
    """A group may have been reassured by a message of its own, from a node that leads no more."""
    monitor = following()
    assert ("a",) == monitor.tick(1.0).missing
    assert () == monitor.tick(1.9).missing
    assert 2.0 == monitor.deadline
    assert ("a",) == monitor.tick(2.0).missing
    monitor.on_heartbeat("a", NodeHeartbeat(3, 1, digest([("g", 1)])), 2.1)
    assert () == monitor.tick(3.0).missing
