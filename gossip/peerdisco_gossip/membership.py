"""`Membership`: connects the membership state machine to the clock and the network.

All decisions are made in `core.py`. This driver passes it packets and timer events, and performs
the effects that it returns. One timer wakes the core at its deadline. The deadline is also checked
before each datagram, so that a flood of packets cannot delay the protocol's timeouts.
"""

import asyncio
import logging
import math
import random
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol, assert_never

from msgspec.structs import replace

from peerdisco_common.background import try_set_exception
from peerdisco_common.codec import BadMessage, encode
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.core import Core, Received
from peerdisco_gossip.datagrams import CHANNEL_GOSSIP
from peerdisco_gossip.duplicates import Duplicate
from peerdisco_gossip.members import Address, Member, MemberChanged, MemberState, SaysEphemeral
from peerdisco_gossip.messages import MemberList, decode_member_list, decode_packet
from peerdisco_gossip.outbox import Effect, PushPull, Send

PUSH_PULLS_MAX: Final = 4
"""The maximum number of concurrent push-pulls. Any beyond this are skipped, not queued."""

type Subscriber = Callable[[MemberChanged], None]

_log = logging.getLogger(__name__)


class Channels(Protocol):
    """An encrypted UDP socket that carries several numbered channels. `Datagrams` implements it."""

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        """Send a payload on a channel. Returns False if it was dropped instead of being sent."""

    def subscribe(self, channel: int, handler: Callable[[str, Address, bytes], None]) -> None:
        """Call `handler` with the sender's ID, address and payload of each datagram received."""


class Exchange(Protocol):
    """A function that sends one request over TCP to another node, and returns the response."""

    async def __call__(self, address: Address, request: bytes, *, timeout: float) -> bytes:
        """Send `request` to `address` and return the response. Raises OSError if that fails."""


class Membership:
    """Tracks which nodes belong to the cluster and which of them have failed.

    Create it inside a running event loop, keep `run` running in a task, and then call `join`.

    Args:
        generation: How many times this node has started, including this start.
        advertise: The IP address and port at which other nodes reach this node.
        datagrams: The encrypted UDP socket. Only its gossip channel is used.
        exchange: Sends a request to another node over TCP.
        rng: A random number generator that nothing else uses.
        says_ephemeral: Recognises short-lived members by their metadata. By default there are none.
    """

    def __init__(
        self,
        me: str,
        generation: int,
        advertise: Address,
        datagrams: Channels,
        exchange: Exchange,
        config: GossipConfig,
        rng: random.Random,
        says_ephemeral: SaysEphemeral | None = None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._config = config
        self._core = Core(
            me=me,
            generation=generation,
            advertise=advertise,
            config=config,
            rng=rng,
            now=self._loop.time(),
            says_ephemeral=says_ephemeral,
        )
        self._datagrams = datagrams
        self._exchange = exchange
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = math.inf
        self._failure: asyncio.Future[None] = self._loop.create_future()
        self._ticked = asyncio.Event()
        self._must_stop = asyncio.Event()
        self._logged_duplicate: Duplicate | None = None
        self._effects: deque[Effect] = deque()
        self._is_performing = False
        self._subscribers: list[Subscriber] = []
        self._tasks: asyncio.TaskGroup | None = None
        self._push_pulls = 0
        self._stats = dict.fromkeys(
            (
                "bad_messages",
                "heard_too_late",
                "subscriber_errors",
                "push_pull_failures",
                "push_pulls_skipped",
            ),
            0,
        )
        datagrams.subscribe(CHANNEL_GOSSIP, self._on_datagram)

    # Queries.

    def members(self) -> list[Member]:
        """Return all known members sorted by ID, including this node and dead members."""
        return sorted(
            (record.snapshot() for record in self._core.members.all()),
            key=lambda member: member.id,
        )

    def member(self, node_id: str) -> Member | None:
        record = self._core.members.get(node_id)
        return record.snapshot() if record is not None else None

    def metadata_of(self, node: str, key: str) -> bytes | None:
        """Return one value that a member has published. This is much cheaper than `member`."""
        record = self._core.members.get(node)
        entry = record.metadata.get(key) if record is not None else None
        return entry[1] if entry is not None else None

    def address_of(self, node: str) -> Address | None:
        record = self._core.members.get(node)
        return record.address if record is not None else None

    def find_settled_member(self, address: Address) -> str | None:
        """Return the ID of the member that has been alive at `address` for a while, or None.

        The member must have been alive for at least `exchange_timeout_s`. By then, any connection
        to it that a network partition has broken is closed, so it is safe to reuse a connection.
        """
        since = self._loop.time() - self._config.exchange_timeout_s
        return next(
            (
                record.id
                for record in self._core.members.present()
                if record.address == address
                and record.state == MemberState.ALIVE
                and record.since <= since
            ),
            None,
        )

    def alive(self) -> list[str]:
        """Return the sorted IDs of all members that are alive or suspected, including this node."""
        return sorted(record.id for record in self._core.members.present())

    def suspected(self) -> list[str]:
        """Return the sorted IDs of the members that are suspected."""
        present = self._core.members.present()
        return sorted(record.id for record in present if record.state == MemberState.SUSPECT)

    def permanent(self) -> list[str]:
        """Return the sorted IDs of all alive or suspected members, except ephemeral ones."""
        return sorted(
            record.id for record in self._core.members.present() if not record.is_ephemeral
        )

    def known(self, absent_s: float = math.inf) -> list[str]:
        """Return the sorted IDs of all members that have not left the cluster for good.

        This includes dead members, and saved peers that have not been heard of since this node
        restarted, unless they have been absent for more than `absent_s` seconds.
        """
        now = self._loop.time()
        staying = [
            record.id
            for record in self._core.members.all()
            if record.is_present
            or (record.state == MemberState.DEAD and now - record.since <= absent_s)
        ]
        uncontacted = [
            row.id for row in self._core.uncontacted_peers(now) if row.absent_s <= absent_s
        ]
        return sorted([*staying, *uncontacted])

    async def wait_for_duplicate(self) -> Duplicate:
        """Wait until this node must stop because another has the same ID, and return that node."""
        await self._must_stop.wait()
        assert self._core.duplicate is not None
        return self._core.duplicate

    def subscribe(self, callback: Subscriber) -> None:
        """Call `callback` whenever a member is added or changes. The callback must not block.

        Changes are reported in order. If the callback raises an exception, it is logged, and the
        other subscribers are still called.
        """
        self._subscribers.append(callback)

    @property
    def stats(self) -> dict[str, int]:
        """The membership protocol's event counters and this node's health score, by name."""
        core = self._core
        parts = (self._stats, core.stats, core.merger.stats, core.detector.stats)
        merged = {name: count for part in parts for name, count in part.items()}
        return merged | {
            "local_health": core.awareness.score,
            "rumours_dropped": core.rumours_dropped,
        }

    # Commands.

    def set_metadata(self, key: str, value: bytes) -> None:
        """Publish a small key-value pair about this node to all members.

        Raises ValueError if the key or the value is too long, or if there are too many keys.
        """
        self._perform(self._core.set_metadata(key, value))

    def move(self, address: Address) -> None:
        """Tell the cluster that this node is now reachable at `address`."""
        self._perform(self._core.move(address))

    def set_deaf(self, *, is_deaf: bool) -> None:
        """Stop or resume suspecting other members, because this node's own UDP is blocked."""
        self._core.detector.is_deaf = is_deaf

    def suspect(self, node_id: str, reason: str) -> None:
        """Report a sign that a member has failed, such as a refused connection.

        The member is probed at once. If it does not respond, it is declared dead sooner than usual.
        `reason` is only logged.
        """
        record = self._core.members.get(node_id)
        is_news = record is not None and record.state == MemberState.ALIVE
        _log.log(
            logging.INFO if is_news else logging.DEBUG,
            "failure_hint member=%s reason=%r",
            node_id,
            reason,
        )
        self._perform(self._core.suspect(node_id, self._loop.time()))

    async def join(self, addresses: Sequence[Address]) -> list[Member]:
        """Join the cluster through the first of `addresses` that responds, and return all members.

        Raises OSError, with the error for each address, if none responds.
        """
        errors: list[str] = []
        for address in addresses:
            now = self._loop.time()
            first_request = replace(
                self._core.member_list(now), start=self._core.begin_push_pull(now).start
            )
            error = await self._push_pull(address, first_request)
            if error is None:
                return self.members()
            errors.append(f"{address[0]}:{address[1]}: {error}")
        raise OSError("no member responded: " + ("; ".join(errors) or "no address was given"))

    async def leave(self) -> None:
        """Leave the cluster for good, and wait up to `leave_timeout_s` for the news to spread."""
        await self._depart(None)

    async def announce_stop(self, back_by_s: float) -> None:
        """Announce that this node is stopping, and expects to be back in `back_by_s` seconds."""
        await self._depart(back_by_s)

    async def _depart(self, back_in_s: float | None) -> None:
        self._perform(self._core.depart(self._loop.time(), back_in_s))
        try:
            async with asyncio.timeout(self._config.leave_timeout_s):
                while self._core.has_rumours:
                    self._ticked.clear()
                    await self._ticked.wait()
        except TimeoutError:
            _log.info("departure_not_spread timeout_s=%s", self._config.leave_timeout_s)

    def encode_members(self) -> bytes:
        """Return the encoded member list, to be saved and passed to `restore` after a restart."""
        return encode(self._core.list_to_save(self._loop.time()))

    def restore(self, roster: bytes) -> None:
        """Start contacting the peers in a member list that was saved before this node restarted.

        Raises BadMessage, and changes nothing, if the data is invalid.
        """
        self._core.restore(decode_member_list(roster), self._loop.time())
        self._reset_timer()

    async def serve_exchange(self, sender: str, request: bytes) -> bytes:
        """Respond to a peer's request to exchange member lists.

        Raises BadMessage if the request is invalid.
        """
        member_list = decode_member_list(request)
        if member_list.sender != sender:
            raise BadMessage(
                f"node {sender} sent the member list of another node, {member_list.sender}"
            )
        response, effects = self._core.answer_push_pull(member_list, self._loop.time())
        self._perform(effects)
        self._report_duplicate()
        return encode(response)

    # Timers and incoming datagrams.

    async def run(self) -> None:
        """Run failure detection and gossip until the task is cancelled."""
        self._core.start(self._loop.time())
        async with asyncio.TaskGroup() as self._tasks:
            try:
                self._reset_timer()
                await self._failure
            finally:
                self._tasks = None
                self._failure.cancel()
                self._reset_timer()

    def _reset_timer(self) -> None:
        """Set the timer to the gossip protocol's next deadline, or cancel it after shutdown."""
        is_running = self._tasks is not None and not self._failure.done()
        deadline = self._core.deadline if is_running else math.inf
        if deadline == self._timer_at:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._loop.call_at(deadline, self._on_timer) if deadline < math.inf else None
        self._timer_at = deadline

    def _on_timer(self) -> None:
        """Run the probes, timeouts and gossip that are due, and schedule the next timer."""
        self._timer = None
        self._timer_at = math.inf
        now = self._loop.time()
        try:
            # The event loop may fire a timer slightly early.
            if self._core.deadline <= now:
                self._tick(now)
        except Exception as error:
            self._fail(error)
        self._reset_timer()

    def _tick(self, now: float) -> None:
        self._perform(self._core.tick(now))
        self._ticked.set()

    def _on_datagram(self, sender: str, address: Address, payload: bytes) -> None:
        if self._failure.done():
            self._stats["heard_too_late"] += 1
            return
        now = self._loop.time()
        try:
            # Tick first, so that the core notices a stall before it reads the delayed packets.
            if self._core.deadline <= now:
                self._tick(now)
            self._decode_and_receive(sender, address, payload, now)
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        """Make `run` raise `error`, so that an exception in a loop callback is not lost."""
        try_set_exception(self._failure, error)

    def _decode_and_receive(
        self, sender: str, address: Address, payload: bytes, now: float
    ) -> None:
        try:
            body, updates = decode_packet(payload)
        except BadMessage as error:
            self._stats["bad_messages"] += 1
            _log.debug("bad_message sender=%s error=%s", sender, error)
            return
        self._perform(self._core.receive(Received(sender, address, body, updates), now))

    # Performing the core's effects.

    def _perform(self, effects: Sequence[Effect]) -> None:
        """Send packets, exchange member lists and report changes, as the state machine requests.

        A subscriber may call back into this class and cause more effects. Those are queued, so that
        all subscribers see changes in the same order.
        """
        self._effects.extend(effects)
        if self._is_performing:
            return
        self._is_performing = True
        try:
            while self._effects:
                self._perform_effect(self._effects.popleft())
        finally:
            self._is_performing = False
            self._reset_timer()

    def _perform_effect(self, effect: Effect) -> None:
        match effect:
            case Send():
                self._datagrams.send(effect.address, CHANNEL_GOSSIP, encode(effect.packet))
            case PushPull():
                self._start_push_pull(effect.address)
            case MemberChanged():
                self._notify(effect)
            case _:
                assert_never(effect)

    def _notify(self, change: MemberChanged) -> None:
        for subscriber in self._subscribers:
            try:
                subscriber(change)
            except Exception:
                self._stats["subscriber_errors"] += 1
                _log.exception("subscriber_failed member=%s", change.member.id)

    def _start_push_pull(self, address: Address) -> None:
        if self._tasks is None or self._push_pulls >= PUSH_PULLS_MAX:
            self._stats["push_pulls_skipped"] += 1
            return
        self._push_pulls += 1
        self._tasks.create_task(self._background_push_pull(address))

    async def _background_push_pull(self, address: Address) -> None:
        try:
            error = await self._push_pull(address, self._core.begin_push_pull(self._loop.time()))
        finally:
            self._push_pulls -= 1
        if error is not None:
            _log.debug("push_pull_failed address=%s:%d error=%s", *address, error)

    def _report_duplicate(self) -> None:
        duplicate = self._core.duplicate
        if self._core.must_stop:
            self._must_stop.set()
        elif duplicate is not None and duplicate != self._logged_duplicate:
            self._logged_duplicate = duplicate
            _log.error(
                "duplicate_node_id address=%s:%d: another node runs with a copy of this node's "
                "data directory; it stops, this one continues",
                *duplicate.address,
            )

    async def _push_pull(self, address: Address, first_request: MemberList) -> Exception | None:
        """Synchronize member lists with the node at `address`, and return any error."""
        timeout_s = self._config.exchange_timeout_s
        request: MemberList | None = first_request
        try:
            async with asyncio.timeout(timeout_s):
                while request is not None:
                    data = await self._exchange(address, encode(request), timeout=timeout_s)
                    response = decode_member_list(data)
                    now = self._loop.time()
                    request, effects = self._core.continue_push_pull(request, response, now)
                    self._perform(effects)
                    if response.sender == self._core.merger.me.id:
                        self._report_duplicate()
                        raise ConnectionRefusedError(
                            "the address to contact is this node's own address"
                        )
        except (OSError, BadMessage) as error:
            self._stats["push_pull_failures"] += 1
            return error
        return None


def addresses_in(roster: bytes) -> list[Address]:
    """Return the members' addresses in a saved member list. Raises BadMessage if it is invalid."""
    return [(row.host, row.port) for row in decode_member_list(roster).rows]
