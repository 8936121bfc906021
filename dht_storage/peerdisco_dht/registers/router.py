"""`Router`: reads and writes registers from any node of the cluster.

A write goes to the register's first reachable replica, so that one proposer can batch the writes of
all nodes. If that replica fails, the write goes to the next. Repeating a write is safe, because the
register recognizes its session and sequence number. A read usually needs no proposer, and asks the
acceptors directly.
"""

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
"""Maximum concurrent calls to one proposer. Further operations wait, and share the next call."""
PAUSE_S = 0.05
"""The longest pause before all replicas are tried again."""
BACKLOG_TIMEOUTS = 2
"""A node that resumes after days refuses writes for this multiple of the operation timeout."""
AWAY = "this node was disconnected for a long time, so a change through it may be outdated; retry"


class Router:
    """Reads and writes any key of the replicated store, by contacting the nodes that hold it."""

    def __init__(self, context: StorageContext, proposer: Proposer, acceptors: Acceptors) -> None:
        self._context = context
        self._proposer = proposer
        self._acceptors = acceptors
        self._batcher: Batcher[Submit, SubmitResponse] = Batcher(
            self._send, _estimate_size, context.background, CALLS_MAX
        )
        self._session = context.make_unique_name()
        self._sequence = 0
        self._epoch = context.layouts.epoch
        self._refuse_writes_until = 0.0
        context.layouts.subscribe(self._on_layout)

    def _on_layout(self, layout: Layout) -> None:
        # A node that was suspended for days may find old client requests in its sockets. A client
        # may have repeated such a request elsewhere, on a register that has been erased since. The
        # request would get the new epoch here and be applied again, so refuse writes for a while.
        if 0 < self._epoch <= layout.forgetting.before:
            backlog_s = BACKLOG_TIMEOUTS * self._context.config.operation_timeout_s
            self._refuse_writes_until = asyncio.get_running_loop().time() + backlog_s
        self._epoch = layout.epoch

    def make_operation(self, action: bytes, at: int = 0) -> Operation:
        """Wrap `action` in an operation with a unique ID, so that it is applied at most once.

        `at` is the current wall time in seconds. Replicas use it to decide when to forget this
        node's IDs.
        """
        self._sequence += 1
        return Operation(action=action, session=self._session, sequence=self._sequence, at=at)

    async def submit(
        self,
        name: str,
        operation: Operation,
        timeout_s: float | None = None,
        *,
        is_sole: bool = False,
    ) -> OperationResponse:
        """Commit an operation on a replicated key, and return its result.

        Operations are normally forwarded to the key's first replica, which batches them. Set
        `is_sole` if other nodes rarely write the key at the same time. This node then commits the
        operation itself if it is a replica, which saves a call.

        Raises Unavailable if no replica could commit the operation in time.
        """
        if operation.action == READ:
            return await self._submit(name, operation, timeout_s)
        if asyncio.get_running_loop().time() < self._refuse_writes_until:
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
        """Try a key's replicas in turn, until one commits the operation or time runs out."""
        request = Submit(name, (operation,))
        last_failure = "no response in time"
        try:
            async with asyncio.timeout(timeout_s or self._context.config.operation_timeout_s):
                while True:
                    epoch = self._context.layouts.epoch
                    proposers = self._list_proposers(name)
                    if is_sole:
                        proposers.sort(key=lambda node: node != self._context.me)
                    for node in proposers:
                        try:
                            response = await self._submit_to(node, request)
                        except StaleEpoch:
                            pass
                        else:
                            if not response.unavailable:
                                return response.items[0]
                            last_failure = f"{node}: {response.unavailable}"
                        if self._context.layouts.epoch != epoch:
                            break  # The register may have other replicas now.
                    await asyncio.sleep(self._context.rng.uniform(0, PAUSE_S))
        except TimeoutError:
            raise Unavailable(f"{name}: {last_failure}", unknown=True) from None

    async def _submit_to(self, node: NodeId, request: Submit) -> SubmitResponse:
        """Ask one node to commit a request. A failed call is returned as an error response."""
        try:
            # A direct call saves a fifth of the CPU time of a batched one.
            if node == self._context.me:
                async with asyncio.timeout(TIMEOUT_SHARE * self._acceptors.timeout_s):
                    results = await self._proposer.submit(request.name, request.operations)
                return SubmitResponse(items=results)
            return await self._batcher.ask(node, request)
        except (OSError, BadMessage, Unavailable) as error:
            if not self._context.background.is_running:
                raise Unavailable("the storage is not running", unknown=True) from error
            return SubmitResponse(unavailable=str(error) or "timed out")

    async def _send(self, node: NodeId, requests: Sequence[Submit]) -> Sequence[SubmitResponse]:
        responses = await self._context.epochs.call(
            node, SUBMIT, Submits(tuple(requests)), timeout_s=self._acceptors.timeout_s
        )
        return responses.items

    def _list_proposers(self, name: str) -> list[NodeId]:
        """Return a key's live replicas, the usable ones first, or all if none seems alive."""
        replica_set = self._context.layouts.register_set(partition_of_name(name))
        if not replica_set:
            raise Unavailable("this node has not received the storage layout yet")
        members = self._context.members
        alive = members.alive()
        live = (node for node in replica_set if node in alive)
        return list(dict.fromkeys((*members.usable(replica_set), *live)) or replica_set)

    async def read(self, name: str) -> RegisterValue:
        """Return the current value of a replicated key, with a linearizable read.

        The version is 0 if the key was never written. Raises Unavailable without a quorum.
        """
        sets = self._get_quorum_sets(name)
        timeout_s = None
        try:
            responses = await self._acceptors.peek(sets, Peek(name), hurry=True)
        except StaleEpoch:
            pass
        else:
            chosen = quorum.find_chosen(responses, sets)
            if chosen is not None:
                return _decode(name, chosen.value)
            if not quorum.is_reached(responses, sets):
                # A replica that can reach the others will respond quickly. Otherwise it is better
                # to fail early, because a read can always be retried.
                timeout_s = self._context.config.call_timeout_s
        # The newest value may be on a minority only, where a later read could miss it. A full round
        # commits the value before it is returned.
        response = await self.submit(name, Operation(READ), timeout_s)
        return _decode(name, response.output)

    async def read_stale(self, name: str) -> RegisterValue:
        """Return the newest value among the replicas that respond, without requiring a quorum.

        The value may be outdated, or contain a write that was never acknowledged and may still be
        undone. Raises Unavailable if no replica responds.
        """
        sets = self._get_quorum_sets(name)
        try:
            responses = await self._acceptors.peek(sets, Peek(name))
        except StaleEpoch as error:
            raise Unavailable("the storage layout is changing") from error
        if not responses:
            raise Unavailable(f"no replica of {name} responds")
        return _decode(name, quorum.find_newest(responses).value)

    def _get_quorum_sets(self, name: str) -> QuorumSets:
        sets = self._context.layouts.quorum_sets(partition_of_name(name))
        if not sets[0]:
            raise Unavailable("this node has not received the storage layout yet")
        return sets


def _estimate_size(request: Submit) -> int:
    return sum(len(operation.action) for operation in request.operations)


def _decode(name: str, data: bytes) -> RegisterValue:
    try:
        return decode(data, RegisterValue) if data else RegisterValue()
    except BadMessage as error:
        raise Unavailable(f"cannot decode the value of {name}: {error}") from error
