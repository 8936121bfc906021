"""Sending operations to the proposer of a register, and reading by quorum.

Works on every node of the cluster. Operations go to the first reachable replica, so that one
proposer batches them; when it fails they go to the next. Repeating an operation is safe, since the
register recognises its session and sequence number.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.layout.cache import QuorumSets
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.layout.layout import Layout
from peerdisco_dht.ports import NodeId
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.acceptors import Acceptors
from peerdisco_dht.registers.batching import Batcher
from peerdisco_dht.registers.messages import (
    Operation,
    OperationResponse,
    Peek,
    RegisterValue,
    Result,
    Submit,
    SubmitResponse,
    Submits,
)
from peerdisco_dht.registers.proposer import TIMEOUT_SHARE, Proposer, is_late
from peerdisco_dht.registers.service import SUBMIT
from peerdisco_dht.registers.value import READ

CALLS_MAX = 4
"""Calls to one proposer at the same time; further operations share the next ones."""
PAUSE_S = 0.05
"""Longest pause before all replicas are tried again."""
BACKLOG_TIMEOUTS = 2
"""For so many timeouts of an operation, a node that is back after days sends no changes."""
AWAY = "this node was away for long, and a change through it may be outdated; retry"


class Router:
    """Reaches registers from any node: writes through a proposer, reads from the acceptors."""

    def __init__(self, context: StorageContext, proposer: Proposer, acceptors: Acceptors) -> None:
        self._context = context
        self._proposer = proposer
        self._acceptors = acceptors
        self._batcher: Batcher[Submit, SubmitResponse] = Batcher(
            self._send, _size, context.background, CALLS_MAX
        )
        self._session = context.unique()
        self._sequence = 0
        self._epoch = context.layouts.epoch
        self._backlog_until = 0.0
        context.layouts.subscribe(self._on_layout)

    def _on_layout(self, layout: Layout) -> None:
        """Distrust requests that may have waited in the sockets while this node stood still."""
        if 0 < self._epoch <= layout.forgetting.before:
            backlog_s = BACKLOG_TIMEOUTS * self._context.config.operation_timeout_s
            self._backlog_until = asyncio.get_running_loop().time() + backlog_s
        self._epoch = layout.epoch

    def numbered(self, action: bytes, at: int = 0) -> Operation:
        """An operation of this node's own session, which is applied at most once."""
        self._sequence += 1
        return Operation(action, self._session, self._sequence, at)

    async def submit(
        self,
        name: str,
        operation: Operation,
        timeout_s: float | None = None,
        *,
        is_sole: bool = False,
    ) -> OperationResponse:
        """Perform an operation; raises Unavailable when no proposer could in time.

        `is_sole` says that other nodes hardly ever write the register at the same time. There is
        nothing to batch then, and a replica saves a call by proposing itself.
        """
        if operation.action == READ:
            return await self._submit(name, operation, timeout_s)
        if asyncio.get_running_loop().time() < self._backlog_until:
            raise Unavailable(f"{name}: {AWAY}")
        operation = replace(operation, epoch=self._epoch)
        response = await self._submit(name, operation, timeout_s, is_sole=is_sole)
        is_forgotten = response.result is Result.FORGOTTEN
        if is_forgotten and is_late(operation, self._context.layouts.layout.forgetting):
            raise Unavailable(f"{name}: {AWAY}", unknown=True)
        return response

    async def _submit(
        self, name: str, operation: Operation, timeout_s: float | None, *, is_sole: bool = False
    ) -> OperationResponse:
        request = Submit(name, (operation,))
        failures: list[str] = []
        try:
            async with asyncio.timeout(timeout_s or self._context.config.operation_timeout_s):
                while True:
                    epoch = self._context.layouts.epoch
                    order = self._order(name)
                    if is_sole:
                        order.sort(key=self._context.me.__ne__)
                    for node in order:
                        responses = await self._try(node, request, failures)
                        if responses is not None:
                            return responses[0]
                        if self._context.layouts.epoch != epoch:
                            break
                    await asyncio.sleep(self._context.rng.uniform(0, PAUSE_S))
        except TimeoutError:
            reason = failures[-1] if failures else "no response in time"
            raise Unavailable(f"{name}: {reason}", unknown=True) from None

    async def _try(
        self, node: NodeId, request: Submit, failures: list[str]
    ) -> tuple[OperationResponse, ...] | None:
        """Submit to one proposer; return its responses, or add the reason to `failures`."""
        try:
            # A direct call saves a fifth of the CPU time of a batched one.
            if node == self._context.me:
                async with asyncio.timeout(TIMEOUT_SHARE * self._context.config.call_timeout_s):
                    return await self._proposer.submit(request.name, request.operations)
            responses = await self._batcher.ask(node, request)
        except StaleEpoch:
            return None
        except (OSError, BadMessage, Unavailable) as error:
            if not self._context.background.is_running:
                raise Unavailable("the storage is not running", unknown=True) from error
            failures.append(f"{node}: {str(error) or 'timed out'}")
        else:
            if not responses.unavailable:
                return responses.items
            failures.append(f"{node}: {responses.unavailable}")
        del failures[:-1]
        return None

    async def _send(self, node: NodeId, requests: Sequence[Submit]) -> Sequence[SubmitResponse]:
        submits, timeout_s = Submits(tuple(requests)), self._context.config.call_timeout_s
        return (await self._context.epochs.call(node, SUBMIT, submits, timeout_s=timeout_s)).items

    def _order(self, name: str) -> list[NodeId]:
        """Replicas to try: those that seem alive, or all when none does."""
        replica_set = self._context.layouts.register_set(partition_of_name(name))
        if not replica_set:
            raise Unavailable("this node has not received the storage layout yet")
        alive = self._context.members.alive()
        return [node for node in replica_set if node in alive] or list(replica_set)

    async def read(self, name: str) -> RegisterValue:
        """Read the newest value, linearizably; its version is 0 when nothing was ever written.

        One round trip when a majority agrees already, else a round of the proposer. If no majority
        responds, that round has a short timeout: the reader can retry, and another replica, which
        may reach the others, would have responded by then.
        """
        sets, timeout_s = self._sets(name), None
        try:
            held = await self._acceptors.peek(sets, Peek(name), hurry=True)
        except StaleEpoch:
            pass
        else:
            if (chosen := quorum.settled(held, sets)) is not None:
                return _value(name, chosen.value)
            if not quorum.reached(held, sets):
                timeout_s = self._context.config.call_timeout_s
        response = await self.submit(name, Operation(READ), timeout_s)
        return _value(name, response.output)

    async def read_stale(self, name: str) -> RegisterValue:
        """Read the newest value among the replicas that respond, without a quorum.

        It may be old, or contain a write that was never acknowledged and may still be undone.
        Raises Unavailable when no replica responds.
        """
        sets = self._sets(name)
        try:
            held = await self._acceptors.peek(sets, Peek(name))
        except StaleEpoch as error:
            raise Unavailable("the storage layout is changing") from error
        if not held:
            raise Unavailable(f"no replica of {name} responds")
        return _value(name, quorum.newest(held).value)

    def _sets(self, name: str) -> QuorumSets:
        """A register's quorum sets; raises Unavailable while this node has no layout."""
        sets = self._context.layouts.quorum_sets(partition_of_name(name))
        if not sets[0]:
            raise Unavailable("this node has not received the storage layout yet")
        return sets


def _size(request: Submit) -> int:
    return sum(len(operation.action) for operation in request.operations)


def _value(name: str, data: bytes) -> RegisterValue:
    try:
        return decode(data, RegisterValue) if data else RegisterValue()
    except BadMessage as error:
        raise Unavailable(f"cannot decode the value of {name}: {error}") from error
