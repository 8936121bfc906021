"""The threads and the memory that a node grants to the task of a statement."""

import math

import pytest
from msgspec.structs import replace

from peerdisco.node.coordination.agent.grants import grant_threads
from peerdisco.spec.messages.stage_messages import StatementSpec
from peerdisco.spec.messages.task_messages import Assignment

pytestmark = pytest.mark.ci

GIB = 1 << 30
TASK = Assignment("job@1", "pack", 0, "read", 0, 1, 0, (), 0, True, statement=StatementSpec(8))


@pytest.mark.parametrize(
    ("changes", "free_slots", "memory_bytes", "threads", "grown_bytes"),
    [
        pytest.param({}, 3, math.inf, 4, 8 * GIB, id="free slots"),
        pytest.param({}, 30, 100 * GIB, 8, 16 * GIB, id="more slots than it can use"),
        pytest.param({}, -2, 100 * GIB, 1, 0, id="others await the slots"),
        pytest.param({}, 7, GIB, 2, GIB, id="little memory"),
        pytest.param({}, 7, 0, 1, 0, id="no memory"),
        pytest.param({"memory_bytes": GIB}, 3, 0, 4, 0, id="own memory limit"),
        pytest.param({"is_retry": True, "grown_bytes": GIB}, 7, math.inf, 1, GIB, id="retry"),
    ],
)
def test_slots_and_memory_limit_the_threads(
    changes, free_slots, memory_bytes, threads, grown_bytes
):
    granted = grant_threads(replace(TASK, **changes), free_slots, memory_bytes)
    assert (granted.threads, granted.grown_bytes) == (threads, grown_bytes)
