"""`SilentPeers`: keeps repair from waiting for the same unresponsive peer again and again.

Gossip may call a peer alive although its TCP is blocked or its disk hangs. Such a peer is *silent*
from a call that times out until a call that does not. It receives only one call at a time, and the
other calls fail at once. Repair polls the blobs of those calls again, as after any failure.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from peerdisco_common.background import loop_time
from peerdisco_common.bounded import BoundedDict
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.ports import NodeId

PEERS_MAX = 1000
TRIAL_WAIT_S = 0.1
"""How long a batch waits for a silent peer. The call continues, and a response ends the silence."""
TIMEOUT_SHARE = 0.5
"""A call that fails after this fraction of `call_timeout_s` counts as a timeout."""


class SilentPeers:
    """Remembers the peers whose latest call has timed out."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._is_on_trial: BoundedDict[NodeId, bool] = BoundedDict(PEERS_MAX)
        """For each silent peer, whether a call to it is in progress."""

    async def call[T](self, peer: NodeId, ask: Callable[[NodeId], Awaitable[T]]) -> T:
        """Return `ask(peer)`. Raise TimeoutError at once if a silent peer has a call already."""
        if self._is_on_trial.get(peer):
            raise TimeoutError(f"{peer} does not respond")
        if peer in self._is_on_trial:
            self._is_on_trial[peer] = True
        slow_at = loop_time() + TIMEOUT_SHARE * self._context.config.call_timeout_s
        has_timed_out = False
        try:
            return await ask(peer)
        except OSError:
            has_timed_out = loop_time() >= slow_at
            raise
        finally:
            self._is_on_trial.pop(peer, None)
            if has_timed_out:
                self._is_on_trial[peer] = False

    async def ask_all[T](
        self, peers: Sequence[NodeId], ask: Callable[[NodeId], Awaitable[T]]
    ) -> dict[NodeId, T | Exception]:
        """Like `fanout.ask_all`, but wait only briefly for the silent peers."""
        silent = [peer for peer in peers if peer in self._is_on_trial]
        others = [peer for peer in peers if peer not in silent]
        responses: dict[NodeId, T | Exception] = dict.fromkeys(peers, TimeoutError("no response"))

        async def collect(asked: Sequence[NodeId]) -> None:
            responses.update(await ask_all(asked, lambda peer: self.call(peer, ask)))

        with suppress(Unavailable):
            if trials := [self._context.background.start(collect([peer])) for peer in silent]:
                await asyncio.wait(trials, timeout=TRIAL_WAIT_S)
        await collect(others)
        return dict(responses)  # A late response must not change the result.
