"""Members and status as the REST API reports them."""

from dataclasses import replace

import pytest
from aiohttp.test_utils import make_mocked_request

from peerdisco.config import NodeConfig
from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.joining.identity import Identity
from peerdisco.node.status.facts import FACTS_KEY, LOAD_KEY, NodeFacts, NodeLoad, load_of
from peerdisco.security.secrets import ClusterSecret
from peerdisco_common.codec import encode
from peerdisco_common.fault_tolerance import judge
from peerdisco_common.rest.errors import Unavailable
from peerdisco_common.rest.messages import Level, MemberState
from peerdisco_dht import Layout, NodeState, StorageNode
from peerdisco_gossip import Member
from peerdisco_gossip import MemberState as Belief
from peerdisco_webui.http.routes import list_routes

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
        routes = list_routes(views([member(A)], [], epoch=epoch))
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


def announcing(node, belief=Belief.ALIVE, **facts):
    facts = NodeFacts(name=node[0], stores=True, wire=(1, 99), **facts)
    return replace(member(node, belief), metadata={FACTS_KEY: encode(facts)})


def notices(members, nodes):
    return " ".join(views(members, nodes).status().notices)


def test_the_status_drops_an_estimate_that_has_passed_and_names_the_obstacle():
    cluster = views([announcing(node) for node in (A, B, C)], [StorageNode(A), StorageNode(B)])
    cluster._join_after_s = 30.0

    def describe(now):
        cluster._now = lambda: now
        facts = cluster.status()
        return " ".join((judge(facts, cluster.members()).headline, *facts.notices))

    assert describe(10.0).endswith("waiting to store data on c (about 20 s)")
    assert describe(31.0).endswith("waiting to store data on c")
    overdue = describe(60.0)
    assert "about" not in overdue
    assert "c (10.0.0.1:8990). The cluster is waiting until it can connect" in overdue
    assert "--advertise" in overdue


@pytest.mark.parametrize(
    ("hosts", "warns"),
    [
        (["10.0.0.1", "127.0.0.1", "127.0.0.1"], True),
        (["10.0.0.1", "10.0.0.2", "127.0.0.1"], False),
        (["127.0.0.1", "127.0.0.1", "127.0.0.1"], False),
        (["10.0.0.1"], False),
    ],
)
def test_the_status_warns_if_remote_clients_depend_on_one_node(hosts, warns):
    members = [
        announcing(node, http=f"{host}:1") for node, host in zip((A, B, C), hosts, strict=False)
    ]
    assert ("Remote clients depend on a," in notices(members, [])) is warns


def test_an_open_port_on_a_node_that_is_restarting_still_counts():
    members = [announcing(A, http="10.0.0.1:1"), announcing(B, Belief.DEAD, http="10.0.0.2:1")]
    assert "Remote clients" not in notices([*members, announcing(C)], [])


@pytest.mark.parametrize(
    ("terabytes", "capacities", "advice"),
    [
        ((1, 1, 4, 8), (1, 1, 1, 1), "restart c with `--capacity 4`, d with `--capacity 8`."),
        ((1, 1, 4, 8), (2, 2, 8, 16), ""),
        ((1, 1, 1, 1), (1, 1, 1, 4), "restart d with `--capacity 1`."),
        ((10, 12, 15, 19), (1, 1, 1, 1), ""),
        ((1, 1, 1, 500), (1, 1, 1, 64), ""),
        ((1, 1, 8), (1, 1, 1), ""),
    ],
)
def test_the_status_advises_capacities_for_unequal_disks(terabytes, capacities, advice):
    members = [
        announcing(node, total_bytes=size << 40, capacity=capacity)
        for node, size, capacity in zip((A, B, C, D), terabytes, capacities, strict=False)
    ]
    text = notices(members, [StorageNode(member.id) for member in members])
    assert text.endswith(advice)
    assert ("--capacity" in text) is bool(advice)
