"""Sending requests to the acceptors of a register until the result is decided.

Requests that are in flight when a quorum has responded continue in the background, so that the
third acceptor receives the value too. Requests to one acceptor for many registers share calls, and
so a sync (see `batching.py`). The replica set follows from the layout, so a request is sent in the
epoch in which its replica set was determined, or not at all.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from peerdisco_dht.calls import Method
from peerdisco_dht.context import StorageContext
from peerdisco_dht.layout.cache import QuorumSets
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.batching import Batcher
from peerdisco_dht.registers.messages import (
    Accept,
    AcceptorRequest,
    AcceptorRequests,
    AcceptorResponse,
    AcceptorResponses,
)
from peerdisco_dht.registers.rows import AcceptorRows

ACCEPT = Method("dht/register/accept", AcceptorRequests, AcceptorResponses)
CALLS_MAX = 2
"""Maximum concurrent calls to one acceptor: one that is being synced, and one in transit."""
MAJORITY_FIRST_FROM = 5
"""The size of a replica set from which a read saves two calls by asking only a majority."""
UNANIMITY_S = 1.0
"""How long the last acceptor may delay a round that needs all of them."""
REFUSED_S = 0.25
"""How long a round continues after a refusal: the next one, with a higher ballot, does not need a
silent acceptor, and the caller's timeout is shorter than a call to one."""

_EpochRequest = tuple[int, AcceptorRequest]
"""An epoch, and a request that is valid in it."""
_Collect = Callable[[NodeId, AcceptorResponse | None], bool]
"""Takes an acceptor's response, None for a failure; True when no more responses are needed."""


class Acceptors:
    """The acceptors of all registers, including this node's own `rows`."""

    def __init__(self, context: StorageContext, rows: AcceptorRows) -> None:
        self._context = context
        self._rows = rows
        self._timeout_s = context.config.call_timeout_s
        self._batcher: Batcher[_EpochRequest, AcceptorResponse] = Batcher(
            self._send, _size, context.background, CALLS_MAX
        )

    async def ask(self, sets: QuorumSets, ask: AcceptorRequest) -> dict[NodeId, AcceptorResponse]:
        """Collect responses until a quorum has granted the request, or none is possible.

        After a refusal this waits at most REFUSED_S. Raises StaleEpoch when an acceptor knew a
        newer layout.
        """
        held: dict[NodeId, AcceptorResponse] = {}
        granted: list[NodeId] = []
        lost: list[NodeId] = []
        loop, limit = asyncio.get_running_loop(), asyncio.timeout(None)

        def collect(node: NodeId, response: AcceptorResponse | None) -> bool:
            if response is not None:
                held[node] = response
                if not response.granted and limit.when() is None:
                    limit.reschedule(loop.time() + REFUSED_S)
            (granted if response is not None and response.granted else lost).append(node)
            return quorum.reached(granted, sets) or quorum.hopeless(lost, sets)

        with suppress(TimeoutError):
            async with limit:
                await self._poll(sets, ask, collect)
        return held

    async def ask_unanimous(
        self, sets: QuorumSets, ask: AcceptorRequest
    ) -> dict[NodeId, AcceptorResponse]:
        """Collect responses until one does not grant the request, for at most UNANIMITY_S."""
        held: dict[NodeId, AcceptorResponse] = {}

        def collect(node: NodeId, response: AcceptorResponse | None) -> bool:
            if response is not None:
                held[node] = response
            return response is None or not response.granted

        done = self._poll(sets, ask, collect)
        # An acceptor that misses this timeout has not granted the request. Every new register needs
        # the timeout, and a bare timer costs a third of `asyncio.timeout`.
        timer = asyncio.get_running_loop().call_later(UNANIMITY_S, _end, done)
        try:
            await done
        finally:
            timer.cancel()
        return held

    async def peek(
        self, sets: QuorumSets, ask: AcceptorRequest, *, hurry: bool = False
    ) -> dict[NodeId, AcceptorResponse]:
        """Collect responses until they show a chosen value, or all have responded or failed.

        With `hurry`, a quorum does not wait for dead acceptors: calls to a lost machine only time
        out. Of five or more acceptors, a majority is asked first: it usually agrees.
        """
        held: dict[NodeId, AcceptorResponse] = {}

        def collect(node: NodeId, response: AcceptorResponse | None) -> bool:
            if response is not None and response.granted:
                held[node] = response
            return is_enough()

        def is_enough() -> bool:
            if quorum.settled(held, sets) is not None:
                return True
            if not (hurry and quorum.reached(held, sets)):
                return False
            alive = self._context.members.alive()
            return all(one in held or one not in alive for one in quorum.acceptors(sets))

        if first := self._majority(sets):
            epoch = self._context.epochs.epoch
            with suppress(TimeoutError):
                async with asyncio.timeout(self._context.config.hedge_s):
                    await self._poll((first,), ask, collect)
            if is_enough():
                return held
            if epoch != self._context.epochs.epoch:
                raise StaleEpoch
        rest = tuple(node for node in quorum.acceptors(sets) if node not in held)
        await self._poll((rest,), ask, collect)
        return held

    def _majority(self, sets: QuorumSets) -> tuple[NodeId, ...]:
        """The living acceptors to ask first, this node if possible; none if that saves little."""
        if len(sets) > 1 or len(sets[0]) < MAJORITY_FIRST_FROM:
            return ()
        alive, me = self._context.members.alive(), self._context.me
        living = sorted((node for node in sets[0] if node in alive), key=lambda node: node != me)
        return tuple(living[: len(sets[0]) // 2 + 1])

    def _poll(
        self, sets: QuorumSets, ask: AcceptorRequest, collect: _Collect
    ) -> asyncio.Future[None]:
        """Ask all acceptors; done when `collect` has enough, or all of them responded or failed."""
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        all_nodes = quorum.acceptors(sets)
        missing = len(all_nodes)

        def on_response(node: NodeId, future: asyncio.Future[AcceptorResponse]) -> None:
            nonlocal missing
            missing -= 1
            failure = True if future.cancelled() else future.exception()
            if done.done():
                return
            if isinstance(failure, StaleEpoch):
                done.set_exception(failure)
            elif collect(node, None if failure else future.result()) or not missing:
                done.set_result(None)

        for node in all_nodes:
            request = (self._context.epochs.epoch, ask)
            self._batcher.ask(node, request).add_done_callback(partial(on_response, node))
        return done

    async def _send(
        self, node: NodeId, requests: Sequence[_EpochRequest]
    ) -> Sequence[AcceptorResponse]:
        epoch = self._context.epochs.epoch
        if any(asked_in != epoch for asked_in, _ in requests):
            raise StaleEpoch
        asks = tuple(ask for _, ask in requests)
        if node == self._context.me:
            async with asyncio.timeout(self._timeout_s):
                return await self._rows.respond(asks)
        held = await self._context.epochs.call(
            node, ACCEPT, AcceptorRequests(asks), timeout_s=self._timeout_s, epoch=epoch
        )
        return held.items


def _end(done: asyncio.Future[None]) -> None:
    if not done.done():
        done.set_result(None)


def _size(request: _EpochRequest) -> int:
    _, ask = request
    return len(ask.value) if isinstance(ask, Accept) else 0
