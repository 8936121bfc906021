"""`Proposer`: commits operations on registers with CASPaxos (Rystsov, 2018).

Theory of operation
-------------------

Every replica of a register is an *acceptor*, and stores a promised ballot, an accepted ballot and a
value. A *ballot* is a round number together with the proposer's node ID. A round has two phases:

1. Prepare. The proposer asks the acceptors to promise that they will refuse lower ballots. Each one
   reports what it accepted last. Once a majority has promised, the proposer takes the value with
   the highest ballot.
2. Accept. The proposer applies the operations to that value, and sends the result to the acceptors.
   The result is *chosen*, or committed, when a majority has stored it.

Any two majorities share an acceptor. A later round therefore either finds the chosen value and
builds on it, or has made that acceptor refuse the earlier round. So any node may propose at any
time, and no committed write is lost.

For speed, all nodes send a register's operations to its first reachable replica, which commits
everything that arrived during one round as the next batch. An Accept also asks for a promise of the
proposer's next ballot, so the next batch skips phase one and costs one round trip and one sync. The
first batch of a new register costs the same (see round 0 in `acceptor.py`).

A worked example
----------------

The nodes a, b and c are the acceptors of a tag. "2a" is the ballot of round 2 from node a.

    a creates the tag   Accept(round 0, [x], next 1a)   a, b and c accept: [x] is chosen
    a appends y         Accept(1a, [x y], next 2a)      a and b accept: [x y] is chosen
    a is cut off before it can respond, so the sender retries its append through c.
    c has no promise    Prepare(1c)                     b refuses, because it has promised 2a
    c tries again       Prepare(3c)                     b reports [x y] at 1a, c reports [x]
    c builds on [x y]   Accept(3c, [x y], next 4c)      b and c accept: the append has succeeded
    a returns, with z   Accept(2a, [x y z], next 3a)    b and c refuse, so a must prepare again

Node c does not append y twice, because the value also records which operations it contains
(`value.py`).
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from peerdisco_common.background import try_set_result
from peerdisco_common.codec import BadMessage
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.keys import partition_of_name
from peerdisco_dht.layout.cache import QuorumSets
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.layout.layout import Forgetting
from peerdisco_dht.registers import quorum
from peerdisco_dht.registers.acceptors import Acceptors
from peerdisco_dht.registers.messages import (
    Accept,
    Ballot,
    Operation,
    OperationResponse,
    Peek,
    Prepare,
    Result,
    Submit,
    SubmitResponse,
)
from peerdisco_dht.registers.rows import AcceptorRows, row_key
from peerdisco_dht.registers.value import DecodedValue, Kind, decode_value, encode_value, perform

BATCH_MAX = 256
"""Maximum number of operations that share a round."""
WAITING_MAX = 4096
"""Maximum number of operations that may wait for one register. Further ones are refused."""
ROUNDS_MAX = 12
"""A batch fails as unavailable after this many rounds."""
BACKOFF_S = 0.004
"""The unit of the random pause after losing a round to another proposer: about one round trip."""
SILENCE_BACKOFF_S = 0.1
"""The unit of the pause after a round in which too few acceptors responded.

An immediate retry would only cost another disk sync and more failed connections.
"""
SILENCE_BACKOFF_S_MAX = 0.5
NO_UNANIMITY_S = 5.0
"""How long the proposer avoids round 0 after an acceptor has failed to respond in such a round."""
TIMEOUT_SHARE = 0.75
"""The fraction of a caller's timeout after which a pending operation is reported as unknown."""
PROMISES_MAX = 4096
PROMISES_BYTES_MAX = 32 << 20
"""Maximum encoded size of the cached values. Decoded, they take several times as much memory."""
NEVER_WRITTEN = DecodedValue(version=0, content=None, sessions=())

type KindOf = Callable[[str], Kind]
"""Returns the kind of the register with a given name, or raises BadMessage for an unknown kind."""
type Observe = Callable[[str, object | None], None]
"""Receives a register's name and new content after each committed batch."""

type _Outcome = asyncio.Future[tuple[OperationResponse, ...]]


class _TooFewReachable(Exception):
    """A Paxos round failed because too few acceptors responded, although none refused."""


class _Submission(NamedTuple):
    operations: tuple[Operation, ...]
    outcome: _Outcome


class _Queue(msgspec.Struct):
    waiting: deque[_Submission] = msgspec.field(default_factory=deque)
    operation_count: int = 0


class Proposer:
    """Commits operations on replicated keys with Paxos. Operations on one key are batched.

    Args:
        rows: This node's acceptor state, which is used to guess whether a key is new.
        kind_of: Returns the rules that apply to the key with a given name.
        observe: Called with a key's name and content after each commit.
    """

    def __init__(
        self,
        context: StorageContext,
        acceptors: Acceptors,
        rows: AcceptorRows,
        kind_of: KindOf,
        observe: Observe,
    ) -> None:
        self._context = context
        self._acceptors = acceptors
        self._rows = rows
        self._session = context.make_unique_name()
        self._kind_of = kind_of
        self._observe = observe
        self._queues: dict[str, _Queue] = {}
        self._promises = PromiseCache()
        self._round_0_count = 0
        self._avoid_round_0_until = 0.0

    async def submit(
        self, name: str, operations: Sequence[Operation]
    ) -> tuple[OperationResponse, ...]:
        """Apply `operations` to a key, in order and in one Paxos round, and return their results.

        Raises:
            Unavailable: No quorum was reached. The operations may still have taken effect.
            BadMessage: `name` is not a valid name for a key.
        """
        return await self._enqueue(name, operations)

    async def respond(
        self, requests: Sequence[Submit], timeout_s: float
    ) -> tuple[SubmitResponse, ...]:
        """Commit a peer's requests concurrently, and return a result or an error for each.

        A request that is still pending after `timeout_s` seconds is reported as timed out, so that
        one slow key does not hold up the other responses.
        """
        outcomes: list[_Outcome | SubmitResponse] = []
        for request in requests:
            try:
                outcomes.append(self._enqueue(request.name, request.operations))
            except (Unavailable, BadMessage) as error:
                outcomes.append(SubmitResponse(unavailable=str(error)))
        pending = [outcome for outcome in outcomes if isinstance(outcome, asyncio.Future)]
        try:
            if pending:
                await asyncio.wait(pending, timeout=timeout_s)
            return tuple(map(_to_response, outcomes))
        finally:
            for outcome in pending:
                outcome.cancel()

    def drop_promises(self) -> None:
        """Forget the cached Paxos promises, because acceptors are about to erase deleted keys."""
        self._promises = PromiseCache()

    def _enqueue(self, name: str, operations: Sequence[Operation]) -> _Outcome:
        """Queue operations for a key's next Paxos round, and return a future of their results."""
        # Both calls raise BadMessage for an invalid name, which must not reach the background task.
        self._kind_of(name)
        row_key(name)
        is_idle = name not in self._queues
        queue = _Queue() if is_idle else self._queues[name]
        if queue.operation_count + len(operations) > WAITING_MAX:
            raise Unavailable(f"too many pending operations on {name} (limit {WAITING_MAX})")
        outcome: _Outcome = asyncio.get_running_loop().create_future()
        queue.waiting.append(_Submission(tuple(operations), outcome))
        queue.operation_count += len(operations)
        if is_idle:
            task = self._context.background.start(self._drain(name, queue))
            self._queues[name] = queue
            # A task that is cancelled before its first step runs no `finally`.
            task.add_done_callback(lambda _: self._close_queue(name, queue, ()))
        return outcome

    async def _drain(self, name: str, queue: _Queue) -> None:
        """Commit one batch of operations after another, until the key's queue is empty."""
        batch: list[_Submission] = []
        try:
            while queue.waiting:
                batch = _take_batch(queue)
                operations = [operation for submitted, _ in batch for operation in submitted]
                try:
                    responses = iter(await self._commit(name, operations))
                except Unavailable as error:
                    for _, outcome in batch:
                        _fail(outcome, str(error), unknown=error.unknown)
                    continue
                for submitted, outcome in batch:
                    try_set_result(outcome, tuple(next(responses) for _ in submitted))
        finally:
            self._close_queue(name, queue, batch)

    def _close_queue(self, name: str, queue: _Queue, batch: Sequence[_Submission]) -> None:
        """Remove a key's queue of operations, and fail any operations that have no result yet."""
        if self._queues.get(name) is not queue:
            return
        del self._queues[name]
        for _, outcome in (*batch, *queue.waiting):
            _fail(outcome, "the storage is stopping", unknown=True)

    async def _commit(self, name: str, operations: Sequence[Operation]) -> list[OperationResponse]:
        """Run Paxos rounds until a batch of operations is committed, and return their results.

        Raises Unavailable after ROUNDS_MAX failed rounds.
        """
        kind = self._kind_of(name)
        partition = partition_of_name(name)
        # Once an Accept has been sent, a failure no longer proves that nothing was written. Another
        # proposer may find the value on a single acceptor, and commit it.
        was_proposed = False
        highest_round = 0
        for attempt in range(ROUNDS_MAX):
            sets = self._context.layouts.quorum_sets(partition)
            try:
                promise = self._promises.take(name)
                if promise is None and attempt == 0 and self._seems_new(name, sets):
                    promise = self._make_round_0_promise(sets)
                elif promise is None or not self._is_valid(promise, partition):
                    highest_round, promise = await self._prepare(name, kind, sets, highest_round)
                # The layout may have changed during phase one.
                if promise is not None and self._is_valid(promise, partition):
                    forgetting = self._context.layouts.layout.forgetting
                    value, responses = _perform_all(promise.value, operations, kind, forgetting)
                    was_proposed = True
                    highest_round = promise.ballot.round + 1
                    if await self._accept(name, kind, promise, value):
                        self._observe(name, value.content)
                        return responses
                    if promise.ballot.round == 0:
                        continue  # Round 0 was only a guess, so run phase one without a pause.
            except StaleEpoch:
                continue
            except _TooFewReachable:
                pause_s = min(SILENCE_BACKOFF_S * (attempt + 1), SILENCE_BACKOFF_S_MAX)
                await asyncio.sleep(self._context.rng.uniform(0.5, 1) * pause_s)
            else:
                # Without a random pause, two proposers could outbid each other forever.
                await asyncio.sleep(self._context.rng.uniform(0, BACKOFF_S * (attempt + 1)))
        raise Unavailable(
            f"no quorum for {name} among the replica sets {sets}", unknown=was_proposed
        )

    def _is_valid(self, promise: Promise, partition: int) -> bool:
        """Return True if a cached Paxos promise can still be used for the key's next write.

        The promise is void if the key's acceptors have changed, or may have erased the key since.
        """
        layouts = self._context.layouts
        # Removing a tombstone erases the acceptors' promises. Using an older promise afterwards
        # could overwrite a new register of the same name.
        is_recent = promise.epoch > layouts.layout.forgetting.epoch
        return is_recent and promise.sets == layouts.quorum_sets(partition)

    def _seems_new(self, name: str, sets: QuorumSets) -> bool:
        """Guess whether a key is new, so that it can be created without phase one of Paxos.

        A wrong guess is safe, and costs one round trip. Round 0 needs every acceptor, so it is not
        tried while an acceptor is down.
        """
        return (
            len(sets) == 1
            and self._context.me in sets[0]
            and asyncio.get_running_loop().time() >= self._avoid_round_0_until
            and self._are_all_usable(sets[0])
            and self._rows.is_blank(name)
        )

    def _are_all_usable(self, nodes: Sequence[str]) -> bool:
        return set(nodes).issubset(self._context.members.usable())

    def _make_round_0_promise(self, sets: QuorumSets) -> Promise:
        """Return a Paxos promise for creating a new key, without asking any acceptor.

        The promise is for round 0. No earlier round exists, so phase one could not find any value.
        """
        epoch = self._context.layouts.epoch
        # Equal ballots must mean equal values, so every proposal gets a unique name.
        self._round_0_count += 1
        # The name begins with the epoch, so that a chosen value outranks failed proposals that were
        # left on an earlier replica set. The caller proposes it without an await in between, and
        # thus in this epoch. The tilde sorts after names that were made without an epoch.
        proposal = f"~{epoch:016d}/{self._session}/{self._round_0_count}"
        return Promise(sets=sets, ballot=Ballot(0, proposal), value=NEVER_WRITTEN, epoch=epoch)

    async def _prepare(
        self, name: str, kind: Kind, sets: QuorumSets, highest_round: int
    ) -> tuple[int, Promise | None]:
        """Run phase one of Paxos with a ballot just above `highest_round`.

        Returns the highest round number seen so far, and the quorum's promise. The promise is None
        if the ballot was too low.
        """
        ballot = Ballot(highest_round + 1, self._context.me)
        epoch = self._context.layouts.epoch
        responses = await self._acceptors.ask(sets, Prepare(name, ballot))
        promised_rounds = [response.promised.round for response in responses.values()]
        highest_round = max([ballot.round, *promised_rounds])
        granted = {node: response for node, response in responses.items() if response.granted}
        if not quorum.is_reached(granted, sets):
            if len(granted) == len(responses):
                raise _TooFewReachable
            return highest_round, None
        if quorum.is_disputed(granted):
            # A disk has corrupted the newest value. Other acceptors may have an intact copy.
            others = await self._acceptors.peek(sets, Peek(name))
            newest = quorum.find_newest(granted).accepted
            granted |= {node: other for node, other in others.items() if other.accepted == newest}
        try:
            value = decode_value(quorum.find_newest(granted).value, kind)
        except BadMessage as error:
            raise Unavailable(f"cannot decode the value of {name}: {error}") from error
        return highest_round, Promise(sets=sets, ballot=ballot, value=value, epoch=epoch)

    async def _accept(self, name: str, kind: Kind, promise: Promise, value: DecodedValue) -> bool:
        """Run phase two of Paxos, and return True if `value` was committed.

        On success, the acceptors' promise of the next ballot is cached for the next batch.
        """
        upcoming = Ballot(promise.ballot.round + 1, self._context.me)
        encoded = encode_value(value, kind)
        is_hidden = value.content is not None and kind.is_hidden(value.content)
        request = Accept(
            name=name,
            ballot=promise.ballot,
            value=encoded,
            upcoming=upcoming,
            listed=value.content is not None and not is_hidden,
            hidden=is_hidden,
        )
        if promise.ballot.round == 0:
            is_chosen = await self._accept_unanimously(promise.sets, request)
        else:
            is_chosen = await self._accept_by_majority(promise.sets, request)
        if not is_chosen:
            return False
        next_promise = Promise(
            sets=promise.sets, ballot=upcoming, value=value, size=len(encoded), epoch=promise.epoch
        )
        self._promises.keep(name, next_promise)
        return True

    async def _accept_unanimously(self, sets: QuorumSets, request: Accept) -> bool:
        responses = await self._acceptors.ask_unanimous(sets, request)
        granted = [node for node, response in responses.items() if response.granted]
        if quorum.is_unanimous(granted, sets):
            return True
        if len(granted) == len(responses):
            # Nobody refused, so an acceptor is unreachable and would delay every new register.
            self._avoid_round_0_until = asyncio.get_running_loop().time() + NO_UNANIMITY_S
        return False

    async def _accept_by_majority(self, sets: QuorumSets, request: Accept) -> bool:
        responses = await self._acceptors.ask(sets, request)
        granted = [node for node, response in responses.items() if response.granted]
        if quorum.is_reached(granted, sets):
            return True
        if len(granted) == len(responses):
            raise _TooFewReachable
        return False


def _take_batch(queue: _Queue) -> list[_Submission]:
    """Take the next batch of submissions for one Paxos round from the queue.

    The batch contains the oldest submissions that fit into a round, and always at least one.
    """
    batch = [queue.waiting.popleft()]
    size = len(batch[0].operations)
    while queue.waiting and size + len(queue.waiting[0].operations) <= BATCH_MAX:
        batch.append(queue.waiting.popleft())
        size += len(batch[-1].operations)
    queue.operation_count -= size
    return batch


def _perform_all(
    value: DecodedValue, operations: Sequence[Operation], kind: Kind, forgetting: Forgetting
) -> tuple[DecodedValue, list[OperationResponse]]:
    """Apply `operations` to `value` in order, and return the new value and their results."""
    if value.content is None:
        # The name may have belonged to a register whose tombstone is gone. Reusing that register's
        # version numbers would let an old conditional write succeed.
        value = DecodedValue(
            version=max(value.version, kind.first_version(forgetting.version)),
            content=None,
            sessions=value.sessions,
        )
    responses = []
    for operation in operations:
        if is_late(operation, forgetting):
            responses.append(OperationResponse(Result.FORGOTTEN, version=0))
            continue
        value, response = perform(value, operation, kind)
        responses.append(response)
    return value, responses


def is_late(operation: Operation, forgetting: Forgetting) -> bool:
    """Return True if an operation is too old to be applied safely.

    An earlier attempt may have been applied to a key that has since been deleted and erased. No
    record of that attempt would remain, so the operation could take effect twice.
    """
    return 0 < operation.epoch <= forgetting.before


def _fail(outcome: _Outcome, reason: str, *, unknown: bool) -> None:
    if not outcome.done():
        outcome.set_exception(Unavailable(reason, unknown=unknown))
        outcome.exception()  # If the caller is gone, asyncio would log an unretrieved exception.


def _to_response(outcome: _Outcome | SubmitResponse) -> SubmitResponse:
    if isinstance(outcome, SubmitResponse):
        return outcome
    if not outcome.done():
        return SubmitResponse(unavailable="timed out; the outcome is unknown")
    error = outcome.exception()
    if error is not None:
        return SubmitResponse(unavailable=str(error))
    return SubmitResponse(items=outcome.result())


class Promise(msgspec.Struct, frozen=True):
    """The result of Paxos phase one, which entitles this node to propose one value for a key.

    Attributes:
        sets: The groups of acceptors whose majorities have made the promise.
        ballot: The ballot to use for the proposal.
        value: The key's newest value, which the proposal must build on.
        size: The size of the encoded value in bytes.
        epoch: The version of the storage layout when this node first obtained a promise for the
            key.
    """

    sets: QuorumSets
    ballot: Ballot
    value: DecodedValue
    size: int = 0
    epoch: int = 0


class PromiseCache:
    """A least-recently-used cache of Paxos promises, by the name of their key.

    A cached promise lets the next round skip phase one and the decoding of the value. The cache is
    limited by size as well as by count, because the value of a long tag takes megabytes.
    """

    def __init__(self) -> None:
        self._promises: OrderedDict[str, Promise] = OrderedDict()
        self._bytes = 0

    def keep(self, name: str, promise: Promise) -> None:
        """Add a promise, and evict older promises if the cache is over its limits."""
        self.take(name)
        self._promises[name] = promise
        self._bytes += promise.size
        while len(self._promises) > 1 and (
            len(self._promises) > PROMISES_MAX or self._bytes > PROMISES_BYTES_MAX
        ):
            self.take(next(iter(self._promises)))

    def take(self, name: str) -> Promise | None:
        """Remove and return the Paxos promise for a key, or return None if none is cached.

        The promise is removed because a ballot must never be used for two different values.
        """
        promise = self._promises.pop(name, None)
        if promise is not None:
            self._bytes -= promise.size
        return promise
