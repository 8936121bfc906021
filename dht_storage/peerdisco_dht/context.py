"""What the parts of one node's storage share: the node, its machine, its peers, the layout."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from functools import cached_property
from itertools import count

from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import A, Method, Q, pack, unpack
from peerdisco_dht.config import StorageConfig
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.layout.epochs import EpochRpc
from peerdisco_dht.ports import Disk, Members, NodeId, Rpc, Store

logger = logging.getLogger(__name__)

TASKS_MAX = 20_000
"""Maximum number of background tasks; further work is refused."""


@dataclass(frozen=True)
class StorageContext:
    """The shared state of one node's storage; there is one for each start of the node.

    Attributes:
        log: Store whose every commit is synced: register rows and the layout.
        index: Store of the local blobs.
        rpc: Calls to and from peers; methods are registered under "dht/".
        rng: Random stream of this package, for pauses; never for names.
        entropy: Unpredictable bytes, for names that must be unique.
        wall_time: The wall clock, for the times of tags and the leases of blobs.
        token_key: The cluster's 32-byte key for the tokens of tags; without it tokens can be
            checked, but not read back.
        is_ephemeral: Whether this node may vanish at any time, so that its copies never count.
        is_internal_tag: Whether the system manages the tag of this name, which keeps no versions.
        all_keep_versions: Whether all nodes run a release that keeps the versions of tags.
    """

    me: NodeId
    log: Store
    index: Store
    disk: Disk
    rpc: Rpc
    members: Members
    rng: random.Random
    entropy: Callable[[int], bytes]
    config: StorageConfig = field(default_factory=StorageConfig)
    wall_time: Callable[[], float] = lambda: 0.0
    token_key: bytes = b""
    is_ephemeral: bool = False
    is_internal_tag: Callable[[str], bool] = lambda _name: False
    all_keep_versions: Callable[[], bool] = lambda: True

    @cached_property
    def background(self) -> Background:
        return Background()

    @cached_property
    def layouts(self) -> LayoutCache:
        return LayoutCache(self.log)

    @cached_property
    def epochs(self) -> EpochRpc:
        return EpochRpc(self.rpc, self.layouts)

    @cached_property
    def _names(self) -> Callable[[], str]:
        beginning, numbers = self.entropy(10).hex(), count(1)
        return lambda: f"{beginning}-{next(numbers)}"

    async def call(
        self, peer: NodeId, method: Method[Q, A], request: Q, *, timeout_s: float | None = None
    ) -> A:
        """Call a peer and return its response; raises OSError or BadMessage."""
        timeout_s = self.config.call_timeout_s if timeout_s is None else timeout_s
        data = await self.rpc.call(peer, method.name, pack(request), timeout=timeout_s)
        return unpack(data, method.response)

    def serve(self, method: Method[Q, A], handler: Callable[[NodeId, Q], Awaitable[A]]) -> None:
        """Serve a method. A malformed request gets a malformed response."""

        async def guarded(peer: NodeId, data: bytes) -> bytes:
            try:
                request = unpack(data, method.request)
            except BadMessage as error:
                logger.warning(f"event=bad_request {peer=} method={method.name} {error=}")
                return b""
            return pack(await handler(peer, request))

        self.rpc.serve(method.name, guarded)

    def why_unversioned(self, tag: str) -> str:
        """Return why a tag does not begin to keep its earlier versions; empty if it does."""
        if self.is_internal_tag(tag):
            return "internal tags keep no earlier versions"
        if not self.config.quarantine_s:
            return "the setting storage.quarantine_s is 0"
        if not self.all_keep_versions():
            return "versions are kept once every node runs 0.6.0 or later"
        return ""

    def unique(self) -> str:
        """A name that was never used before, of letters, digits and a hyphen."""
        return self._names()


class Background:
    """Runs work that outlives the call that began it, as child tasks of `run`.

    A put returns after two acknowledgements while the third copy is still being sent, and a quorum
    round returns after a majority while the last acceptor still receives the value. The number of
    such tasks is limited, and their expected failures are only logged.
    """

    def __init__(self) -> None:
        self._group: asyncio.TaskGroup | None = None
        self._running = 0
        self.started = asyncio.Event()
        """Set as soon as work can be started."""

    async def run(self) -> None:
        """Be the parent of all tasks until cancelled."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            self.started.set()
            try:
                await asyncio.Event().wait()
            finally:
                self._group = None

    @property
    def is_running(self) -> bool:
        return self._group is not None

    def start(self, work: Coroutine[object, object, None]) -> asyncio.Task[None]:
        """Run `work` in the background. Raises Unavailable when not running, or at the limit.

        OSError and Unavailable end the task and are logged; any other exception is a bug, and stops
        the storage.
        """
        if self._group is None or self._running >= TASKS_MAX:
            work.close()
            raise Unavailable(
                "the storage is overloaded" if self.is_running else "the storage is not running"
            )
        self._running += 1
        task = self._group.create_task(self._guarded(work))
        task.add_done_callback(lambda _: self._ended(work))
        return task

    def _ended(self, work: Coroutine[object, object, None]) -> None:
        self._running -= 1
        work.close()  # closes a coroutine whose task was cancelled before its first step

    async def _guarded(self, work: Coroutine[object, object, None]) -> None:
        try:
            await work
        except (OSError, Unavailable) as error:
            logger.debug(f"event=background_failed error={error!r}")
