"""`Batcher`: combines requests to the same peer into shared remote calls.

A remote call costs far more than one request within it. Requests that arrive while calls to a peer
are in flight wait, and share the next call, as in a database's group commit. An idle peer is called
at once, so batching adds no delay.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence

from peerdisco_common.background import try_set_result
from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import complete
from peerdisco_dht.context import Background
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId

ITEMS_MAX = 256
"""Maximum number of requests in one call."""
BYTES_MAX = 8 << 20
"""No further request is added to a call that has reached this size."""
WAITING_MAX = 8192
"""Maximum number of requests that may wait for one peer. Further ones fail at once."""

type Send[Q, A] = Callable[[NodeId, Sequence[Q]], Awaitable[Sequence[A]]]
"""Sends several requests to a peer in one call, and returns the responses in the same order."""


class Batcher[Q, A]:
    """Queues requests for each peer, and sends them in batches.

    Args:
        send: Sends one batch to a peer, and returns the responses in the same order.
        size: Returns the approximate size of a request in bytes.
        background: Runs the tasks that send the batches.
        calls_max: The maximum number of concurrent calls to one peer.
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
        self._in_flight: dict[NodeId, dict[int, list[tuple[Q, asyncio.Future[A]]]]] = {}
        """For each peer, the batch that each of its workers is sending, by worker number."""
        self._worker_count = 0

    def ask(self, peer: NodeId, request: Q) -> asyncio.Future[A]:
        """Queue a request for `peer`, and return a future of the response.

        The future fails with OSError, StaleEpoch or BadMessage if the call fails. This method
        raises Unavailable if the storage is not running.
        """
        future: asyncio.Future[A] = asyncio.get_running_loop().create_future()
        waiting = self._waiting.setdefault(peer, deque())
        if len(waiting) >= WAITING_MAX:
            future.set_exception(ConnectionError(f"too many pending requests to {peer}"))
            return future
        waiting.append((request, future))
        workers = self._in_flight.setdefault(peer, {})
        if len(workers) < self._calls_max:
            self._worker_count += 1
            number = self._worker_count
            try:
                task = self._background.start(self._work(peer, number, waiting))
            except Unavailable:
                waiting.pop()
                raise
            workers[number] = []
            # A task that is cancelled before its first step runs no `finally`.
            task.add_done_callback(lambda _: self._remove_worker(peer, number))
        return future

    async def _work(
        self, peer: NodeId, number: int, waiting: deque[tuple[Q, asyncio.Future[A]]]
    ) -> None:
        """Send batches to a peer until no request is waiting."""
        try:
            await self._send_batches(peer, number, waiting)
        except asyncio.CancelledError:
            # Workers are cancelled in no defined order, so the first one fails all requests.
            self._fail_all()
            raise
        finally:
            # Remove the worker now: a request that arrives before its task is done needs a new one.
            self._remove_worker(peer, number)

    async def _send_batches(
        self, peer: NodeId, number: int, waiting: deque[tuple[Q, asyncio.Future[A]]]
    ) -> None:
        while waiting:
            batch = self._take_batch(waiting)
            self._in_flight[peer][number] = batch
            try:
                responses = await self._send(peer, [request for request, _ in batch])
                complete(peer, responses, batch)
            except (OSError, StaleEpoch, BadMessage) as error:
                _fail(batch, error)
                continue
            for (_, future), response in zip(batch, responses, strict=True):
                try_set_result(future, response)

    def _take_batch(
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

    def _remove_worker(self, peer: NodeId, number: int) -> None:
        """Unregister a finished task that was sending batches to `peer`.

        If no other task is sending to that peer, the requests that are still queued fail.
        """
        workers = self._in_flight.get(peer, {})
        if number not in workers:
            return
        del workers[number]
        if not workers:
            _fail(self._waiting.pop(peer), ConnectionError("the storage is stopping"))
            del self._in_flight[peer]

    def _fail_all(self) -> None:
        """Fail every queued or in-flight request, because the storage is stopping."""
        for peer, workers in self._in_flight.items():
            for batch in (*workers.values(), self._waiting[peer]):
                _fail(batch, ConnectionError("the storage is stopping"))


def _fail[A](batch: Iterable[tuple[object, asyncio.Future[A]]], error: Exception) -> None:
    for _, future in batch:
        if not future.done():
            future.set_exception(error)
            future.exception()  # If the caller is gone, asyncio would log the exception.
