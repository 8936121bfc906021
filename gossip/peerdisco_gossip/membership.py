"""The driver of the membership protocol: it feeds the core, and performs its effects.

One timer wakes the core at its deadline. The deadline is also checked before each datagram, so that
a flood cannot delay timers. Subscribers are called one after the other, in the order of changes.
All decisions are made in `core.py`.
"""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Protocol, assert_never

from msgspec.structs import replace

from peerdisco_common.codec import BadMessage, encode
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.core import Core, Received
from peerdisco_gossip.datagrams import CHANNEL_GOSSIP
from peerdisco_gossip.duplicates import Duplicate
from peerdisco_gossip.members import Address, Member, MemberChanged, MemberState, SaysEphemeral
from peerdisco_gossip.messages import Roster, decode_packet, decode_roster
from peerdisco_gossip.outbox import Effect, PushPull, Send

PUSH_PULLS_MAX: Final = 4
"""Maximum number of concurrent push-pulls. Further ones are skipped until the next interval."""

Subscriber = Callable[[MemberChanged], None]

_log = logging.getLogger(__name__)


class Channels(Protocol):
    """Encrypted datagrams, in channels."""

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        """Send a payload; returns False if it was dropped."""

    def subscribe(self, channel: int, handler: Callable[[str, Address, bytes], None]) -> None:
        """Receive a channel's payloads, with their authenticated senders."""


class Exchange(Protocol):
    """One request over TCP to the node at an address."""

    async def __call__(self, address: Address, request: bytes, *, timeout: float) -> bytes:
        """Send the request and return the response; raises OSError."""


class Membership:
    """The members of the cluster, as this node sees them. Create it inside a running loop.

    Args:
        generation: How often this node has started, including this one.
        advertise: The IP address and port at which other nodes reach this node.
        datagrams: The encrypted socket; only its gossip channel is used.
        exchange: Sends a request over TCP.
        rng: A random stream that is not shared.
        says_ephemeral: Recognises ephemeral members by their metadata; by default there are none.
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
        self._core = Core(me, generation, advertise, config, rng, self._loop.time(), says_ephemeral)
        self._datagrams = datagrams
        self._exchange = exchange
        self._alarm: asyncio.TimerHandle | None = None
        self._armed_for = math.inf
        self._broken: asyncio.Future[None] = self._loop.create_future()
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
        datagrams.subscribe(CHANNEL_GOSSIP, self._take)

    # -- queries

    def members(self) -> list[Member]:
        """All members that are remembered, this node included, sorted by id."""
        return sorted(
            (record.snapshot() for record in self._core.members.all()),
            key=lambda member: member.id,
        )

    def member(self, node_id: str) -> Member | None:
        record = self._core.members.get(node_id)
        return record.snapshot() if record is not None else None

    def address_of(self, node: str) -> Address | None:
        record = self._core.members.get(node)
        return record.address if record is not None else None

    def resident(self, address: Address) -> str | None:
        """The id of the member at an address, once it has been alive there for a while.

        By then no connection to the member is left from before a partition; such a connection would
        only time out.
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
        """The ids of members that are ALIVE or SUSPECT, this node included, sorted."""
        return sorted(record.id for record in self._core.members.present())

    def permanent(self) -> list[str]:
        """The ids of the live members that are not known to be ephemeral."""
        return sorted(one.id for one in self._core.members.present() if not one.is_ephemeral)

    def known(self, absent_s: float = math.inf) -> list[str]:
        """The ids of all members that have not left, sorted.

        That includes dead ones, and peers from before a restart that were not met again, unless
        they have been absent for longer than `absent_s`.
        """
        now = self._loop.time()
        staying = [
            record.id
            for record in self._core.members.all()
            if record.is_present
            or (record.state == MemberState.DEAD and now - record.since <= absent_s)
        ]
        unmet = [row.id for row in self._core.unmet(now) if row.absent_s <= absent_s]
        return sorted([*staying, *unmet])

    async def must_stop(self) -> Duplicate:
        """Wait until another node runs with this one's id, and this one has to stop."""
        await self._must_stop.wait()
        assert self._core.duplicate is not None
        return self._core.duplicate

    def subscribe(self, callback: Subscriber) -> None:
        """Call the callback for every change of a member from now on; it must not block.

        Its exceptions are logged and counted. Other subscribers are called regardless.
        """
        self._subscribers.append(callback)

    @property
    def stats(self) -> dict[str, int]:
        """All counters, and the local health score."""
        core = self._core
        parts = (self._stats, core.stats, core.ledger.stats, core.detector.stats)
        merged = {name: count for part in parts for name, count in part.items()}
        return merged | {
            "local_health": core.awareness.score,
            "rumours_dropped": core.rumours_dropped,
        }

    # -- inputs

    def set_metadata(self, key: str, value: bytes) -> None:
        """Publish a small value under this node's name; raises ValueError if it is too large."""
        self._perform(self._core.set_metadata(key, value))

    def move(self, address: Address) -> None:
        self._perform(self._core.move(address))

    def suspect(self, node_id: str, reason: str) -> None:
        """Take a failure hint, such as a refused connection: the member is probed at once.

        If it does not respond, its suspicion is short. `reason` is for the log.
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
        """Exchange views with the first address that responds, and return all members.

        If none does, raises OSError with the error of every address.
        """
        errors: list[str] = []
        for address in addresses:
            now = self._loop.time()
            first = replace(self._core.roster(now), start=self._core.ask(now).start)
            error = await self._push_pull(address, first)
            if error is None:
                return self.members()
            errors.append(f"{address[0]}:{address[1]}: {error}")
        raise OSError("no member responded: " + ("; ".join(errors) or "no address was given"))

    async def leave(self) -> None:
        """Leave the cluster permanently, and wait a moment until that has spread."""
        await self._depart(None)

    async def stopping(self, back_by_s: float) -> None:
        """Announce that this node stops and expects to be back in `back_by_s` seconds."""
        await self._depart(back_by_s)

    async def _depart(self, back_in_s: float | None) -> None:
        self._perform(self._core.depart(self._loop.time(), back_in_s))
        try:
            async with asyncio.timeout(self._config.leave_timeout_s):
                while self._core.has_news:
                    self._ticked.clear()
                    await self._ticked.wait()
        except TimeoutError:
            _log.info("departure_not_spread timeout_s=%s", self._config.leave_timeout_s)

    def roster(self) -> bytes:
        """The members, to be saved for the next start, with peers from earlier starts."""
        return encode(self._core.saved(self._loop.time()))

    def restore(self, roster: bytes) -> None:
        """Contact the peers in a saved roster. Raises BadMessage, without changing anything."""
        self._core.restore(decode_roster(roster), self._loop.time())
        self._arm()

    async def serve_exchange(self, sender: str, request: bytes) -> bytes:
        """Respond to a peer's push-pull request. Raises BadMessage if the request is invalid."""
        roster = decode_roster(request)
        if roster.sender != sender:
            raise BadMessage(f"{sender} sent the member list of {roster.sender}")
        response, effects = self._core.respond(roster, self._loop.time())
        self._perform(effects)
        self._note_duplicate()
        return encode(response)

    # -- the service

    async def run(self) -> None:
        """Run the protocol until cancelled."""
        self._core.start(self._loop.time())
        async with asyncio.TaskGroup() as self._tasks:
            try:
                self._arm()
                await self._broken
            finally:
                self._tasks = None
                self._broken.cancel()
                self._arm()

    def _arm(self) -> None:
        """Set the timer to the core's deadline, or cancel it if the protocol is not running."""
        is_running = self._tasks is not None and not self._broken.done()
        deadline = self._core.deadline if is_running else math.inf
        if deadline == self._armed_for:
            return
        if self._alarm is not None:
            self._alarm.cancel()
        self._alarm = self._loop.call_at(deadline, self._ring) if deadline < math.inf else None
        self._armed_for = deadline

    def _ring(self) -> None:
        """Tick the core if its deadline has passed: the timer may fire a little early."""
        self._alarm, self._armed_for = None, math.inf
        now = self._loop.time()
        try:
            if self._core.deadline <= now:
                self._tick(now)
        except Exception as error:
            self._break(error)
        self._arm()

    def _tick(self, now: float) -> None:
        self._perform(self._core.tick(now))
        self._ticked.set()

    def _take(self, sender: str, address: Address, payload: bytes) -> None:
        if self._broken.done():
            self._stats["heard_too_late"] += 1
            return
        now = self._loop.time()
        try:
            if self._core.deadline <= now:
                self._tick(now)
            self._hear(sender, address, payload, now)
        except Exception as error:
            self._break(error)

    def _break(self, error: Exception) -> None:
        """Make `run` raise an exception that occurred in a callback."""
        if not self._broken.done():
            self._broken.set_exception(error)

    def _hear(self, sender: str, address: Address, payload: bytes, now: float) -> None:
        try:
            body, updates = decode_packet(payload)
        except BadMessage as error:
            self._stats["bad_messages"] += 1
            _log.debug("bad_message sender=%s error=%s", sender, error)
            return
        self._perform(self._core.receive(Received(sender, address, body, updates), now))

    # -- effects

    def _perform(self, effects: Sequence[Effect]) -> None:
        """Perform effects in order, including those that subscribers cause meanwhile."""
        self._effects.extend(effects)
        if self._is_performing:
            return
        self._is_performing = True
        try:
            while self._effects:
                self._perform_one(self._effects.popleft())
        finally:
            self._is_performing = False
            self._arm()

    def _perform_one(self, effect: Effect) -> None:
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
            error = await self._push_pull(address, self._core.ask(self._loop.time()))
        finally:
            self._push_pulls -= 1
        if error is not None:
            _log.debug("push_pull_failed address=%s:%d error=%s", *address, error)

    def _note_duplicate(self) -> None:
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

    async def _push_pull(self, address: Address, first: Roster) -> Exception | None:
        """Exchange the differences between two views; returns the error, or None."""
        timeout_s = self._config.exchange_timeout_s
        request: Roster | None = first
        try:
            async with asyncio.timeout(timeout_s):
                while request is not None:
                    data = await self._exchange(address, encode(request), timeout=timeout_s)
                    response, now = decode_roster(data), self._loop.time()
                    request, effects = self._core.conclude(request, response, now)
                    self._perform(effects)
                    if response.sender == self._core.ledger.me.id:
                        self._note_duplicate()
                        raise ConnectionRefusedError("this is the node's own address")
        except (OSError, BadMessage) as error:
            self._stats["push_pull_failures"] += 1
            return error
        return None


def addresses_in(roster: bytes) -> list[Address]:
    """The addresses in a saved roster. Raises BadMessage if it is invalid."""
    return [(row.host, row.port) for row in decode_roster(roster).rows]
