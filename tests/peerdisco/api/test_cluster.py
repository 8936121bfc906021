"""Members and status as the REST API reports them."""

from dataclasses import replace

import pytest
from aiohttp.test_utils import make_mocked_request

from peerdisco.config import NodeConfig
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.joining.identity import Identity
from peerdisco.node.status.facts import LOAD_KEY, NodeLoad, load_of
from peerdisco.security.secrets import ClusterSecret
from peerdisco_common.codec import encode
from peerdisco_common.fault_tolerance import judge
from peerdisco_common.rest.errors import Unavailable
from peerdisco_common.rest.messages import Level, MemberState
from peerdisco_dht import Layout, NodeState, StorageNode
from peerdisco_gossip import Member
from peerdisco_gossip import MemberState as Belief

pytestmark = pytest.mark.quick

A, B, C, D = (letter * 32 for letter in "abcd")


def member(node, belief=Belief.ALIVE):
    return Member(node, ("10.0.0.1", 8990), belief, 1, 0, {})


class Known:
    """A fixed list of members."""

    def __init__(self, members):
        self._members = members

    def members(self):
        return self._members

    def subscribe(self, callback):
        pass

    def of(self, member):
        return load_of(member.metadata.get(LOAD_KEY))

    async def refresh(self):
        pass


def views(members, nodes, voters=(), epoch=1):
    return ClusterApi(
        Identity(A, 1, b"", ClusterSecret(bytes(32))),
        NodeConfig("node-a", ("10.0.0.1", 8990)),
        Known(members),
        lambda: Layout(epoch=epoch, nodes=tuple(nodes), voters=tuple(voters)),
        tuple,
        lambda: 0.0,
    )


def test_a_dead_node_has_no_load():
    load = {LOAD_KEY: encode(NodeLoad(slots_busy=3, free_bytes=5, rebuild_bytes=7))}
    members = [replace(member(A, belief), metadata=load) for belief in Belief]
    told = [view for one in members for view in views([one], []).members()]
    busy = [(view.slots_busy, view.free_bytes, view.rebuild_bytes) for view in told]
    assert [(3, 5, 7), (3, 5, 7), (0, -1, 0), (0, -1, 0)] == busy


def test_a_stopped_drained_node_is_not_reported_as_down():
    """Regression: three healthy nodes were "out of reach" after two drained nodes had stopped."""
    members = [*map(member, (A, B)), member(C, Belief.DEAD), member(D, Belief.DEAD)]
    drained = [StorageNode(C, state=NodeState.DRAINING), StorageNode(D, state=NodeState.GONE)]
    cluster = views(members, [StorageNode(A), StorageNode(B), *drained])
    assert [True, True, False] == [each.storage for each in cluster.members()]
    assert "not responding" not in judge(cluster.status(), cluster.members()).headline


def test_a_storage_node_not_seen_since_the_restart_is_reported_as_down():
    """Regression: one node of three that restarted alone reported a healthy but small cluster."""
    cluster = views([member(A)], [StorageNode(node) for node in (A, B, C)])
    unmet = cluster.members()[1:]
    assert [(B, MemberState.DEAD), (C, MemberState.DEAD)] == [(one.id, one.state) for one in unmet]
    assert judge(cluster.status(), cluster.members()).level is Level.DANGER


def test_a_draining_node_not_seen_since_the_restart_is_listed():
    nodes = [StorageNode(B, state=NodeState.DRAINING), StorageNode(C, state=NodeState.GONE)]
    unmet = views([member(A)], [StorageNode(A), *nodes]).members()[1:]
    assert [(B, MemberState.DEAD, False)] == [(one.id, one.state, one.storage) for one in unmet]


def test_every_node_reports_a_layout_group_without_majority():
    """Regression: non-voters reported a healthy cluster while no node could be replaced."""
    members = [*map(member, (A, B)), member(C, Belief.DEAD), member(D, Belief.DEAD)]
    assert views(members, [], (B, C, D)).status().stuck == ("layout",)
    assert views(members, [], (A, B, D)).status().stuck == ()


async def test_a_node_without_a_layout_says_why_it_is_not_ready():
    def ask(epoch):
        routes = views([member(A)], [], epoch=epoch).routes()
        [route] = [one for one in routes if one.path == "/readyz"]
        return route.handler(make_mocked_request("GET", "/readyz"))

    assert (await ask(epoch=1)).status == 200
    with pytest.raises(Unavailable, match="has not received the storage layout"):
        await ask(epoch=0)


def test_outdated_reports_of_lost_majorities_are_no_danger_after_a_split(whole_node, monkeypatch):
    api = whole_node.node.api.cluster
    monkeypatch.setattr(
        "peerdisco.node.api.cluster.cluster.unavailable_groups", lambda *_: ("job/a",)
    )
    assert api.status().stuck == ("job/a",)
    monkeypatch.setattr(api, "_returned_at", float("inf"))
    assert api.status().stuck == ()
    assert "recovering: job/a" in api.status().lacking[0].what
