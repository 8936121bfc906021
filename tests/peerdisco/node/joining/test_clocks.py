"""A machine whose clock is wrong is reported by every node, with the difference."""

import re

import pytest

from peerdisco.node.joining.clocks import INTERVAL_S, median_difference
from peerdisco_sim.run.daemon import PEER_PORT, ReadyNodes, daemon
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.world import World
from tests.simulated import frozen_heap  # noqa: F401 - a fixture

pytestmark = pytest.mark.ci

H = 3600.0


def test_a_wrong_clock_is_reported_until_it_is_set():
    with World(5) as world:
        ready = ReadyNodes()
        cluster = Cluster(world, daemon)
        seeds = ((cluster.start("n1", (), ready).ip, PEER_PORT),)
        for name in ("n2", "n3"):
            cluster.start(name, seeds, ready)

        def told():
            world.run_for(2 * INTERVAL_S)
            return {node.api.cluster.status().notices for node in ready.nodes.values()}

        assert {()} == told()
        cluster.node("n2").wall_skew_s += -H - 120
        (((notice,),),) = (told(),)
        assert re.match(
            "Clocks are out of sync: n2 is 1 h [12] min behind. Set the time on", notice
        )
        cluster.node("n2").wall_skew_s += H + 120
        assert {()} == told()


def test_a_clock_that_rejects_all_certificates_is_reported_without_a_comparison():
    with World(5, epoch=1.5e9) as world:
        ready = ReadyNodes()
        Cluster(world, daemon).start("n1", (), ready)
        world.run_for(5.0)
        [notice] = ready.nodes["n1"].api.cluster.status().notices
        assert re.match("Clocks are out of sync: n1 is .* behind", notice)


@pytest.mark.parametrize(
    ("differences", "off"),
    [([], 0), ([H], H), ([0, H], 0), ([H, H], H), ([None, None, H, 1], 1), ([0, H, -H, 1], 1)],
    ids=["alone", "of two nobody knows", "another's", "one's own", "silent ones", "two of five"],
)
def test_the_clock_offset_is_the_median_of_the_differences(differences, off):
    assert off == median_difference(differences)
