"""The simulated network of `world.py`, as fixtures."""

import pytest

from tests.gossip.world import World, node_id


@pytest.fixture
def make_world():
    """Makes worlds: `make_world(config, seed=1, loss=0.0)`."""
    return World


@pytest.fixture
def named():
    """Makes the id that belongs to a name."""
    return node_id
