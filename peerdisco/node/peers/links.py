"""Manages links: long-lived, one-way connections that carry Raft's messages in order.

A link is a WebSocket that the sender opens on its first frame, and reopens when it breaks. Delivery
is not guaranteed. Frames are dropped when a peer's queue is full, and frames in flight are lost
when a link breaks. Raft retransmits whatever it still needs.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager

import aiohttp

from peerdisco_common.background import loop_time
from peerdisco_common.backoff import Backoff

logger = logging.getLogger(__name__)

QUEUED_FRAMES_MAX = 1024
RETRY_FIRST_S = 0.01
RETRY_LAST_S = 2.0
HEALTHY_AFTER_S = 1.0
"""A link that lasted this long was healthy, and is reopened without a pause."""
CONNECT_TIMEOUT_S = 3.0
RETRIES_MAX = 20
"""After this many consecutive failures, a link is abandoned and its queued frames are dropped."""

type Connect = Callable[[str], AbstractAsyncContextManager[aiohttp.ClientWebSocketResponse]]


class Links:
    """This node's long-lived, ordered, one-way connections to its peers, which Raft uses."""

    def __init__(self, connect: Connect, link_lost: Callable[[str], None]) -> None:
        self._connect = connect
        self._link_lost = link_lost
        self._queues: dict[str, asyncio.Queue[bytes]] = {}
        self._kept: dict[str, asyncio.Task[None]] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self.dropped = 0

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Open connections and send queued frames while the block runs.

        Messages that `send` has queued before the block starts are sent too.
        """
        async with asyncio.TaskGroup() as self._tasks:
            for peer in self._queues:
                self._start(peer)
            try:
                yield
            finally:
                for task in self._kept.values():
                    task.cancel()

    def send(self, peer: str, frame: bytes) -> bool:
        """Queue a frame for a peer. Return False if it was dropped because the queue is full."""
        queue = self._queues.get(peer)
        if queue is None:
            queue = self._queues[peer] = asyncio.Queue(QUEUED_FRAMES_MAX)
            self._start(peer)
        try:
            queue.put_nowait(frame)
        except asyncio.QueueFull:
            self.dropped += 1
            return False
        return True

    def _start(self, peer: str) -> None:
        if self._tasks is not None:
            self._kept[peer] = self._tasks.create_task(self._keep(peer))

    async def _keep(self, peer: str) -> None:
        """Keep the connection to a peer open, until reconnecting has failed RETRIES_MAX times."""
        queue = self._queues[peer]
        backoff = Backoff(RETRY_FIRST_S, RETRY_LAST_S)
        failures = 0
        while failures < RETRIES_MAX:
            try:
                async with self._connect(peer) as socket:
                    made_at = loop_time()
                    await _pump(queue, socket)
                # A link that closes right after opening counts as a failure. Otherwise a peer that
                # accepts and closes connections would cause a busy loop.
                if loop_time() - made_at >= HEALTHY_AFTER_S:
                    backoff.reset()
                    failures = 0
                else:
                    failures += 1
                logger.debug("link_closed peer=%s", peer)
            except OSError as error:
                # A refusal means that nothing listens on the port, so the peer's process has most
                # likely exited. Report that now, instead of waiting for a timeout to show it.
                if isinstance(error, ConnectionRefusedError):
                    self._link_lost(peer)
                logger.debug("link_failed peer=%s error=%r", peer, error)
                failures += 1
            if failures:
                await asyncio.sleep(backoff.next())
        self.dropped += queue.qsize()
        del self._queues[peer], self._kept[peer]


async def _pump(queue: asyncio.Queue[bytes], socket: aiohttp.ClientWebSocketResponse) -> None:
    """Send the messages in `queue` over a WebSocket, until the WebSocket closes.

    The last few messages may be lost.
    """

    async def send() -> None:
        try:
            while True:
                await socket.send_bytes(await queue.get())
        except ConnectionError, aiohttp.ClientError:
            await socket.close()

    # The peer sends no frames, but reading is how we answer its pings and notice a close.
    async def watch() -> None:
        with contextlib.suppress(ConnectionError):  # the peer closed before our pong was sent
            while not socket.closed:
                await socket.receive()
        sending.cancel()

    async with asyncio.TaskGroup() as both:
        sending = both.create_task(send())
        both.create_task(watch())
