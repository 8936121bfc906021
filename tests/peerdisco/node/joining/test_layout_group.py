"""How a layout spreads, and how its group survives failures, in simulated clusters."""

import logging
from collections.abc import Callable, Coroutine

import pytest

from peerdisco.node.joining.layout_group import Join
from peerdisco.node.status.facts import FACTS_KEY, NodeFacts
from peerdisco_common.codec import encode
from peerdisco_common.rest.errors import NotFound
from peerdisco_dht import NodeState, SetState
from peerdisco_election import Unknown
from peerdisco_sim.run.daemon import PEER_PORT
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.store import StoreFile
from peerdisco_sim.world.world import World
from tests.peerdisco.node.joining.layouts import Spread
from tests.simulated import frozen_heap  # noqa: F401 - a fixture

Call = Callable[..., Coroutine[None, None, bytes]]


NAMES = ("n1", "n2", "n3", "n4")


def test_one_node_announces_the_layout_and_another_one_after_its_death():
    """One announcement spreads, not one per node."""
    with World(21) as world:
        spread = Spread(world, NAMES)
        assert 1 == len({spread.node(name).storage.layout.epoch for name in NAMES})
        (teller,) = spread.tellers("n2", NAMES)
        spread.cluster.kill(teller)
        world.run_for(10.0)
        witness = next(name for name in NAMES if name != teller)
        assert spread.tellers(witness, NAMES)
        assert teller not in spread.tellers(witness, NAMES)


@pytest.mark.ci
def test_a_node_that_cannot_reach_the_announcer_gets_the_layout_elsewhere():
    with World(22) as world:
        spread = Spread(world, NAMES)
        (teller,) = spread.tellers("n2", NAMES)
        friend = next(name for name in NAMES if name != teller)
        seeds = ((spread.cluster.node(friend).ip, PEER_PORT),)
        spread.cluster.start("n5", seeds, spread.ready)
        spread.cluster.partition(["n5"], [teller])
        world.run_for(10.0)
        assert spread.node("n5").storage.layout == spread.node(friend).storage.layout


def test_a_voter_replaced_during_a_partition_leaves_the_group():
    """Otherwise it would start elections for ever."""
    with World(23) as world:
        spread = Spread(world, NAMES)
        voters = [name for name in NAMES if "layout" in spread.node(name).groups.names()]
        leader = next(name for name in voters if spread.group(name).is_leader)
        lonely = next(name for name in voters if name != leader)
        spread.cluster.isolate(lonely)
        me = spread.node(lonely).identity.node_id
        world.run_for(30.0)
        assert me not in spread.group(leader).voters
        spread.cluster.heal()
        world.run_for(30.0)
        assert "layout" not in spread.node(lonely).groups.names()
        assert not world.failures


def test_a_voter_that_rejoins_while_it_leaves_keeps_its_layout():
    """It gets the log from the beginning, and must not apply that to its newer layout."""
    with World(24) as world:
        spread = Spread(world, NAMES)
        leader, (friend, lonely), _ = spread.roles(NAMES)
        spread.cluster.isolate(lonely)
        world.run_for(30.0)
        spread.cluster.heal()
        disk_of(spread.cluster.node(lonely)).faults.slowness = 100.0
        end = world.now + 60.0
        while spread.node(lonely).groups.get("layout") is not None:
            assert world.now < end
            world.run_for(0.01)
        group = spread.group(leader)
        spread.ask(
            leader, lonely, "layout/form", encode(Join(group.recoveries, group.known_commit))
        )
        disk_of(spread.cluster.node(lonely)).faults.slowness = 1.0
        epoch = spread.node(leader).storage.layout.epoch
        world.run_until_done(spread.change_voters(leader, [leader, friend, lonely]), 6.0)
        world.run_for(5.0)
        # One more tells who votes now.
        assert {epoch + 1} == {spread.node(name).storage.layout.epoch for name in NAMES}


def test_a_node_that_may_become_a_voter_is_not_told_to_leave():
    with World(25) as world:
        spread = Spread(world, NAMES)
        leader, others, stranger = spread.roles(NAMES)
        assert spread.ask(stranger, leader, "layout/is-out") == b"yes"
        spread.cluster.partition([leader], others)
        spread.change_voters(leader, [leader, others[0], stranger])
        assert spread.ask(stranger, leader, "layout/is-out") == b""
        assert spread.group(leader).is_leader


def test_a_voter_that_has_not_joined_the_group_is_invited_again():
    """Until it joins, the group survives one failure less."""
    with World(26) as world:
        spread = Spread(world, NAMES)
        leader, others, stranger = spread.roles(NAMES)
        world.run_until_done(spread.change_voters(leader, [leader, others[0], stranger]), 6.0)
        world.run_for(5.0)
        assert spread.group(stranger).leader == spread.node(leader).identity.node_id


def damage_log(spread, name):
    """Flip a bit in each entry of a node's log of the layout's group."""
    devices = spread.world.nodes[name].devices.values()
    for store in [each for each in devices if isinstance(each, StoreFile)]:
        for key, value in store.scan(b"raft/layout/log/", b"raft/layout/log0", 9, False):
            store._apply(key, value[:-1] + bytes([value[-1] ^ 1]))


def test_a_node_starts_with_a_damaged_log_of_the_layout(caplog):
    """It still has the layout and its data. It is invited to the group once, not for ever."""
    caplog.set_level(logging.INFO)
    with World(27) as world:
        spread = Spread(world, NAMES)
        leader, (damaged, idle), stranger = spread.roles(NAMES)
        spread.cluster.kill(damaged)
        damage_log(spread, damaged)
        spread.cluster.kill(stranger)  # who could take its place
        spread.cluster.restart(damaged)
        world.run_for(5.0)
        world.run_until_done(spread.change_voters(leader, [leader, damaged, idle]), 6.0)
        world.run_for(10.0)
        assert caplog.text.count("layout_not_invited") == 1
        spread.cluster.restart(stranger)
        world.run_for(10.0)
        assert spread.node(damaged).groups.get("layout") is None
        assert len({spread.node(name).storage.layout.epoch for name in NAMES}) == 1
        spread.cluster.kill(idle)
        world.run_for(30.0)
        assert spread.group(leader).is_leader, "the node that had no part has taken its place"


def test_a_small_cluster_recovers_from_a_damaged_log_of_the_layout():
    """Otherwise no node could be added or replaced."""
    with World(30) as world:
        spread = Spread(world, NAMES[:2])
        founder = next(name for name in NAMES[:2] if spread.node(name).groups.names())
        epoch = spread.node(founder).storage.layout.epoch
        for _ in range(2):  # as it must be good for a restart
            spread.cluster.kill(founder)
            damage_log(spread, founder)
            spread.cluster.restart(founder)
            world.run_for(20.0)
        assert spread.group(founder).is_leader
        assert spread.node(founder).storage.layout.epoch == epoch
        for name in NAMES[2:]:
            seeds = ((spread.cluster.node(founder).ip, PEER_PORT),)
            spread.cluster.start(name, seeds, spread.ready)
        spread.until_all_hold_data(NAMES)
        assert len(spread.roles(NAMES)[1]) == 2
        assert not world.failures


@pytest.mark.ci
def test_the_layout_group_is_recovered_when_all_voters_are_lost():
    """If the voters return, they follow."""
    with World(31) as world:
        names = [f"n{number}" for number in range(1, 7)]
        spread = Spread(world, names)
        leader, others, kept = spread.roles(names)
        lost = [leader, *others]
        for name in lost:
            spread.cluster.kill(name)
        world.run_for(10.0)
        raft, id_of = spread.node(kept).api.raft, spread.node(kept).identity.node_id
        shown = spread.cluster.node(kept).spawn(raft.show("layout"))
        with pytest.raises(NotFound, match="raft recover layout --keep NODE"):
            world.run_until_done(shown, 30.0)
        for confirmed in (False, True):
            recovery = spread.cluster.node(kept).spawn(
                raft.recover("layout", id_of, confirmed=confirmed)
            )
            assert world.run_until_done(recovery, 30.0).done == confirmed
        world.run_for(10.0)
        staying = [name for name in names if name not in lost]
        assert all(spread.group(name).leader for name in staying)
        for name in lost:
            spread.cluster.restart(name)
        world.run_for(40.0)
        assert len([name for name in names if spread.node(name).groups.get("layout")]) == 3
        assert len({spread.node(name).storage.layout for name in names}) == 1
        assert spread.node(kept).api.cluster.status().stuck == ()
        assert not world.failures


@pytest.mark.ci
def test_a_recovered_group_has_three_voters_again():
    """Regression: the new log stayed on one node, and would have been lost with it."""
    with World(35) as world:
        names = NAMES[:3]
        spread = Spread(world, names)
        for name in names:
            spread.cluster.kill(name)
            damage_log(spread, name)
        for name in names:
            spread.cluster.restart(name)
        world.run_for(20.0)
        begun = spread.node("n1").layout_group.recreate_log(confirmed=True)
        world.run_until_done(spread.cluster.node("n1").spawn(begun), 30.0)
        world.run_for(20.0)
        assert [len(spread.group(name).voters) for name in names] == [3, 3, 3]


@pytest.mark.ci
def test_a_change_with_unknown_outcome_is_not_reported_as_refused(monkeypatch):
    async def lose_touch(*_, timeout):
        raise Unknown(f"no majority for {timeout:.0f} s")

    with World(34) as world:
        spread = Spread(world, NAMES)
        leader, _, stranger = spread.roles(NAMES)
        monkeypatch.setattr(spread.group(leader), "propose", lose_touch)
        command = SetState(spread.node(stranger).identity.node_id, NodeState.DRAINING)
        change = spread.node(stranger).layout_group.change(command)
        with pytest.raises(ConnectionError, match="it may still happen"):
            world.run_until_done(spread.cluster.node(stranger).spawn(change), 60.0)


def test_the_first_change_after_a_recovery_applies_to_the_layout():
    """It may remove the lost nodes at once."""
    with World(33) as world:
        spread = Spread(world, NAMES)
        leader, others, kept = spread.roles(NAMES)
        lost = spread.node(leader).identity.node_id
        for name in (leader, *others):
            spread.cluster.kill(name)
        world.run_for(10.0)
        group = spread.node(kept).layout_group

        async def begin_anew():
            await group.recreate_log(confirmed=True)
            await spread.group(kept).wait_for_leader(timeout=5.0)
            return await group.change(SetState(lost, NodeState.GONE))

        assert world.run_until_done(spread.cluster.node(kept).spawn(begin_anew()), 30.0) == ""


@pytest.mark.parametrize("newcomers", [(), ("n4", "n5", "n6")])
def test_removed_machines_may_be_switched_off_together(newcomers):
    """They are no longer voters, so the others can still change the layout."""
    with World(28) as world:
        old, names = ("n1", "n2", "n3"), ["n1", "n2", "n3", *newcomers]
        spread = Spread(world, names)
        staying = newcomers or old[:1]
        removed = [name for name in names if name not in staying]

        def ask(command):
            change = spread.node(staying[0]).layout_group.change(command)
            return world.run_until_done(spread.cluster.node(staying[0]).spawn(change), 30.0)

        for name in removed:
            assert ask(SetState(spread.node(name).identity.node_id, NodeState.GONE)) == ""
            world.run_for(5.0)
        for name in removed:
            spread.cluster.kill(name)
        world.run_for(10.0)
        me = spread.node(staying[0]).identity.node_id
        assert ask(SetState(me, NodeState.UP)) == "", "somebody leads"


def behind_firewall(spread, name, patch):
    """Block TCP calls of all current nodes to a new one; datagrams still pass."""
    for peers in [node.peers for node in spread.ready.nodes.values()]:

        async def attempt(peer, method, body, *, timeout, call=peers.call):
            if spread.ready.names[peer] == name:
                raise TimeoutError
            return await call(peer, method, body, timeout=timeout)

        patch.setattr(peers, "call", attempt)


def test_an_unreachable_node_gets_no_data(monkeypatch, caplog):
    """Membership sees it as alive, but no replica would reach it."""
    with World(29) as world:
        spread = Spread(world, NAMES[:3])
        behind_firewall(spread, "n4", monkeypatch)
        spread.cluster.start("n4", ((spread.cluster.node("n1").ip, PEER_PORT),), spread.ready)
        world.run_for(15.0)
        assert len(spread.node("n1").membership.alive()) == 4
        assert len(spread.node("n1").storage.layout.nodes) == 3
        assert f"{spread.cluster.node('n4').ip}:{PEER_PORT}" in caplog.text
        monkeypatch.undo()
        spread.until_all_hold_data(NAMES)


def test_an_unreachable_node_does_not_prevent_another_from_voting(monkeypatch):
    """Its zone would make it the preferred voter."""
    with World(30) as world:
        spread = Spread(world, NAMES)
        leader, others, stranger = spread.roles(NAMES)
        behind_firewall(spread, "n5", monkeypatch)
        spread.cluster.start("n5", ((spread.cluster.node(leader).ip, PEER_PORT),), spread.ready)
        world.run_for(5.0)
        for name in (*NAMES, "n5"):
            facts = NodeFacts(stores=True, wire=(1, 99), zone="far" if name == "n5" else "near")
            spread.node(name).membership.set_metadata(FACTS_KEY, encode(facts))
        world.run_for(5.0)
        spread.cluster.kill(others[0])
        world.run_for(30.0)
        assert spread.node(stranger).identity.node_id in spread.group(leader).voters
