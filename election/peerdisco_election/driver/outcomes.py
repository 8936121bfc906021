"""Helpers for the futures on which callers wait, which tolerate callers that have given up."""

import asyncio
from collections.abc import Iterable
from typing import Any

from peerdisco_common.background import try_set_result
from peerdisco_election.errors import RaftError, Unknown


async def wait_for_result(outcome: asyncio.Future[object], timeout: float) -> object:
    """Return the result of a future. Raises Unknown if there is none after `timeout` seconds."""
    # This timer takes a quarter of a proposal's time; `asyncio.timeout` would take half.
    timer = asyncio.get_running_loop().call_later(timeout, _expire, outcome, timeout)
    try:
        return await outcome
    finally:
        timer.cancel()


async def wait_shared(outcome: asyncio.Future[None]) -> None:
    """Wait for a future that has several waiters. Cancelling this wait does not cancel it."""
    # Since Python 3.14, `asyncio.shield` logs the future's exception if its caller is gone.
    await asyncio.wait([outcome])
    outcome.result()


def succeed(outcomes: Iterable[asyncio.Future[Any]], result: object) -> None:
    """Set `result` on each of the futures that is not done yet."""
    for outcome in outcomes:
        try_set_result(outcome, result)


def fail(outcomes: Iterable[asyncio.Future[Any]], error: RaftError) -> None:
    """Set `error` as the exception of each of the futures that is not done yet."""
    for outcome in outcomes:
        if not outcome.done():
            outcome.set_exception(error)
            # Mark the exception as retrieved, or asyncio would log it if no waiter is left.
            outcome.exception()


def _expire(outcome: asyncio.Future[object], timeout: float) -> None:
    fail([outcome], Unknown(f"timed out after {timeout} s; the outcome is unknown"))
