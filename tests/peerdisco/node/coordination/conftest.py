"""Fixtures for the tests of coordination. Their coroutines run in a simulated world: `world.py`."""

import pytest

from peerdisco.messages import LOGGED_BYTES_MAX, JobSpec
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, TaskError
from peerdisco_common.codec import encode
from tests.peerdisco.node.coordination.world import ClientLoop, World
from tests.simulated import bury, frozen_heap  # noqa: F401 - a fixture

MAP_REDUCE = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_LABEL))


def pytest_asyncio_loop_factories():
    """Nothing here waits in real time, so a busy machine changes nothing."""
    return {"simulated": ClientLoop}


def pytest_runtest_logfinish():
    """Free the world of a test now, so that what its crashed nodes left open fails no other."""
    bury()


@pytest.fixture
async def world():
    """A cluster without nodes. An exception that nobody handles on a node fails the test."""
    return World()


@pytest.fixture
def pack():
    """Makes the pack of a job for `Attempts`: only its spec."""

    def make(
        name="job@1",
        inputs=("raw://a b a", "raw://b c"),
        stages=MAP_REDUCE,
        is_large=False,
        **options,
    ):
        urls = tuple((url,) for url in inputs)
        if is_large:
            options["worker"] = "w" * LOGGED_BYTES_MAX
        return encode(JobSpec(name, "me@here", tuple(stages), urls, 2, "3.11", **options))

    return make


@pytest.fixture
def fails():
    """Makes the outcome of a failed attempt."""

    def make(kind=ErrorKind.USER, message="ValueError: boom"):
        return Failed(TaskError(kind, message, traceback="Traceback ..."))

    return make
