"""Many cores in one deterministic world: what the protocol promises as a whole."""

from dataclasses import replace

import pytest

from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.members import MemberState

pytestmark = pytest.mark.quick

LAN = GossipConfig()
LOCAL = GossipConfig.local()


def letters(count):
    return [f"{chr(ord('a') + i // 26)}{chr(ord('a') + i % 26)}" for i in range(count)]


@pytest.mark.parametrize("count", [2, 3, 10])
def test_nodes_that_join_one_of_them_find_all_others(make_world, count):
    world = make_world(LAN)
    world.cluster(letters(count))
    assert world.run_until(world.is_converged, limit=5.0) < 5.0


def test_a_hundred_nodes_converge_within_seconds(make_world):
    world = make_world(LAN)
    world.cluster(letters(100))
    took = world.run_until(world.is_converged, limit=5.0)
    assert took < 5.0


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("count", [3, 5, 10])
def test_a_killed_local_node_is_dead_everywhere_within_three_seconds(make_world, count, seed):
    world = make_world(LOCAL, seed)
    names = letters(count)
    world.cluster(names)
    world.run(3.0)
    world.crash(names[-1])
    took = world.run_until(lambda: world.all_believe(names[-1], MemberState.DEAD), limit=10.0)
    assert took < 3.2
    assert {event.about for event in world.seen(MemberState.DEAD)} == {names[-1]}


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("count", [2, 3, 10])
def test_with_a_failure_hint_a_killed_local_node_is_dead_within_a_second(make_world, count, seed):
    world = make_world(LOCAL, seed)
    names = letters(count)
    world.cluster(names)
    world.run(3.0)
    world.crash(names[-1])
    world.suspect(names[0], names[-1])
    took = world.run_until(lambda: world.all_believe(names[-1], MemberState.DEAD), limit=10.0)
    assert took < 1.0


@pytest.mark.parametrize("seed", range(5))
def test_false_failure_hint_does_not_kill_a_member(make_world, seed):
    world = make_world(LOCAL, seed)
    world.cluster(letters(5))
    world.run(3.0)
    world.suspect("aa", "ab")
    world.run(5.0)
    assert world.seen(MemberState.SUSPECT) == []


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("count", [2, 3, 10])
def test_local_node_that_stalls_for_a_second_is_not_declared_dead(make_world, count, seed):
    world = make_world(LOCAL, seed)
    names = letters(count)
    world.cluster(names)
    world.run(3.0)
    world.stall(names[1], 1.0)
    world.run(6.0)
    assert world.seen(MemberState.DEAD) == []
    assert world.is_converged()


@pytest.mark.parametrize("seed", range(3))
def test_no_false_deaths_when_nodes_stall_repeatedly(make_world, seed):
    """Up to a second each time, several at once, one packet in a hundred lost."""
    world = make_world(LOCAL, seed, loss=0.01)
    names = letters(5)
    world.cluster(names)
    world.run(3.0)
    for _ in range(60):
        name = world.rng.choice(names)
        if world.nodes[name].busy_until <= world.now:
            world.stall(name, world.rng.uniform(0.2, 1.0))
        world.run(world.rng.uniform(0.1, 1.0))
    assert world.seen(MemberState.DEAD) == []


@pytest.mark.parametrize("seed", range(5))
def test_stalled_node_does_not_accuse_others(make_world, seed):
    """Five seconds: the others declare it dead, but it declares nobody dead."""
    world = make_world(LOCAL, seed)
    world.cluster(letters(5))
    world.run(3.0)
    world.stall("ab", 5.0)
    world.run(10.0)
    blamed_by_sleeper = [
        event
        for event in world.events
        if event.node == "ab" and event.state in (MemberState.SUSPECT, MemberState.DEAD)
    ]
    assert [event for event in blamed_by_sleeper if event.about != "ab"] == []
    assert world.is_converged()


def test_nobody_is_even_suspected_in_a_run_without_faults(make_world):
    world = make_world(LAN)
    world.cluster(letters(10))
    world.run(120.0)
    assert world.seen(MemberState.SUSPECT) == []
    assert world.is_converged()


@pytest.mark.parametrize("config", [LAN, LOCAL], ids=["lan", "local"])
@pytest.mark.parametrize("count", [3, 10])
def test_nobody_dies_when_one_packet_in_twenty_is_lost(make_world, count, config):
    world = make_world(config, seed=3, loss=0.05)
    world.cluster(letters(count))
    world.run(120.0)
    assert world.seen(MemberState.DEAD) == []


@pytest.mark.parametrize("seed", range(3))
def test_partition_heals_after_both_sides_declared_each_other_dead(make_world, seed):
    world = make_world(LOCAL, seed)
    names = letters(6)
    world.cluster(names)
    world.run(3.0)
    world.cut(names[:3], names[3:])
    world.run(20.0)
    assert world.state("aa", "af") == MemberState.DEAD
    assert world.state("af", "aa") == MemberState.DEAD
    world.heal()
    assert world.run_until(world.is_converged, limit=30.0) < 30.0


def test_a_partition_of_a_lan_that_lasts_ten_minutes_heals(make_world):
    world = make_world(LAN)
    names = letters(6)
    world.cluster(names)
    world.run(3.0)
    world.cut(names[:2], names[2:])
    world.run(600.0)
    world.heal()
    assert world.run_until(world.is_converged, limit=180.0) < 180.0


def test_a_one_way_link_failure_causes_no_false_death(make_world):
    world = make_world(LAN)
    world.cluster(letters(6))
    world.run(3.0)
    world.cut_one_way("aa", "ab")
    world.run(120.0)
    assert world.seen(MemberState.DEAD) == []


def test_a_restarted_node_is_alive_again_in_its_new_generation(make_world):
    world = make_world(LOCAL)
    world.cluster(letters(4))
    world.run(3.0)
    world.crash("ad")
    world.run_until(lambda: world.all_believe("ad", MemberState.DEAD), limit=5.0)
    world.add("ad", generation=2)
    world.join("ad", "aa")
    world.run_until(world.is_converged, limit=5.0)
    record = world.nodes["ab"].core.members.get(world.nodes["ad"].core.merger.me.id)
    assert record is not None
    assert record.generation == 2


def test_node_restored_from_an_old_backup_is_accepted_again(make_world):
    """The cluster holds metadata from a later start, which the restored node does not know."""
    world = make_world(LOCAL)
    world.add("aa", generation=9)
    world.set_metadata("aa", "layout", b"7")
    world.add("ab")
    world.join("ab", "aa")
    world.run(1.0)
    world.crash("aa")
    world.run_until(lambda: world.all_believe("aa", MemberState.DEAD), limit=10.0)
    world.add("aa", generation=4)
    world.set_metadata("aa", "slots", b"8")
    world.join("aa", "ab")
    world.run_until(world.is_converged, limit=10.0)
    me = world.nodes["aa"].core.merger.me
    record = world.nodes["ab"].core.members.get(me.id)
    assert record is not None
    assert record.metadata == {"slots": (1, b"8")}
    assert record.generation == 10


def test_restarted_node_finds_peers_from_its_saved_member_list(
    make_world,
):
    world = make_world(LOCAL)
    world.cluster(letters(4))
    world.run(3.0)
    roster = world.nodes["ad"].core.member_list(world.now)
    world.crash("ad")
    world.run(5.0)
    world.add("ad", generation=2).core.restore(roster, world.now)
    assert world.run_until(world.is_converged, limit=5.0) < 5.0


def test_restarted_node_contacts_saved_peers_at_once(make_world):
    """Regression: a node that started gossip before loading its saved peers waited 30 seconds."""
    world = make_world(LAN)
    world.cluster(letters(3))
    world.run(60.0)
    memory = world.nodes["aa"].core.list_to_save(world.now)
    world.crash("aa")
    node = world.add("aa", generation=2)
    world.run(0.05)
    node.core.restore(memory, world.now)
    world.run_until(lambda: len(node.core.members.present()) == 3, limit=2.0)


def test_saved_peer_survives_two_restarts_while_it_is_down(make_world):
    """Between the restarts the node meets only one peer, and the absent one knows no live node."""
    world = make_world(LOCAL)
    world.cluster(letters(3))
    world.run(3.0)
    first = world.nodes["aa"].core.list_to_save(world.now)
    for name in letters(3):
        world.crash(name)
    world.add("ab", generation=2)
    world.add("aa", generation=2).core.restore(first, world.now)
    world.run_until(world.is_converged, limit=5.0)
    second = world.nodes["aa"].core.list_to_save(world.now)
    world.crash("aa")
    world.crash("ab")
    world.add("ac", generation=2)
    world.add("aa", generation=3).core.restore(second, world.now)
    world.run_until(lambda: len(world.nodes["aa"].core.members.present()) == 2, limit=5.0)


def test_saved_peer_is_remembered_as_long_as_a_dead_member(
    make_world,
):
    world = make_world(replace(LOCAL, remember_s=100.0))
    world.cluster(letters(2))
    world.run(3.0)
    memory = world.nodes["aa"].core.list_to_save(world.now)
    world.crash("ab")
    for generation, known in ((2, 2), (3, 2), (4, 1)):
        world.crash("aa")
        world.add("aa", generation=generation).core.restore(memory, world.now)
        world.run(40.0)
        memory = world.nodes["aa"].core.list_to_save(world.now)
        assert len(memory.rows) == known
    assert world.nodes["aa"].core.uncontacted_peers(world.now) == []


def test_leaving_node_is_marked_left_without_suspicion(make_world):
    world = make_world(LAN)
    world.cluster(letters(10))
    world.run(5.0)
    world.depart("ac")
    took = world.run_until(lambda: world.all_believe("ac", MemberState.LEFT), limit=2.0)
    world.crash("ac")
    world.run(30.0)
    assert took < 0.5
    assert world.seen(MemberState.SUSPECT) == []
    assert world.is_converged()


def test_stopping_node_is_marked_dead_with_a_return_time(make_world):
    world = make_world(LAN)
    world.cluster(letters(5))
    world.run(5.0)
    stopped_at = world.now
    world.depart("ac", back_in_s=60.0)
    world.run_until(lambda: world.all_believe("ac", MemberState.DEAD), limit=2.0)
    world.crash("ac")
    record = world.nodes["aa"].core.members.get(world.nodes["ac"].core.merger.me.id)
    assert record is not None
    assert record.back_by is not None
    assert record.back_by == pytest.approx(stopped_at + 60.0, abs=1.0)
    assert world.seen(MemberState.SUSPECT) == []


def test_metadata_reaches_everybody_even_when_packets_are_lost(make_world):
    world = make_world(LAN, seed=2, loss=0.3)
    world.cluster(letters(8))
    world.run(10.0)
    world.set_metadata("ac", "slots", b"4")
    world.set_metadata("ac", "slots", b"8")
    me = world.nodes["ac"].core.merger.me.id

    def is_known():
        records = [node.core.members.get(me) for node in world.nodes.values()]
        return all(r is not None and r.metadata.get("slots") == (2, b"8") for r in records)

    assert world.run_until(is_known, limit=60.0) < 60.0


def test_a_quiet_cluster_sends_little(make_world):
    """Two packets per node and probe interval, as in the SWIM paper, and nothing else."""
    world = make_world(LAN)
    world.cluster(letters(10))
    world.run(30.0)
    before = world.packets
    world.run(60.0)
    assert world.packets - before <= 10 * 60 * 2 * 1.1
