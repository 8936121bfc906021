"""Worlds and machines for the tests of the simulator."""

import asyncio
import gc
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import pytest

from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.world import World
from tests.simulated import bury, frozen_heap  # noqa: F401 - a fixture

Run = Callable[[Coroutine[Any, Any, Any]], Any]


def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            # Killed processes close nothing, and their world may be collected within its test.
            item.add_marker(pytest.mark.filterwarnings("ignore:Unclosed:ResourceWarning"))


@pytest.fixture(autouse=True)
def _no_rest():
    before = _collections()
    yield
    if _collections() > before:  # every world ends with one
        bury()


def _collections():
    return gc.get_stats()[-1]["collections"]


@pytest.fixture
def world():
    """A world with seed 1, closed afterwards."""
    with World(1) as world:
        yield world


@pytest.fixture
def node(world):
    """A node that runs a process which does nothing."""
    node = SimNode(world, "node")
    node.boot(_idle)
    return node


@pytest.fixture
def run(world, node):
    """Runs a coroutine on the node until it is done; an hour of virtual time at most."""
    return lambda coroutine: world.run_until_done(node.spawn(coroutine), 3600.0)


async def _idle():
    await asyncio.Event().wait()
