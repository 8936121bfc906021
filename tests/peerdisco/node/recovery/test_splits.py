"""Two sides that have given each other up say so, and neither merge nor stop each other."""

import pytest

from peerdisco.node.status.sides import NODES_MAX, describe_side, is_other_side
from peerdisco_common.codec import encode
from peerdisco_dht import Layout
from peerdisco_sim.run.daemon import PEER_PORT

pytestmark = pytest.mark.ci


def add(site, name, seed):
    site.cluster.start(name, ((site.cluster.node(seed).ip, PEER_PORT),), site.ready)


def list_storage_nodes(site, name):
    node = site.node(name)
    return "".join(sorted(node._name_of(entry.id) for entry in node.storage.layout.nodes))


def test_every_node_reports_a_split_even_if_it_has_joined_after_the_outage(site):
    site.world.run_for(12.0)
    site.stop("ab")
    site.recover("c", "ab")
    add(site, "e", "c")
    site.until_all_hold_data("ce")
    site.write("c", "written on c")
    site.world.run_for(12.0)
    site.stop("ce")
    site.start("ab")
    site.recover("a", "c")
    add(site, "d", "a")
    site.until_all_hold_data("abd")
    site.write("a", "written on a")
    site.start("ce", 40.0)
    site.stop("a")  # A starting node asks the other side's new node about itself.
    site.start("a", 30.0)

    assert not site.exits
    for side, other, value in (("abd", "ce", "written on a"), ("ce", "abd", "written on c")):
        for name in side:
            status = site.status(name)
            assert status.facts.other_side == tuple(other)
            assert ("danger", 0) == (status.verdict.level, status.verdict.can_lose)
            assert status.alive == len(side)
            assert "cluster_split" in [
                hazard.event for hazard in site.node(name).api.cluster.health().hazards
            ]
            assert list_storage_nodes(site, name) == side
            assert len(site.node(name).members.alive()) == len(side)
            assert site.read(name) == value

    site.stop("ce")
    site.world.run_for(40.0)
    status = site.status("a")
    assert ("good", 0, ()) == (status.verdict.level, status.dead, status.facts.hazards)


def test_the_kept_side_still_admits_nodes_after_it_has_met_the_other_side(site):
    """Regression: the other side's forced recovery made this side's Raft group resign."""
    site.world.run_for(12.0)
    site.stop("ab")
    site.recover("c", "ab")
    site.stop("c")
    site.start("ab")
    site.recover("a", "c")
    site.start("c")
    assert site.status("a").facts.other_side == ("c",)
    site.stop("c")
    add(site, "d", "a")
    site.until_all_hold_data("abd")


def test_nodes_of_one_history_are_never_on_different_sides():
    lost = tuple(f"{number:08}-node" for number in range(2 * NODES_MAX + 3))
    layouts = [Layout(lost=lost[:count]) for count in range(len(lost) + 1)]
    for side in map(describe_side, layouts):
        assert len(encode(side)) <= 512
        assert not any(is_other_side(side, layout) for layout in layouts)
    for count in (0, 1, NODES_MAX, len(lost) - 1):
        other = describe_side(Layout(lost=(*lost[:count], "stranger")))
        assert is_other_side(other, layouts[count + 1])
        assert is_other_side(other, layouts[-1])
