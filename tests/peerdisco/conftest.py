"""Real task processes, and the addresses of whole nodes."""

import pytest
import pytest_asyncio

from tests.peerdisco.worker.processes import Tasks
from tests.whole_node import Listeners


@pytest.fixture
async def tasks(tmp_path):
    tasks = Tasks(tmp_path)
    try:
        yield tasks
    finally:
        await tasks.close()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_tasks(tmp_path_factory):
    """With one parent process for a module, whose tests must share their event loop too."""
    tasks = Tasks(tmp_path_factory.mktemp("tasks"))
    try:
        yield tasks
    finally:
        await tasks.close()


@pytest.fixture
def servers(nodes, monkeypatch):
    """Listeners of the two nodes that the test may close."""
    running = Listeners(monkeypatch, nodes)
    yield running
    running.close()


@pytest.fixture
def addresses(request, nodes):
    """Those of `servers` if the test has them; else the nodes' own, which cost nothing."""
    if "servers" in request.fixturenames:
        return request.getfixturevalue("servers").addresses
    return [node.address for node in nodes]
