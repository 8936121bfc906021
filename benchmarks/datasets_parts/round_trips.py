"""Counts the requests that a program sends one after another.

Each such request costs a round trip on a slow network.
"""

import time
from collections.abc import Callable
from typing import Any
from unittest.mock import patch

from peerdisco.client.transport.connection import Connection

LATENCY_S = 0.1
"""The delay that is added to each request. Requests that overlap count as one round trip."""


def count_round_trips(work: Callable[[], object]) -> int:
    """Run `work`, and return the length of its longest chain of requests."""
    intervals: list[tuple[float, float]] = []
    exchange = Connection.exchange

    def delayed_exchange(*arguments: Any, **options: Any) -> Any:
        started_at = time.monotonic()
        time.sleep(LATENCY_S)
        try:
            return exchange(*arguments, **options)
        finally:
            intervals.append((time.monotonic(), started_at))

    with patch.object(Connection, "exchange", delayed_exchange):
        work()
    count = 0
    chain_ends_at = 0.0
    for ended_at, started_at in sorted(intervals):
        if started_at >= chain_ends_at:
            count += 1
            chain_ends_at = ended_at
    return count
