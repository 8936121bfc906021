"""Fixtures of the election tests: clusters of cores, seeded storms, and a store in memory."""

import dataclasses

import pytest

from tests.election.nodes import BRISK, Net
from tests.election.storms import Storm
from tests.election.world import Cluster, FakeStore
from tests.virtual_time import VirtualLoop


def pytest_asyncio_loop_factories():
    """Nothing here waits in real time, so a busy machine changes nothing."""
    return {"virtual": VirtualLoop}


@pytest.fixture
def make_cluster():
    """Makes a cluster; the arguments are those of `Cluster`."""
    return Cluster


@pytest.fixture
def storm():
    """Runs one seed."""
    return lambda seed: Storm(seed).run()


@pytest.fixture
def fake_store():
    """An empty store in memory."""
    return FakeStore()


@pytest.fixture
def make_net():
    """Makes a net of nodes with brisk timers; the arguments replace fields of its config."""
    return lambda **changes: Net(dataclasses.replace(BRISK, **changes))
