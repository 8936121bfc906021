"""How long a joining node keeps trying a slow seed."""

import asyncio

import pytest

from peerdisco import join_retries
from peerdisco.errors import JoinFailed
from tests.virtual_time import VirtualLoop

pytestmark = pytest.mark.quick


def test_waiting_for_a_seed_to_boot_does_not_use_up_the_retries(monkeypatch):
    attempts = []

    async def report_slow(seed, slow):
        slow.append(seed)

    async def attempt(number):
        attempts.append(number)
        await asyncio.sleep(join_retries.SLOW_SEED_TIMEOUT_S * (5 if number == 1 else 0.4))
        raise JoinFailed("no response in time")

    monkeypatch.setattr(join_retries, "_watch", report_slow)
    with (
        asyncio.Runner(loop_factory=VirtualLoop) as runner,
        pytest.raises(JoinFailed, match="overloaded"),
    ):
        runner.run(join_retries.while_slow([("127.0.0.1", 1)], attempt))
    assert [1, 2, 3, 4] == attempts
