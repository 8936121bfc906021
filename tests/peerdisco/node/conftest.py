"""A simulated cluster, whose nodes the tests start and stop."""

import pytest

from peerdisco_sim.run import daemon as daemons
from peerdisco_sim.world.world import World
from tests.peerdisco.node.scenes import Scene


@pytest.fixture
def scene(monkeypatch):
    with World(7) as world:
        made = Scene(world)
        monkeypatch.setattr(daemons, "run_node", made.run_node)
        yield made
        assert [] == [failure.line() for failure in world.failures]
