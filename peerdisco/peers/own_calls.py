"""Calls of a node to itself: no network, but the same promises.

What was begun runs to its end although the caller has given up, as it would on another node. A
handler that ended half way would let go of its locks while its commit is still on the way.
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
    """Answers what this node asks itself."""

    def __init__(self, me: str, handlers: Handlers, failures: tuple[type[Exception], ...]) -> None:
        """`failures`: see `Peers`."""
        self._me = me
        self._handlers = handlers
        self._failures = failures
        self._tasks: asyncio.TaskGroup | None = None
        self._running: dict[asyncio.Task[bytes | Exception], None] = {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Calls are answered within; what still runs at the end is cancelled."""
        async with asyncio.TaskGroup() as self._tasks:
            try:
                yield
            finally:
                self._tasks = None
                for task in list(self._running):
                    task.cancel()

    async def call(self, method: str, body: bytes, timeout: float) -> bytes:
        """The answer, within `timeout` seconds; raises like `Peers.call`."""
        handler = self._handlers.calls.get(method)
        if handler is None:
            raise ConnectionError(f"this node does not support {method}")
        if self._tasks is None:
            raise ConnectionError("this node is stopping")
        if len(self._running) >= PENDING_MAX:
            raise ConnectionError(
                f"too many pending calls of this node to itself (limit {PENDING_MAX})"
            )
        task = self._tasks.create_task(self._answer(method, handler, body))
        self._running[task] = None
        task.add_done_callback(lambda done: self._running.pop(done))
        await asyncio.wait([task], timeout=timeout)
        if not task.done():
            raise TimeoutError(f"{method}: no response within {timeout} s")
        if task.cancelled():
            raise ConnectionResetError(f"{method}: this node stopped")
        answer = task.result()
        if not isinstance(answer, Exception):
            return answer
        if isinstance(answer, OSError) or not isinstance(answer, self._failures):
            raise answer
        raise ConnectionResetError(f"{method}: {answer}") from answer

    async def _answer(self, method: str, handler: CallHandler, body: bytes) -> bytes | Exception:
        """What the handler returns or raises: an error is its caller's, not the group's.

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
