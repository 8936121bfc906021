"""A cluster that restarts before its nodes have saved their member lists."""

import pytest

from peerdisco.node.joining.seed_joiner import ROSTER_INTERVAL_S
from peerdisco_sim.run.daemon import PEER_PORT
from peerdisco_sim.world.world import World
from tests.peerdisco.node.joining.layouts import Spread

NAMES = ("n1", "n2", "n3")


@pytest.mark.quick
def test_the_first_node_is_found_if_it_returns_after_the_others():
    with World(1) as world:
        spread = Spread(world, NAMES)
        cluster = spread.cluster
        assert world.now < ROSTER_INTERVAL_S
        for name in NAMES:
            cluster.kill(name)
        cluster.restart("n2")
        cluster.restart("n3", ((cluster.node("n2").ip, PEER_PORT),), spread.ready)
        world.run_for(8.0)
        assert len(spread.node("n2").membership.alive()) == 2

        cluster.restart("n1")
        world.run_for(20.0)
        assert len(spread.node("n1").membership.alive()) == 3
