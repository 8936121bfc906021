"""Batches requests to the same peer into shared calls.

A call between machines costs far more than one request in it. Requests that arrive while a peer's
calls are in flight wait and share the next one, as commits share a sync; an idle peer is called at
once, so batching adds no delay. Each request has its own future.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Generic, TypeVar

from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import complete
from peerdisco_dht.context import Background
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId

Q = TypeVar("Q")
A = TypeVar("A")

ITEMS_MAX = 256
"""Maximum number of requests in one call."""
BYTES_MAX = 8 << 20
"""Size at which a call takes no further request."""
WAITING_MAX = 8192
"""Requests that may wait for one peer; further ones fail at once."""

Send = Callable[[NodeId, Sequence[Q]], Awaitable[Sequence[A]]]
"""Sends many requests to a peer in one call; the responses are in the same order."""


class Batcher(Generic[Q, A]):
    """One queue of requests for each peer.

    Args:
        size: The approximate size of a request in bytes.
        calls_max: Calls to one peer that may be under way at the same time.
    """

    def __init__(
        self,
        send: Send[Q, A],
        size: Callable[[Q], int],
        background: Background,
        calls_max: int,
    ) -> None:
        self._send = send
        self._size = size
        self._background = background
        self._calls_max = calls_max
        self._waiting: dict[NodeId, deque[tuple[Q, asyncio.Future[A]]]] = {}
        self._workers: dict[NodeId, dict[int, list[tuple[Q, asyncio.Future[A]]]]] = {}
        self._started = 0

    def ask(self, peer: NodeId, request: Q) -> asyncio.Future[A]:
        """Queue a request; return its future, which fails with OSError, StaleEpoch or BadMessage.

        Raises Unavailable when the service does not run.
        """
        future: asyncio.Future[A] = asyncio.get_running_loop().create_future()
        waiting = self._waiting.setdefault(peer, deque())
        if len(waiting) >= WAITING_MAX:
            future.set_exception(ConnectionError(f"too many pending requests to {peer}"))
            return future
        waiting.append((request, future))
        workers = self._workers.setdefault(peer, {})
        if len(workers) < self._calls_max:
            self._started += 1
            number = self._started
            try:
                task = self._background.start(self._work(peer, number, waiting))
            except Unavailable:
                waiting.pop()
                raise
            workers[number] = []
            # A task that is cancelled before its first step runs no `finally`.
            task.add_done_callback(lambda _: self._ended(peer, number))
        return future

    async def _work(
        self, peer: NodeId, number: int, waiting: deque[tuple[Q, asyncio.Future[A]]]
    ) -> None:
        """Send batches to a peer until no request is waiting."""
        try:
            await self._call_all(peer, number, waiting)
        except asyncio.CancelledError:
            self._stop()
            raise
        finally:
            # Remove the worker now: a request that arrives before its task is done needs a new one.
            self._ended(peer, number)

    async def _call_all(
        self, peer: NodeId, number: int, waiting: deque[tuple[Q, asyncio.Future[A]]]
    ) -> None:
        while waiting:
            self._workers[peer][number] = batch = self._next_batch(waiting)
            try:
                responses = await self._send(peer, [request for request, _ in batch])
                complete(peer, responses, batch)
            except (OSError, StaleEpoch, BadMessage) as error:
                _fail(batch, error)
                continue
            for (_, future), response in zip(batch, responses, strict=True):
                if not future.done():
                    future.set_result(response)

    def _next_batch(
        self, waiting: deque[tuple[Q, asyncio.Future[A]]]
    ) -> list[tuple[Q, asyncio.Future[A]]]:
        batch: list[tuple[Q, asyncio.Future[A]]] = []
        size = 0
        while waiting and len(batch) < ITEMS_MAX and size < BYTES_MAX:
            request, future = waiting.popleft()
            if not future.done():
                batch.append((request, future))
                size += self._size(request)
        return batch

    def _ended(self, peer: NodeId, number: int) -> None:
        """Remove a worker that has ended; if it was the peer's last, fail the waiting requests."""
        workers = self._workers.get(peer, {})
        if number not in workers:
            return
        del workers[number]
        if not workers:
            _fail(self._waiting.pop(peer), ConnectionError("the storage is stopping"))
            del self._workers[peer]

    def _stop(self) -> None:
        """Fail all requests at once when the service stops: workers end in no defined order."""
        for peer, workers in self._workers.items():
            for batch in (*workers.values(), self._waiting[peer]):
                _fail(batch, ConnectionError("the storage is stopping"))


def _fail(batch: Iterable[tuple[object, asyncio.Future[A]]], error: Exception) -> None:
    for _, future in batch:
        if not future.done():
            future.set_exception(error)
            future.exception()  # the caller may be gone already
