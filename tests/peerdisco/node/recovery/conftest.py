import pytest

from peerdisco_sim.world.world import World
from tests.peerdisco.node.recovery.disasters import Disasters
from tests.simulated import frozen_heap  # noqa: F401 - a fixture


@pytest.fixture
def site(request):
    """Simulated nodes, with one letter as the name of each."""
    with World(7) as world:
        yield Disasters(world, getattr(request, "param", "abc"))
        assert not world.failures
