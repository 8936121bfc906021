"""Calls of a node to itself: no network, but the same guarantees.

A handler runs to its end even if the caller has given up, as it would on another node. One that was
cancelled halfway would release its locks while its commit is still in flight.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator

from peerdisco.peers.calls import PENDING_MAX
from peerdisco.peers.handlers import CallHandler, Handlers

logger = logging.getLogger(__name__)


class OwnCalls:
    """Serves the calls of this node to itself."""

    def __init__(self, me: str, handlers: Handlers, failures: tuple[type[Exception], ...]) -> None:
        self._me = me
        self._handlers = handlers
        self._failures = failures
        self._tasks: asyncio.TaskGroup | None = None
        self._running: dict[asyncio.Task[bytes | Exception], None] = {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Serve calls while the block runs; those still running at its end are cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            try:
                yield
            finally:
                self._tasks = None
                for task in list(self._running):
                    task.cancel()

    async def call(self, method: str, body: bytes, timeout: float) -> bytes:
        """The response, within `timeout` seconds; raises like `Peers.call`."""
        handler = self._handlers.calls.get(method)
        if handler is None:
            raise ConnectionError(f"this node does not support {method}")
        if self._tasks is None:
            raise ConnectionError("this node is stopping")
        if len(self._running) >= PENDING_MAX:
            raise ConnectionError(
                f"too many pending calls of this node to itself (limit {PENDING_MAX})"
            )
        task = self._tasks.create_task(self._handle(method, handler, body))
        self._running[task] = None
        task.add_done_callback(lambda done: self._running.pop(done))
        await asyncio.wait([task], timeout=timeout)
        if not task.done():
            raise TimeoutError(f"{method}: no response within {timeout} s")
        if task.cancelled():
            raise ConnectionResetError(f"{method}: this node stopped")
        response = task.result()
        if not isinstance(response, Exception):
            return response
        if isinstance(response, OSError) or not isinstance(response, self._failures):
            raise response
        raise ConnectionResetError(f"{method}: {response}") from response

    async def _handle(self, method: str, handler: CallHandler, body: bytes) -> bytes | Exception:
        """What the handler returns or raises: an error belongs to the caller, not the task group.

        It is logged here, since the caller may be gone.
        """
        try:
            return await handler(self._me, body)
        except self._failures as error:
            logger.debug("own_call_failed method=%s error=%r", method, error)
            return error
        except Exception as error:
            logger.exception("own_handler_crashed method=%s", method)
            return error
