"""`Acceptors`: sends a request to a register's acceptors, and waits until the result is decided.

Requests that are still in flight when a quorum has responded continue in the background, so that
the remaining acceptors receive the value too. Requests for different registers share remote calls
and disk syncs (see `batching.py`).

The replica set depends on the layout. A request is therefore sent in the epoch in which its replica
set was determined, or not at all.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from peerdisco_common.background import loop_time, try_set_result
from peerdisco_dht.calls import Method, complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.layout.cache import QuorumSets
from peerdisco_dht.layout.epochs import EpochRpc, StaleEpoch
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.batching import Batcher
from peerdisco_dht.registers.messages import (
    Accept,
    AcceptorRequest,
    AcceptorRequests,
    AcceptorResponse,
    AcceptorResponses,
    Peek,
)
from peerdisco_dht.registers.rows import AcceptorRows

ACCEPT = Method("dht/register/accept", AcceptorRequests, AcceptorResponses)
CALLS_MAX = 2
"""Maximum concurrent calls to one acceptor: one that is being synced, and one in transit."""
MAJORITY_FIRST_FROM = 5
"""With this many replicas or more, a read first asks only a majority, which saves two calls."""
UNANIMITY_S = 1.0
"""How long a round that needs all acceptors waits for the slowest one."""
REFUSED_S = 0.25
"""How long a round waits for the other acceptors after one has refused.

A retry with a higher ballot can succeed without an unresponsive acceptor, whereas waiting for that
acceptor would outlast the caller's timeout.
"""

type _EpochRequest = tuple[int, AcceptorRequest]
"""A request, and the epoch in which it must be sent."""
type _Collect = Callable[[NodeId, AcceptorResponse | None], bool]
"""Receives an acceptor's response, or None if the call failed. Returns True to stop waiting."""


class Acceptors:
    """Sends Paxos requests to the nodes that store a replicated key, and collects the responses.

    Requests for this node go directly to `rows`. Every method raises StaleEpoch if the set of
    storage nodes changes before the result is decided.
    """

    def __init__(self, context: StorageContext, rows: AcceptorRows) -> None:
        self._context = context
        self._rows = rows
        self._batcher: Batcher[_EpochRequest, AcceptorResponse] = Batcher(
            self._send, _estimate_size, context.background, CALLS_MAX
        )

    @property
    def timeout_s(self) -> float:
        """The timeout of a call that waits for disks."""
        return self._context.config.call_timeout_s + self._rows.disk_allowance_s

    async def ask(
        self, sets: QuorumSets, request: AcceptorRequest
    ) -> dict[NodeId, AcceptorResponse]:
        """Send `request` to all acceptors, and return the responses received, by node.

        This returns as soon as a quorum has granted the request or has become impossible, and at
        most REFUSED_S seconds after the first refusal.
        """
        responses: dict[NodeId, AcceptorResponse] = {}
        granted: list[NodeId] = []
        lost: list[NodeId] = []
        deadline = asyncio.timeout(None)

        def collect(node: NodeId, response: AcceptorResponse | None) -> bool:
            if response is not None:
                responses[node] = response
                if not response.granted and deadline.when() is None:
                    deadline.reschedule(loop_time() + REFUSED_S)
            if response is not None and response.granted:
                granted.append(node)
            else:
                lost.append(node)
            return quorum.is_reached(granted, sets) or quorum.is_impossible(lost, sets)

        with suppress(TimeoutError):
            async with deadline:
                await self._broadcast(sets, request, collect)
        return responses

    async def ask_unanimous(
        self, sets: QuorumSets, request: AcceptorRequest
    ) -> dict[NodeId, AcceptorResponse]:
        """Send a request that every acceptor must grant, and return the responses received.

        This returns early when an acceptor refuses or fails, or after UNANIMITY_S seconds.
        """
        responses: dict[NodeId, AcceptorResponse] = {}

        def collect(node: NodeId, response: AcceptorResponse | None) -> bool:
            if response is not None:
                responses[node] = response
            return response is None or not response.granted

        done = self._broadcast(sets, request, collect)
        # Every new register needs this timeout, and a bare timer takes a third of the CPU time of
        # `asyncio.timeout`.
        timer = asyncio.get_running_loop().call_later(UNANIMITY_S, try_set_result, done, None)
        try:
            await done
        finally:
            timer.cancel()
        return responses

    async def peek(
        self, sets: QuorumSets, request: AcceptorRequest, *, hurry: bool = False
    ) -> dict[NodeId, AcceptorResponse]:
        """Read a replicated key from its acceptors, and return the successful responses by node.

        This returns when a quorum agrees on a value, or when every acceptor has responded or
        failed. With `hurry`, it does not wait for dead nodes once a quorum has responded.
        """
        responses: dict[NodeId, AcceptorResponse] = {}

        def collect(node: NodeId, response: AcceptorResponse | None) -> bool:
            if response is not None and response.granted:
                responses[node] = response
            return is_enough()

        def is_enough() -> bool:
            if quorum.find_chosen(responses, sets) is not None:
                return True
            if not (hurry and quorum.is_reached(responses, sets)):
                return False
            usable = self._context.members.usable(quorum.list_acceptors(sets))
            return all(node in responses for node in usable)

        # A majority usually agrees, and then the other acceptors need not be asked.
        if majority := self._choose_majority(sets):
            epoch = self._context.epochs.epoch
            with suppress(TimeoutError):
                async with asyncio.timeout(self._context.config.hedge_s):
                    await self._broadcast((majority,), request, collect)
            if is_enough():
                return responses
            if epoch != self._context.epochs.epoch:
                raise StaleEpoch
        remaining = tuple(node for node in quorum.list_acceptors(sets) if node not in responses)
        await self._broadcast((remaining,), request, collect)
        return responses

    def _choose_majority(self, sets: QuorumSets) -> tuple[NodeId, ...]:
        """Return the usable acceptors that a read should ask first, preferring this node.

        The result is empty if the read should ask all acceptors at once.
        """
        if len(sets) > 1 or len(sets[0]) < MAJORITY_FIRST_FROM:
            return ()
        candidates = self._context.members.usable(sets[0])
        candidates.sort(key=lambda node: node != self._context.me)
        return tuple(candidates[: len(sets[0]) // 2 + 1])

    def _broadcast(
        self, sets: QuorumSets, request: AcceptorRequest, collect: _Collect
    ) -> asyncio.Future[None]:
        """Send `request` to all acceptors, and pass each response to `collect`.

        The returned future completes when `collect` returns True, or when all calls have ended.
        """
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        acceptors = quorum.list_acceptors(sets)
        pending = len(acceptors)

        def on_response(node: NodeId, future: asyncio.Future[AcceptorResponse]) -> None:
            nonlocal pending
            pending -= 1
            # Fetch the exception even if it is no longer needed, or asyncio would log it.
            failure = True if future.cancelled() else future.exception()
            if done.done():
                return
            if isinstance(failure, StaleEpoch):
                done.set_exception(failure)
            elif collect(node, None if failure else future.result()) or not pending:
                done.set_result(None)

        for node in acceptors:
            future = self._batcher.ask(node, (self._context.epochs.epoch, request))
            future.add_done_callback(partial(on_response, node))
        return done

    async def _send(
        self, node: NodeId, batch: Sequence[_EpochRequest]
    ) -> Sequence[AcceptorResponse]:
        epoch = self._context.epochs.epoch
        # The layout may have changed while a request was queued, and its replica set with it.
        if any(queued_in != epoch for queued_in, _ in batch):
            raise StaleEpoch
        requests = tuple(request for _, request in batch)
        if node == self._context.me:
            async with asyncio.timeout(self.timeout_s):
                return await self._rows.respond(requests)
        responses = await self._context.epochs.call(
            node, ACCEPT, AcceptorRequests(requests), timeout_s=self.timeout_s, epoch=epoch
        )
        return responses.items


async def fetch_rows(
    epochs: EpochRpc, node: NodeId, names: Sequence[str], timeout_s: float, epoch: int | None = None
) -> dict[str, AcceptorResponse]:
    """Read one acceptor's rows of the named registers in a single call, without changing them."""
    request = AcceptorRequests(tuple(map(Peek, names)))
    reply = await epochs.call(node, ACCEPT, request, timeout_s=timeout_s, epoch=epoch)
    return dict(zip(names, complete(node, reply.items, names), strict=True))


def _estimate_size(queued: _EpochRequest) -> int:
    _, request = queued
    return len(request.value) if isinstance(request, Accept) else 0
