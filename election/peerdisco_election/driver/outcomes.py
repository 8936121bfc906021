"""Futures that callers wait for. Each is settled once, even if its caller was cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

from peerdisco_election.errors import RaftError, Unknown


async def settled(outcome: asyncio.Future[object], timeout: float) -> object:
    """Wait for an outcome; raises Unknown after `timeout` seconds."""
    # This timer takes a quarter of a proposal's time; `asyncio.timeout` would take half.
    timer = asyncio.get_running_loop().call_later(timeout, _expire, outcome, timeout)
    try:
        return await outcome
    finally:
        timer.cancel()


async def shared(outcome: asyncio.Future[None]) -> None:
    """Wait for a future that others wait for too: cancelling one waiter does not cancel it."""
    # `asyncio.shield` reports a failure as a bug when its caller is gone, since Python 3.14.
    await asyncio.wait([outcome])
    outcome.result()


def succeed(outcomes: Iterable[asyncio.Future[Any]], result: object) -> None:
    """Set the result of each future that is not settled yet."""
    for outcome in outcomes:
        if not outcome.done():
            outcome.set_result(result)


def fail(outcomes: Iterable[asyncio.Future[Any]], error: RaftError) -> None:
    """Set the error of each future that is not settled yet."""
    for outcome in outcomes:
        if not outcome.done():
            outcome.set_exception(error)
            # All waiters may have been cancelled: then nothing reads the exception.
            outcome.exception()


def _expire(outcome: asyncio.Future[object], timeout: float) -> None:
    fail([outcome], Unknown(f"timed out after {timeout} s; the outcome is unknown"))
