"""Stops a node that has forgotten writes or votes, or that the cluster has given up.

Raft and the registers are safe only if each node keeps what it has acknowledged. A node that was
restored from a snapshot could form a majority with a node that missed the same writes.

Each node therefore keeps a counter (`counters.py`) in the database that holds its votes, and a few
other nodes, its *witnesses*, remember the counter's latest value. A starting node asks its
witnesses before it serves any other request. It does not wait for witnesses that are down, because
a majority must be able to start after a power cut. Those witnesses are asked when they return.
"""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import NoReturn

from msgspec.structs import replace

from peerdisco.errors import MustRejoin, OutdatedDirectory
from peerdisco.machine import Machine, MetadataStore, Write
from peerdisco.node.joining.address_watch import build_duplicate_error
from peerdisco.node.joining.members import list_successors
from peerdisco.node.joining.seed_joiner import ROSTER_PATH, known_addresses
from peerdisco.node.peers import Peers
from peerdisco.node.recovery.counters import STARTS_MAX, Counter, has_reached
from peerdisco.node.status.sides import Side, describe_side, is_other_side
from peerdisco_common.addresses import Address, format_address
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_dht import Layout
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)

METHOD = "recovery/counter"
STATE_ROW = b"recovery/state"
HISTORY_ROW = b"recovery/history"
INDEX_STEPS_ROW = b"recovery/index-steps"
"""This row is in the index of blobs, and all other rows are in the log."""
WITNESSED_ROWS = b"recovery/witnessed/"
HAS_METADATA_PATH = "identity/has-metadata"
"""This file contains the node's ID. It is written after `STATE_ROW`, to reveal that row's loss."""
OVERRIDE_PATH = "identity/accept-outdated"
"""If this file exists, the next start accepts the data directory as it is."""

WITNESSES_MAX = 4
ADDRESSES_MAX = 12
"""How many addresses a starting node asks, beginning with the addresses of its last witnesses."""
WITNESSED_MAX = 4096
"""A witness of this many nodes forgets the nodes that are no longer in the cluster."""
START_ID_BYTES = 8
TIMEOUT_S = 2.0
ROUND_S = 1.0
INDEX_ROUNDS = 10
"""The index is counted less often, because repair restores the copies that a node has forgotten."""
IDLE_ROUNDS_MAX = 30
"""Even an idle node asks this often, because a virtual machine can be restored with its memory."""

GIVEN_UP = "the cluster has given this node up as lost, and continues without it"
MISSING = "this node's database metadata/log.sqlite is missing or empty"
BEHIND = (
    "this node's data directory is an outdated copy, such as a restored snapshot: another node "
    "remembers a later state"
)


class State(Message, frozen=True, array_like=True):
    """What a node saves about its own counter.

    Attributes:
        address: The node's own address when it last reached a witness.
        witnesses: The addresses of the witnesses that the node has reached most recently.
        refusal: Why the node must not start, or "". The witness may be down at the next start.
        index_steps: The least value of `INDEX_STEPS_ROW`. The log thus is a witness for the index.
    """

    counter: Counter = Counter()
    address: Address | None = None
    witnesses: tuple[Address, ...] = ()
    refusal: str = ""
    index_steps: int = 0


class Request(Message, frozen=True, array_like=True):
    """Asks a witness for the sender's counter, and to remember `counter` if that is not None.

    The witness replaces only the value `checked`, so an outdated copy cannot erase the evidence.
    """

    counter: Counter | None = None
    checked: Counter | None = None


class Response(Message, frozen=True, array_like=True):
    """What a witness knows about the node that has asked."""

    witness: str
    start_id: bytes
    remembered: Counter | None
    is_given_up: bool
    side: Side = Side()


class RollbackGuard:
    """Compares this node's counter with its witnesses, and is a witness for other nodes.

    `load`, `check` and `run` are called in that order. Each of them may raise MustRejoin.
    """

    def __init__(
        self,
        machine: Machine,
        log: MetadataStore,
        index: MetadataStore,
        peers: Peers,
        membership: Membership,
        layout: Callable[[], Layout],
    ) -> None:
        self._machine = machine
        self._log = log
        self._index = index
        self._counted_index_batches = 0
        self._peers = peers
        self._membership = membership
        self._layout = layout
        self._state = State()
        self._history: tuple[Counter, ...] = ()
        self._remembered: dict[str, Counter | None] = {}
        """The value that each current witness has reported."""
        self._counted_batches = log.batches
        """The log's batches that need no step of the counter, which includes this class's own."""
        peers.serve(METHOD, self._on_request)

    def former_address(self) -> str:
        """Return this node's old address, or "" once it has met a node at its current address."""
        former = self._state.address
        current = self._membership.address_of(self._peers.me)
        return format_address(former) if former and former != current else ""

    async def load(self) -> None:
        """Check what the data directory itself can reveal, and count a new start."""
        disk = self._machine.disk
        if row := self._log.get(STATE_ROW):
            self._state = decode(row, State)
        is_overridden = await disk.size(OVERRIDE_PATH) is not None
        if is_overridden:
            logger.warning("outdated_directory_accepted refusal=%r", self._state.refusal)
        elif self._state.refusal:
            raise _build_error(self._state.refusal)
        elif row is None and await self._has_lost_metadata():
            raise _build_error(MISSING)
        elif int(self._index.get(INDEX_STEPS_ROW) or 0) < self._state.index_steps:
            raise _build_error("this node's database metadata/index.sqlite is missing or outdated")

        last = self._state.counter
        history = decode(self._log.get(HISTORY_ROW) or encode(()), tuple[Counter, ...])
        self._history = (*history, last)[-STARTS_MAX:]
        start_id = self._machine.entropy(START_ID_BYTES)
        index_steps = await self._advance_index()
        state = replace(
            self._state,
            counter=Counter(last.overrides + is_overridden, last.start + 1, start_id),
            refusal="",
            index_steps=index_steps,
        )
        await self._save(state, (HISTORY_ROW, encode(self._history)))
        if is_overridden:
            await disk.remove(OVERRIDE_PATH)
        if not await self._is_marked():
            with contextlib.suppress(OSError):  # A node with a full disk must still start.
                await disk.write(HAS_METADATA_PATH, self._peers.me.encode())

    async def check(self, seeds: Sequence[Address]) -> None:
        """Ask the known nodes about this node, before it takes part in the cluster."""
        state = self._state
        known = (*state.witnesses, *seeds, *await known_addresses(self._machine.disk))
        own = self._membership.address_of(self._peers.me)
        # If this directory is a clone, the original may still be running at the former address.
        candidates = filter(None, dict.fromkeys((state.address, *known)))
        addresses = [address for address in candidates if address != own][:ADDRESSES_MAX]

        def ask(address: Address, request: Request) -> Awaitable[Response | None]:
            call = self._peers.call_address(address, METHOD, encode(request), timeout=TIMEOUT_S)
            return _receive(call)

        responses = await asyncio.gather(*(ask(address, Request()) for address in addresses))
        requests = {}
        for address, response in zip(addresses, responses, strict=True):
            if response is None or response.start_id == state.counter.start_id:
                continue
            if response.witness == self._peers.me:
                raise build_duplicate_error(address, other_stays=True)
            await self._verify(response)
            requests[address] = Request(state.counter, response.remembered)
        # No witness learns of a refused start, so the current directory can still be put back.
        await asyncio.gather(*itertools.starmap(ask, requests.items()))

    async def run(self) -> None:
        """Advance the counter after writes, and report it to the witnesses, until cancelled."""
        for number in itertools.count(1):
            if self._peers.me in self._layout().lost:
                await self._refuse(GIVEN_UP)
            if number % INDEX_ROUNDS == 0 and self._counted_index_batches != self._index.batches:
                await self._save(replace(self._state, index_steps=await self._advance_index()))
            witnesses = list_successors(self._membership, self._peers.me, WITNESSES_MAX)
            if witnesses:
                await self._advance(witnesses)
            self._remembered = {node: self._remembered.get(node) for node in witnesses}
            if number % IDLE_ROUNDS_MAX:
                counter = self._state.counter
                witnesses = [node for node in witnesses if self._remembered[node] != counter]
            for response in filter(None, await asyncio.gather(*map(self._report, witnesses))):
                await self._verify(response)
                self._remembered[response.witness] = response.remembered
            await asyncio.sleep(ROUND_S)

    async def _advance(self, witnesses: Sequence[str]) -> None:
        """Save a step of the counter if the log has changed, and save any new addresses."""
        counter = self._state.counter
        if self._counted_batches != self._log.batches:
            self._counted_batches = self._log.batches
            counter = replace(counter, steps=counter.steps + 1)
        # Witnesses that are down stay in the list, because they may be back at the next start.
        current = filter(None, map(self._membership.address_of, witnesses))
        addresses = tuple(dict.fromkeys((*current, *self._state.witnesses)))[: 2 * WITNESSES_MAX]
        own = self._membership.address_of(self._peers.me)
        state = replace(self._state, counter=counter, address=own, witnesses=addresses)
        if state != self._state:
            await self._save(state)

    async def _advance_index(self) -> int:
        """Save the next step in the index, and return the step for the log to remember."""
        steps = self._state.index_steps + 1
        self._counted_index_batches = self._index.batches + 1
        await self._index.commit([(INDEX_STEPS_ROW, b"%d" % steps)])
        return steps

    async def _report(self, witness: str) -> Response | None:
        request = encode(Request(self._state.counter, self._remembered[witness]))
        return await _receive(self._peers.call(witness, METHOD, request, timeout=TIMEOUT_S))

    async def _verify(self, response: Response) -> None:
        # After a recovery from a snapshot, the lost nodes remember a later state of the survivor.
        if response.witness in self._layout().lost:
            return
        if is_other_side(response.side, self._layout()):
            return  # Both sides have continued, and only an operator can choose between them.
        if response.is_given_up:
            await self._refuse(GIVEN_UP)
        counter = self._state.counter
        remembered = response.remembered
        if remembered is not None and not has_reached((*self._history, counter), remembered):
            # An override must exceed the overrides that this copy has forgotten.
            counter = replace(counter, overrides=remembered.overrides)
            self._state = replace(self._state, counter=counter)
            await self._refuse(BEHIND)

    async def _refuse(self, reason: str) -> NoReturn:
        await self._save(replace(self._state, refusal=reason))
        raise _build_error(reason)

    async def _has_lost_metadata(self) -> bool:
        if await self._is_marked():
            return True
        # Earlier releases wrote no marker, but saved their members only after the layout.
        has_members = await self._machine.disk.size(ROSTER_PATH) is not None
        return has_members and not self._log.scan(b"", b"\xff", limit=1)

    async def _is_marked(self) -> bool:
        disk = self._machine.disk
        if await disk.size(HAS_METADATA_PATH) is None:
            return False
        return await disk.read(HAS_METADATA_PATH) == self._peers.me.encode()

    async def _save(self, state: State, *writes: Write) -> None:
        await self._commit([(STATE_ROW, encode(state)), *writes])
        self._state = state

    async def _commit(self, writes: Sequence[Write]) -> None:
        self._counted_batches += 1
        await self._log.commit(writes)

    # Being a witness.

    async def _on_request(self, node: str, body: bytes) -> bytes:
        request = decode(body, Request)
        key = WITNESSED_ROWS + node.encode()
        row = self._log.get(key)
        remembered = decode(row, Counter) if row else None
        if request.checked == remembered and request.counter not in (None, remembered):
            remembered = request.counter
            deletions = [] if row else self._list_deletions()
            await self._commit([*deletions, (key, encode(remembered))])
        layout = self._layout()
        is_given_up = node in layout.lost
        start_id = self._state.counter.start_id
        side = describe_side(layout)
        return encode(Response(self._peers.me, start_id, remembered, is_given_up, side))

    def _list_deletions(self) -> list[Write]:
        rows = self._log.scan(WITNESSED_ROWS, WITNESSED_ROWS + b"\xff", limit=WITNESSED_MAX)
        if len(rows) < WITNESSED_MAX:
            return []
        needed = {WITNESSED_ROWS + node.encode() for node in self._membership.known()}
        return [(key, None) for key, _ in rows if key not in needed]


async def _receive(call: Awaitable[bytes]) -> Response | None:
    """Return a witness's response, or None if it is down."""
    try:
        return decode(await call, Response)
    except OSError, BadMessage:
        return None


def _build_error(reason: str) -> MustRejoin:
    if reason == GIVEN_UP:
        return MustRejoin(reason)
    return OutdatedDirectory(
        f"{reason}. The node has forgotten writes that it acknowledged, so it must not vote"
    )
