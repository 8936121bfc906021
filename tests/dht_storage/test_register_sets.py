"""Registers with replica sets of their own: where they are, and when the planner resizes them."""

from collections import Counter

import pytest
from msgspec.structs import replace

from peerdisco_dht.layout.layout import (
    Layout,
    RemoveNodes,
    RequestRegisterReplicas,
    SetRegisterReplicas,
    StorageNode,
    change,
    decode_layout,
    encode_layout,
)
from peerdisco_dht.layout.planner import (
    MemberView,
    PlannerConfig,
    plan,
    register_replicas_wanted,
    spread_voters,
)

pytestmark = pytest.mark.ci


def layout_of(zones, **fields):
    """A layout of so many nodes, or of one node for each letter, which is its zone."""
    zones = [""] * zones if isinstance(zones, int) else zones
    return Layout(1, tuple(StorageNode(f"{z}{n}", z) for n, z in enumerate(zones)), **fields)


def planned(layout, *, dead="", now=100.0, more=(), **options):
    members = [MemberView(node, node.id not in dead, 0.0) for node in (*layout.nodes, *more)]
    return plan(layout, members, now, PlannerConfig(), **options)


@pytest.mark.parametrize(
    ("nodes", "present", "requested", "wanted"),
    [
        (6, 0, 0, 0),
        (7, 0, 0, 5),
        (6, 5, 0, 5),
        (5, 5, 0, 0),
        (5, 0, 5, 5),
        (4, 5, 5, 0),
        (9, 5, 3, 0),
        ("aabc", 0, 0, 3),
        ("abc", 0, 0, 0),
        ("aabb", 0, 0, 0),
    ],
)
def test_register_replicas_depend_on_size_zones_and_request(nodes, present, requested, wanted):
    layout = layout_of(nodes, register_replicas=present, requested=requested)
    assert wanted == register_replicas_wanted(layout)


@pytest.mark.quick
def test_nothing_is_resized_while_a_node_is_down():
    assert SetRegisterReplicas(5) == planned(layout_of(7))
    assert planned(layout_of(7), dead="3") is None
    assert planned(layout_of(5, register_replicas=5), dead="12") is None


@pytest.mark.quick
def test_both_stored_forms_of_a_layout_are_read():
    for layout in (layout_of(7), layout_of(7, register_replicas=5, requested=5)):
        assert layout == decode_layout(encode_layout(layout))


@pytest.mark.quick
def test_two_dead_nodes_are_removed_at_once_with_five_register_replicas():
    layout = layout_of(7, register_replicas=5)
    assert RemoveNodes(("1", "2")) == planned(layout, dead="123", now=600.0)


@pytest.mark.quick
def test_an_invalid_request_is_refused():
    assert "use 3, 5 or auto" in change(layout_of(7), RequestRegisterReplicas(4)).refused


@pytest.mark.parametrize(
    ("zones", "replicas", "survives"),
    [
        ("aaaabc", 0, False),
        ("aaaabc", 3, True),
        ("aaabbbccc", 5, True),
        ("aaaaaaabbc", 5, True),
        ("aaaaabcd", 5, True),
        ("aaaaabc", 5, False),
        ("aaaabbb", 5, False),
    ],
)
def test_survives_zone_matches_the_replica_sets_of_all_partitions(zones, replicas, survives):
    placement = layout_of(zones, register_replicas=replicas).placement
    table, size = placement.register_table(), max(3, replicas)
    assert {size} == {len({*nodes}) for nodes in table}
    most = max(max(Counter(node[0] for node in nodes).values()) for nodes in {*table})
    assert survives == placement.survives_zone == (most <= size // 2)
    assert replace(placement, register_replicas=0).blob_table() == placement.blob_table()


@pytest.mark.quick
def test_voters_are_moved_only_if_that_ends_the_majority_of_one_zone():
    zones = {node: node[0] for node in ("a1", "a2", "a3", "b1", "b2", "b3", "c1")}
    voters = ["a1", "a2", "a3", "b1", "b2"]
    assert voters == spread_voters(voters, ["b3"], zones, 5)
    assert ["a1", "a2", "b1", "b2", "c1"] == spread_voters(voters, ["b3", "c1"], zones, 5)
