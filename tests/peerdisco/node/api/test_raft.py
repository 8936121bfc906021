"""Raft groups for operators: real groups in one process, shown and recovered through any node."""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from peerdisco.node.api.cluster.raft import RaftApi
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound
from peerdisco_common.rest.raft import GroupState
from peerdisco_election import Group, Inspector, is_damaged
from peerdisco_election.messages import Configuration
from tests.election.nodes import BRISK, Net

pytestmark = pytest.mark.ci

Handler = Callable[[str, bytes], Awaitable[bytes]]


class Offices:
    """The API of each node, and calls between them."""

    def __init__(self):
        self.net = Net(dataclasses.replace(BRISK, election_timeout=0.3))
        self.handlers: dict[tuple[str, str], Handler] = {}

    def inspector(self, node):
        damaged = partial(is_damaged, self.net.stores[node])
        return Inspector(self.net.nodes[node], _Rpc(self, node), self.alive, damaged)

    def at(self, node):
        return RaftApi(self.inspector(node), str.upper)

    def alive(self):
        return sorted(self.net.nodes)


class _Rpc:
    def __init__(self, offices, me):
        self._offices = offices
        self._me = me

    async def call(self, peer, method, body, *, timeout):
        if peer not in self._offices.net.nodes:
            raise ConnectionError(peer)
        async with asyncio.timeout(timeout):
            return await self._offices.handlers[peer, method](self._me, body)

    def serve(self, method, handler):
        self._offices.handlers[self._me, method] = handler


@pytest.mark.quick
async def test_groups_are_listed_and_shown_through_any_node():
    """Members, leader, log positions, and the last election with its cause."""
    offices = Offices()
    async with offices.net.running("abcd"):
        groups = await offices.net.form("abc", "job/x")
        await groups["c"].propose(b"x", timeout=9)
        views = {node: offices.at(node) for node in "abcd"}
        (listed,) = (await views["d"].list()).groups
        assert ("job/x", GroupState.LED, "C", 1) == (
            listed.name,
            listed.state,
            listed.leader,
            listed.term,
        )
        assert ("A", "B", "C") == listed.voters
        shown = await views["a"].show("job/x")
        assert ["follower", "follower", "leader"] == [one.role for one in shown.members]
        assert ["voter"] * 3 == [one.part for one in shown.members]
        assert shown.members[2].match == 2 == shown.members[2].last
        assert shown.election is not None
        assert ("C", 1, "created") == (
            shown.election.node,
            shown.election.term,
            shown.election.cause,
        )
        with pytest.raises(NotFound):
            await views["a"].show("unheard of")


@pytest.mark.quick
async def test_a_group_without_a_majority_is_recovered_when_confirmed():
    """A healthy group is not recovered, nor one from a member that is dead."""
    offices = Offices()
    async with offices.net.running("abc"):
        groups = await offices.net.form("abc", "job/x")
        await groups["c"].propose(b"x", timeout=9)
        await offices.net.until(lambda: groups["a"].status().core.commit == 2)
        views = {node: offices.at(node) for node in "abc"}
        with pytest.raises(Conflict, match="has a leader"):
            await views["a"].recover("job/x", "A", confirmed=True)
        offices.net.kill("c")
        offices.net.kill("b")
        await offices.net.until(lambda: groups["a"].leader is None)
        assert (-1, ["job/x"]) == offices.inspector("a").find_most_endangered()
        (listed,) = (await views["a"].list()).groups
        assert GroupState.STUCK is listed.state
        assert "2 of 3 voters are not responding: B, C" in listed.detail
        shown = await views["a"].show("job/x")
        assert ["silent", "silent"] == [one.role for one in shown.members[1:]]
        with pytest.raises(BadRequest, match="is not a reachable member"):
            await views["a"].recover("job/x", "B", confirmed=True)
        plan = await views["a"].recover("job/x", "A", confirmed=False)
        assert not plan.done
        assert "loses any later entries that only B, C had" in plan.consequence
        assert groups["a"].leader is None
        done = await views["a"].recover("job/x", "A", confirmed=True)
        assert done.done
        assert 2 == await groups["a"].propose(b"y", timeout=9)
        assert (0, ["job/x"]) == offices.inspector("a").find_most_endangered()
        (listed,) = (await views["a"].list()).groups
        assert (GroupState.LED, ("A",)) == (listed.state, listed.voters)
        shown = await views["a"].show("job/x")
        assert (1, plan.consequence) == (shown.era, shown.recovery)


@pytest.mark.quick
async def test_a_dead_voter_is_counted_while_its_group_has_no_leader():
    offices = Offices()
    async with offices.net.running("abc"):
        groups = await offices.net.form("abc", "job/x")
        await groups["c"].propose(b"x", timeout=9)
        offices.net.kill("c")
        offices.net.kill("b")
        await offices.net.until(lambda: groups["a"].leader is None)
        inspector = offices.inspector("a")
        inspector.alive = lambda: ("a", "b")  # Node b is alive, but does not vote.
        assert (0, ["job/x"]) == inspector.find_most_endangered()


async def test_a_dead_outgoing_voter_is_counted_too(monkeypatch):
    offices = Offices()
    async with offices.net.running("abc"):
        group = (await offices.net.form("abc", "job/x"))["a"]
        status = group.status()
        joint = Configuration(voters=("a", "b", "c"), outgoing=("a", "b", "dead"))
        core = dataclasses.replace(status.core, leader=None, configuration=joint)
        monkeypatch.setattr(group, "status", lambda: dataclasses.replace(status, core=core))
        assert (0, ["job/x"]) == offices.inspector("a").find_most_endangered()


async def test_the_survivor_with_the_longer_log_must_be_kept():
    """Otherwise entries that only it has would be lost."""
    offices = Offices()
    net = offices.net
    async with net.running("abcde"):
        groups: dict[str, Group] = await net.form("abcde", "job/x")
        await groups["e"].propose(b"x", timeout=9)
        await net.until(lambda: all(one.status().core.commit == 2 for one in groups.values()))
        net.blocked["e", "a"] = None
        await groups["e"].propose(b"y", timeout=9)
        await net.until(lambda: groups["b"].status().core.last == 3)
        for node in "cde":
            net.kill(node)
        await net.until(lambda: groups["a"].leader is None and groups["b"].leader is None)
        views = {node: offices.at(node) for node in "ab"}
        with pytest.raises(Conflict, match="B has newer log entries"):
            await views["a"].recover("job/x", "A", confirmed=True)
        await views["a"].recover("job/x", "B", confirmed=True)
        assert 3 == await groups["b"].propose(b"z", timeout=9)


async def test_a_voter_with_a_damaged_log_does_not_block_recovery():
    """It is alive but cannot vote."""
    offices = Offices()
    async with offices.net.running("abc"):
        groups = await offices.net.form("abc", "job/x")
        await groups["c"].propose(b"x", timeout=9)
        await offices.net.until(lambda: groups["a"].status().core.commit == 2)
        for node in "bc":
            offices.net.kill(node)
        rows = offices.net.stores["b"].rows
        rows.update({key: b"?" for key in rows if b"log/" in key})
        offices.net.start("b")
        await offices.net.until(lambda: groups["a"].leader is None)
        views = {node: offices.at(node) for node in "ab"}
        assert GroupState.STUCK is (await views["b"].show("job/x")).state
        assert (await views["b"].recover("job/x", "A", confirmed=True)).done
