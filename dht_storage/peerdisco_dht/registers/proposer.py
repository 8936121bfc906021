"""The proposer of CASPaxos for many registers, with batching.

Any node may propose for any register at any time without affecting safety. For speed all nodes send
a register's operations to the same one, the first reachable replica. It applies all that arrived
during a round as one batch, and since its acceptors have promised it the next ballot already
(Rystsov 2018, section 2.2.1), a batch costs one round trip and one sync. So does the first batch of
a new register: see round 0 in `acceptor.py`.

The rules are in `quorum.py` and `value.py`; this module runs the rounds. `service.py` receives
operations, `router.py` sends them.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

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
from peerdisco_dht.registers.value import DecodedValue, Kind, close_value, open_value, perform

BATCH_MAX = 256
"""Operations that share a round."""
WAITING_MAX = 4096
"""Operations that may wait for one register before more are refused."""
ROUNDS_MAX = 12
"""Rounds tried for a batch before it fails as unavailable."""
BACKOFF_S = 0.004
"""Unit of the random pause after a lost round: about a round trip."""
SILENCE_BACKOFF_S = 0.1
"""Unit of the pause after a round with too few responses: no other proposer won it, and
an immediate retry would only cost a sync here and refused connections there."""
SILENCE_BACKOFF_S_MAX = 0.5
NO_UNANIMITY_S = 5.0
"""How long nothing is proposed in round 0 after an acceptor failed to respond there."""
TIMEOUT_SHARE = 0.75
"""The share of a caller's timeout after which an undecided operation is reported as unknown."""
NEVER_WRITTEN = DecodedValue(0, None, ())

KindOf = Callable[[str], Kind]
"""The kind of a register, by its name; raises BadMessage when there is none."""
Observe = Callable[[str, object | None], None]
"""Called with the content of a register after each chosen batch."""

PROMISES_MAX = 4096
PROMISES_BYTES_MAX = 32 << 20
"""The total encoded size of the kept promises; decoded, they take several times as much."""


class _TooFewReachable(Exception):
    """A round failed without a refusal: too few acceptors can be reached."""


_Outcome = asyncio.Future[tuple[OperationResponse, ...]]
_Waiting = tuple[tuple[Operation, ...], _Outcome]
"""Operations and the future of their responses."""


@dataclass(slots=True)
class _Queue:
    waiting: deque[_Waiting] = field(default_factory=deque)
    operations: int = 0


class Proposer:
    """Runs rounds for the registers whose operations were submitted to this node.

    Args:
        rows: This node's acceptor rows, to guess which registers are new.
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
        self._session = context.unique()
        self._kind_of = kind_of
        self._observe = observe
        self._queues: dict[str, _Queue] = {}
        self._promises = Promises()
        self._firsts = 0
        self._no_unanimity_until = 0.0

    async def submit(
        self, name: str, operations: Sequence[Operation]
    ) -> tuple[OperationResponse, ...]:
        """Perform operations on a register, in order, in one round.

        Raises Unavailable when no quorum could be reached; the operations may or may not have
        taken effect then, and BadMessage for a name that no register can have.
        """
        return await self._begin(name, operations)

    async def respond(
        self, requests: Sequence[Submit], timeout_s: float
    ) -> tuple[SubmitResponse, ...]:
        """Perform the requests of a peer; return each one's results, or why there are none.

        Requests that share a call do not wait for each other indefinitely: those that are undecided
        after `timeout_s` are reported as such.
        """
        outcomes: list[_Outcome | SubmitResponse] = []
        for request in requests:
            try:
                outcomes.append(self._begin(request.name, request.operations))
            except (Unavailable, BadMessage) as error:
                outcomes.append(SubmitResponse(unavailable=str(error)))
        begun = [outcome for outcome in outcomes if isinstance(outcome, asyncio.Future)]
        try:
            if begun:
                await asyncio.wait(begun, timeout=timeout_s)
            return tuple(map(_response_of, outcomes))
        finally:
            for outcome in begun:
                outcome.cancel()

    def forget(self) -> None:
        """Free the promises, of which none holds once registers may have been forgotten."""
        self._promises = Promises()

    def _begin(self, name: str, operations: Sequence[Operation]) -> _Outcome:
        """Queue operations for a register's next round; raises Unavailable or BadMessage."""
        self._kind_of(name)
        row_key(name)
        queue = self._queues.get(name)
        idle = queue is None
        queue = queue or _Queue()
        if queue.operations + len(operations) > WAITING_MAX:
            raise Unavailable(f"too many pending operations on {name} (limit {WAITING_MAX})")
        future: _Outcome = asyncio.get_running_loop().create_future()
        queue.waiting.append((tuple(operations), future))
        queue.operations += len(operations)
        if idle:
            task = self._context.background.start(self._drain(name, queue))
            self._queues[name] = queue
            # A task that is cancelled before its first step runs no `finally`.
            task.add_done_callback(lambda _: self._abandon(name, queue, ()))
        return future

    async def _drain(self, name: str, queue: _Queue) -> None:
        """Commit batches until nothing waits."""
        batch: list[_Waiting] = []
        try:
            while queue.waiting:
                batch = _next_batch(queue)
                operations = [operation for each, _ in batch for operation in each]
                try:
                    responses = iter(await self._commit(name, operations))
                except Unavailable as error:
                    for _, future in batch:
                        _fail(future, str(error), unknown=error.unknown)
                    continue
                for each, future in batch:
                    mine = tuple(next(responses) for _ in each)
                    if not future.done():
                        future.set_result(mine)
        finally:
            self._abandon(name, queue, batch)

    def _abandon(self, name: str, queue: _Queue, batch: Sequence[_Waiting]) -> None:
        """Forget a queue, and fail what still waits in it."""
        if self._queues.get(name) is not queue:
            return
        del self._queues[name]
        for _, future in (*batch, *queue.waiting):
            _fail(future, "the storage is stopping", unknown=True)

    async def _commit(self, name: str, operations: Sequence[Operation]) -> list[OperationResponse]:
        """Propose a batch until it is chosen, in at most ROUNDS_MAX rounds; return its results."""
        kind = self._kind_of(name)
        partition = partition_of_name(name)
        proposed = False
        floor = 0
        for attempt in range(ROUNDS_MAX):
            sets = self._context.layouts.quorum_sets(partition)
            try:
                promise = self._promises.take(name)
                if promise is None and attempt == 0 and self._seems_new(name, sets):
                    promise = self._first_promise(sets)
                elif promise is None or not self._holds(promise, partition):
                    floor, promise = await self._prepare(name, kind, sets, floor)
                if promise is not None and self._holds(promise, partition):
                    forgetting = self._context.layouts.layout.forgetting
                    opened, responses = _perform_all(promise.opened, operations, kind, forgetting)
                    proposed = True
                    floor = promise.ballot.round + 1
                    if await self._accept(name, kind, promise, opened):
                        self._observe(name, opened.content)
                        return responses
                    if promise.ballot.round == 0:
                        continue
            except StaleEpoch:
                continue
            except _TooFewReachable:
                pause_s = min(SILENCE_BACKOFF_S * (attempt + 1), SILENCE_BACKOFF_S_MAX)
                await asyncio.sleep(self._context.rng.uniform(0.5, 1) * pause_s)
            else:
                await asyncio.sleep(self._context.rng.uniform(0, BACKOFF_S * (attempt + 1)))
        raise Unavailable(f"no quorum for {name} among {sets}", unknown=proposed)

    def _holds(self, promise: Promise, partition: int) -> bool:
        """Whether a promise is of the present acceptors, and they cannot have forgotten it."""
        layouts = self._context.layouts
        is_recent = promise.epoch > layouts.layout.forgetting.epoch
        return is_recent and promise.sets == layouts.quorum_sets(partition)

    def _seems_new(self, name: str, sets: QuorumSets) -> bool:
        """Whether a proposal in round 0 is likely to be accepted. A wrong guess costs a round."""
        return (
            len(sets) == 1
            and self._context.me in sets[0]
            and asyncio.get_running_loop().time() >= self._no_unanimity_until
            and self._rows.is_blank(name)
        )

    def _first_promise(self, sets: QuorumSets) -> Promise:
        """Make a promise for round 0, with a unique ballot: equal ballots must mean equal values.

        The ballot begins with the epoch, which determines the replica set that must accept it: a
        chosen value then outranks leftovers of earlier replica sets. The ballot is proposed without
        an await in between, hence in this epoch. The tilde sorts after ballots made without an
        epoch.
        """
        self._firsts += 1
        proposer = f"~{self._context.layouts.epoch:016d}/{self._session}/{self._firsts}"
        return Promise(sets, Ballot(0, proposer), NEVER_WRITTEN, epoch=self._context.layouts.epoch)

    async def _prepare(
        self, name: str, kind: Kind, sets: QuorumSets, floor: int
    ) -> tuple[int, Promise | None]:
        """Run phase one above round `floor`; return the highest round seen and any promise."""
        ballot, epoch = Ballot(floor + 1, self._context.me), self._context.layouts.epoch
        responses = await self._acceptors.ask(sets, Prepare(name, ballot))
        highest = max([floor + 1, *(held.promised.round for held in responses.values())])
        granted = {node: held for node, held in responses.items() if held.granted}
        if not quorum.reached(granted, sets):
            if len(granted) == len(responses):
                raise _TooFewReachable
            return highest, None
        if quorum.is_disputed(granted):
            others = await self._acceptors.peek(sets, Peek(name))
            ballot_of_all = quorum.newest(granted).accepted
            granted |= {n: held for n, held in others.items() if held.accepted == ballot_of_all}
        try:
            opened = open_value(quorum.newest(granted).value, kind)
        except BadMessage as error:
            raise Unavailable(f"cannot decode the value of {name}: {error}") from error
        return highest, Promise(sets, ballot, opened, epoch=epoch)

    async def _accept(self, name: str, kind: Kind, promise: Promise, opened: DecodedValue) -> bool:
        """Run phase two; return whether the value was chosen, and keep the next promise."""
        upcoming = Ballot(promise.ballot.round + 1, self._context.me)
        value = close_value(opened, kind)
        hidden = opened.content is not None and kind.is_hidden(opened.content)
        listed = opened.content is not None and not hidden
        request = Accept(name, promise.ballot, value, upcoming, listed, hidden)
        if promise.ballot.round == 0:
            chosen = await self._accept_first(promise.sets, request)
        else:
            chosen = await self._accept_later(promise.sets, request)
        if not chosen:
            return False
        self._promises.keep(
            name, Promise(promise.sets, upcoming, opened, len(value), promise.epoch)
        )
        return True

    async def _accept_first(self, sets: QuorumSets, request: Accept) -> bool:
        """Propose in round 0; return whether all acceptors accepted."""
        responses = await self._acceptors.ask_unanimous(sets, request)
        granted = [node for node, held in responses.items() if held.granted]
        if quorum.unanimous(granted, sets):
            return True
        if len(granted) == len(responses):
            self._no_unanimity_until = asyncio.get_running_loop().time() + NO_UNANIMITY_S
        return False

    async def _accept_later(self, sets: QuorumSets, request: Accept) -> bool:
        responses = await self._acceptors.ask(sets, request)
        granted = [node for node, held in responses.items() if held.granted]
        if quorum.reached(granted, sets):
            return True
        if len(granted) == len(responses):
            raise _TooFewReachable
        return False


def _next_batch(queue: _Queue) -> list[_Waiting]:
    batch = [queue.waiting.popleft()]
    size = len(batch[0][0])
    while queue.waiting and size + len(queue.waiting[0][0]) <= BATCH_MAX:
        batch.append(queue.waiting.popleft())
        size += len(batch[-1][0])
    queue.operations -= size
    return batch


def _perform_all(
    opened: DecodedValue, operations: Sequence[Operation], kind: Kind, forgetting: Forgetting
) -> tuple[DecodedValue, list[OperationResponse]]:
    if opened.content is None:
        version = max(opened.version, kind.first_version(forgetting.version))
        opened = DecodedValue(version, None, opened.sessions)
    responses = []
    for operation in operations:
        if is_late(operation, forgetting):
            responses.append(OperationResponse(Result.FORGOTTEN, 0))
            continue
        opened, response = perform(opened, operation, kind)
        responses.append(response)
    return opened, responses


def is_late(operation: Operation, forgetting: Forgetting) -> bool:
    """Whether an earlier try may have been applied to a register that is forgotten."""
    return 0 < operation.epoch <= forgetting.before


def _fail(future: _Outcome, reason: str, *, unknown: bool) -> None:
    if not future.done():
        future.set_exception(Unavailable(reason, unknown=unknown))
        future.exception()  # the caller may be gone already


def _response_of(outcome: _Outcome | SubmitResponse) -> SubmitResponse:
    if isinstance(outcome, SubmitResponse):
        return outcome
    if not outcome.done():
        return SubmitResponse(unavailable="timed out; the outcome is unknown")
    error = outcome.exception()
    return (
        SubmitResponse(outcome.result())
        if error is None
        else SubmitResponse(unavailable=str(error))
    )


@dataclass(frozen=True, slots=True)
class Promise:
    """A ballot that a quorum has promised us, and the value chosen before it.

    Attributes:
        sets: The replica sets whose majorities have promised the ballot.
        ballot: The next ballot.
        size: Bytes of the encoded value.
        epoch: That of the round with which this proposer began on the register.
    """

    sets: QuorumSets
    ballot: Ballot
    opened: DecodedValue
    size: int = 0
    epoch: int = 0


class Promises:
    """The newest promises, by the names of their registers.

    A promise lets the next round skip phase one and the decoding of the value; forgetting it costs
    a round trip. The oldest are evicted beyond a number and a total size: the content of a long tag
    takes megabytes.
    """

    def __init__(self) -> None:
        self._promises: OrderedDict[str, Promise] = OrderedDict()
        self._bytes = 0

    def keep(self, name: str, promise: Promise) -> None:
        """Remember a promise, and forget the oldest beyond the limits; the newest one stays."""
        self.take(name)
        self._promises[name] = promise
        self._bytes += promise.size
        while len(self._promises) > 1 and (
            len(self._promises) > PROMISES_MAX or self._bytes > PROMISES_BYTES_MAX
        ):
            self.take(next(iter(self._promises)))

    def take(self, name: str) -> Promise | None:
        """Remove and return a register's promise, which is good for one round only."""
        promise = self._promises.pop(name, None)
        if promise is not None:
            self._bytes -= promise.size
        return promise
