"""The driver: three nodes on real sockets, and its own promises with a datagram source by hand."""

import asyncio
import logging
import random
from collections.abc import Callable
from contextlib import asynccontextmanager

import pytest

from peerdisco_common.codec import BadMessage, encode
from peerdisco_gossip.cipher import PacketCipher
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.datagrams import Datagrams
from peerdisco_gossip.keys import KeyRing, id_from_bytes
from peerdisco_gossip.members import Address, MemberChanged, MemberState
from peerdisco_gossip.membership import Membership
from peerdisco_gossip.messages import Alive, Gossip, Packet, Ping

pytestmark = pytest.mark.ci

KEY = b"k" * 32
IDS = [id_from_bytes(bytes([number]) * 20) for number in range(4)]


class Switchboard:
    """Push-pull between memberships in one process, by address."""

    def __init__(self):
        self.nodes: dict[Address, Membership] = {}

    def caller(self, me):
        async def exchange(address, request, *, timeout):
            if address not in self.nodes:
                raise ConnectionRefusedError(f"nobody listens at {address}")
            return await self.nodes[address].serve_exchange(me, request)

        return exchange


@asynccontextmanager
async def started(switchboard, me, generation=1):
    """A running membership on a real socket; leaving the block is a crash."""
    datagrams = await Datagrams.open(
        me, PacketCipher(KeyRing([KEY]), me, b"boot%04d" % generation), "127.0.0.1", 0
    )
    membership = Membership(
        me,
        generation,
        datagrams.local_address,
        datagrams,
        switchboard.caller(me),
        GossipConfig.local(),
        random.Random(f"{me}/gossip"),
    )
    switchboard.nodes[datagrams.local_address] = membership
    runner = asyncio.ensure_future(membership.run())
    try:
        yield membership
    finally:
        runner.cancel()
        await asyncio.wait([runner])
        assert runner.cancelled()
        del switchboard.nodes[datagrams.local_address]
        await datagrams.aclose()


async def until(membership, condition):
    """Wait for changes until the condition holds."""
    changed = asyncio.Event()
    membership.subscribe(lambda _change: changed.set())
    async with asyncio.timeout(30):
        while not condition():
            changed.clear()
            await changed.wait()


def address_of(membership, node_id):
    member = membership.member(node_id)
    assert member is not None
    return member.address


def state_of(membership, node_id):
    member = membership.member(node_id)
    return member.state if member is not None else None


async def test_three_nodes_join_share_metadata_and_notice_a_crash_and_a_restart():
    board = Switchboard()
    one_id, two_id, three_id = IDS[:3]
    async with started(board, one_id) as one, started(board, two_id) as two:
        async with started(board, three_id) as three:
            await two.join([address_of(one, one_id)])
            members = await three.join([address_of(one, one_id)])
            assert [member.id for member in members] == sorted(IDS[:3])
            await until(two, lambda: two.alive() == sorted(IDS[:3]))
            three.set_metadata("slots", b"4")
            await until(
                two, lambda: (m := two.member(three_id)) is not None and "slots" in m.metadata
            )
            roster = three.encode_members()
        one.suspect(three_id, "connection refused")
        await until(two, lambda: state_of(two, three_id) == MemberState.DEAD)
        assert two.alive() == sorted(IDS[:2])
        assert two.known() == sorted(IDS[:3])
        async with started(board, three_id, generation=2) as again:
            again.restore(roster)
            assert again.alive() == [three_id]
            assert again.known() == sorted(IDS[:3])
            await until(again, lambda: again.alive() == sorted(IDS[:3]))
            await until(two, lambda: two.alive() == sorted(IDS[:3]))
            returned = two.member(three_id)
            assert returned is not None
            assert returned.generation == 2
            assert returned.metadata == {}
            await again.leave()
            await until(one, lambda: state_of(one, three_id) == MemberState.LEFT)
        await two.announce_stop(60.0)
        await until(one, lambda: state_of(one, two_id) == MemberState.DEAD)
        stopped = one.member(two_id)
        assert stopped is not None
        assert stopped.back_by is not None
        assert one.stats["bad_messages"] == one.stats["subscriber_errors"] == 0


async def test_join_skips_unreachable_addresses_and_reports_all_errors():
    board = Switchboard()
    async with started(board, IDS[0]) as one, started(board, IDS[1]) as two:
        silent = ("127.0.0.1", 1)
        members = await two.join([silent, address_of(one, IDS[0])])
        assert [member.id for member in members] == sorted(IDS[:2])
        with pytest.raises(OSError, match=r"127\.0\.0\.1:1: [^;]*; 127\.0\.0\.1:2: "):
            await two.join([silent, ("127.0.0.1", 2)])
        with pytest.raises(OSError, match="no address was given"):
            await two.join([])


class HandFed:
    """A datagram source in the hands of a test."""

    def __init__(self):
        self.sent: list[tuple[Address, bytes]] = []
        self.feed: Callable[[str, Address, bytes], None] = lambda *_: None

    def send(self, address, channel, payload):
        self.sent.append((address, payload))
        return True

    def subscribe(self, channel, handler):
        self.feed = handler


async def nobody(address, request, *, timeout):
    raise ConnectionRefusedError


def hand_fed(source, config=None):
    me = ("10.0.0.1", 8990)
    rng = random.Random(1)
    return Membership(IDS[0], 1, me, source, nobody, config or GossipConfig.local(), rng)


def alive_packet(number, incarnation=0):
    claim = Alive(IDS[number], 1, incarnation, f"10.0.0.{number + 1}", 8990)
    return encode(Packet(Gossip(), (encode(claim),)))


@pytest.mark.quick
async def test_garbage_from_a_genuine_peer_is_counted_and_changes_nothing():
    source = HandFed()
    membership = hand_fed(source)
    runner = asyncio.ensure_future(membership.run())
    source.feed(IDS[1], ("10.0.0.2", 8990), b"garbage")
    source.feed(IDS[1], ("10.0.0.2", 8990), alive_packet(1))
    await until(membership, lambda: len(membership.members()) == 2)
    assert membership.stats["bad_messages"] == 1
    runner.cancel()
    await asyncio.wait([runner])


async def test_failing_subscriber_is_logged_and_others_are_still_called(
    caplog,
):
    source = HandFed()
    membership = hand_fed(source)
    told: list[MemberChanged] = []

    def fail(_change):
        raise RuntimeError("the subscriber has a bug")

    membership.subscribe(fail)
    membership.subscribe(told.append)
    with caplog.at_level(logging.ERROR):
        membership.set_metadata("zone", b"a")
    assert [change.member.metadata for change in told] == [{"zone": b"a"}]
    assert membership.stats["subscriber_errors"] == 1
    assert "the subscriber has a bug" in caplog.text


@pytest.mark.quick
async def test_changes_made_by_a_subscriber_reach_other_subscribers_in_order():
    membership = hand_fed(HandFed())
    told: list[list[str]] = []

    def react(change):
        if "echo" not in change.member.metadata:
            membership.set_metadata("echo", b"1")

    membership.subscribe(react)
    membership.subscribe(lambda change: told.append(sorted(change.member.metadata)))
    membership.set_metadata("zone", b"a")
    assert told == [["zone"], ["echo", "zone"]]


async def test_stopped_node_ignores_datagrams():
    source = HandFed()
    membership = hand_fed(source)
    runner = asyncio.ensure_future(membership.run())
    await asyncio.sleep(0)
    runner.cancel()
    await asyncio.wait([runner])
    source.feed(IDS[1], ("10.0.0.2", 8990), alive_packet(1))
    assert len(membership.members()) == 1
    assert membership.stats["heard_too_late"] == 1


@pytest.mark.quick
async def test_exception_while_handling_a_datagram_ends_run(
    monkeypatch,
):
    source = HandFed()
    membership = hand_fed(source)
    runner = asyncio.ensure_future(membership.run())
    await asyncio.sleep(0)
    monkeypatch.delattr(membership, "_datagrams")
    source.feed(IDS[1], ("10.0.0.2", 8990), encode(Packet(Ping(1, IDS[0], 1, 0))))
    await asyncio.wait([runner])
    with pytest.raises(ExceptionGroup) as group:
        runner.result()
    assert group.group_contains(AttributeError)


async def test_a_flood_does_not_keep_timers_from_firing():
    """Datagrams come whenever the loop turns, and still members are probed."""
    source = HandFed()
    membership = hand_fed(source)
    loop = asyncio.get_running_loop()
    probed = asyncio.Event()
    incarnation = 0

    def flood():
        nonlocal incarnation
        for _ in range(200):
            incarnation += 1
            source.feed(IDS[1], ("10.0.0.2", 8990), alive_packet(1, incarnation))
        if membership.stats["probes"] >= 2:
            probed.set()
        else:
            loop.call_soon(flood)

    runner = asyncio.ensure_future(membership.run())
    flood()
    async with asyncio.timeout(20):
        await probed.wait()
    runner.cancel()
    await asyncio.wait([runner])


@pytest.mark.quick
async def test_member_list_from_a_different_sender_is_refused():
    membership = hand_fed(HandFed())
    with pytest.raises(BadMessage, match="member list of"):
        await membership.serve_exchange(IDS[1], membership.encode_members())
    with pytest.raises(BadMessage):
        await membership.serve_exchange(IDS[1], b"garbage")
    with pytest.raises(BadMessage):
        membership.restore(b"garbage")


async def test_leaving_alone_returns_at_once():
    membership = hand_fed(HandFed())
    async with asyncio.timeout(10):
        await membership.leave()
    assert membership.alive() == []


async def test_join_skips_the_nodes_own_address():
    board = Switchboard()
    one_id, two_id = IDS[:2]
    async with started(board, one_id) as one, started(board, two_id) as two:
        own, other = address_of(one, one_id), address_of(two, two_id)
        assert len(await one.join([own, other])) == 2
        with pytest.raises(OSError, match="own address"):
            await one.join([own])
