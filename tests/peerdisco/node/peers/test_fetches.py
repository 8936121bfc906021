"""Fetches that share one lasting connection, and the failures of that connection."""

import asyncio
import contextlib
import random
from collections import Counter

import aiohttp
import pytest

from peerdisco.node.peers import connections, fetches, service
from peerdisco.node.peers.fetches import FETCHES_PER_PEER_MAX, PART_BYTES, WINDOW_BYTES
from tests.peerdisco.node.peers.pair import IDS, Pair, echo, outcome

pytestmark = pytest.mark.ci


class Serving(Pair):
    """The second node serves fetches. The first reaches it through a relay that can misbehave.

    Attributes:
        relayed: The accepted connections, oldest first.
        stalled: The numbers of the connections on which nothing passes any more.
        pause_s: The delay of each 16 KiB that the relay passes on.
    """

    def __init__(self):
        super().__init__()
        self.relayed, self.stalled, self.pause_s = [], set(), 0.0
        self.relays, self.counts = set(), Counter()
        self.closed = asyncio.Semaphore(0)
        self.peers[1].serve("echo", echo)
        for handler in (self.seeded, self.endless, self.silent):
            self.peers[1].serve_fetch(handler.__name__, handler)

    async def __aenter__(self):
        relay = await asyncio.start_server(self._relay, "127.0.0.1")
        self.stacks[0].push_async_callback(self._stop, relay)
        self.peers[0].address_of = lambda _: relay.sockets[0].getsockname()
        return await super().__aenter__()

    async def _stop(self, relay):
        relay.close()
        for task in self.relays:
            task.cancel()
        await asyncio.gather(*self.relays)

    async def _relay(self, reader, writer):
        self.relays.add(asyncio.current_task())
        number = len(self.relayed)
        self.relayed.append(writer)

        async def pass_on(source, target):
            with contextlib.closing(target), contextlib.suppress(OSError):
                while data := await source.read(16 << 10):
                    await asyncio.sleep(3600 if number in self.stalled else self.pause_s)
                    target.write(data)
                    await target.drain()

        with contextlib.suppress(asyncio.CancelledError, OSError), contextlib.closing(writer):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.ports[1])
            await asyncio.gather(pass_on(reader, far_writer), pass_on(far_reader, writer))

    async def seeded(self, _sender, body):
        data = content(int(body))
        yield data[:100]
        yield b""
        yield data[100:]

    async def endless(self, _sender, _body):
        try:
            while True:
                self.counts["bytes"] += PART_BYTES
                yield bytes(PART_BYTES)
        finally:
            self.closed.release()

    async def silent(self, _sender, body):
        await asyncio.sleep(float(body))
        yield b"late"

    def fetch(self, method, body=b"", timeout=30):
        return self.peers[0].fetch(IDS[1], method, body, timeout=timeout)

    async def read(self, method, argument, timeout=30):
        async with self.fetch(method, str(argument).encode(), timeout) as pieces:
            return b"".join([piece async for piece in pieces])

    async def check(self, size, timeout=30):
        assert await self.read("seeded", size, timeout) == content(size)


def content(size):
    return random.Random(size).randbytes(size)


async def test_any_number_of_fetches_share_one_connection():
    sizes = [*range(2 * FETCHES_PER_PEER_MAX), PART_BYTES, WINDOW_BYTES + 100, 3 * WINDOW_BYTES]
    async with Serving() as pair:
        await asyncio.gather(*map(pair.check, reversed(sizes)))
        assert len(pair.relayed) == 1


async def test_a_failed_fetch_leaves_the_connection_to_the_others():
    async with Serving() as pair:
        assert type(await outcome(pair.read("seeded", "no number"))) is ConnectionResetError
        assert isinstance(await outcome(pair.read("no such method", 0)), ConnectionError)
        await pair.check(10)
        assert len(pair.relayed) == 1


@pytest.mark.parametrize(("kept_max", "opened"), [(1, 2), (0, 4)])
async def test_a_pause_closes_only_the_connections_beyond_the_limit(monkeypatch, kept_max, opened):
    monkeypatch.setattr(connections, "IDLE_S", 0.01)
    monkeypatch.setattr(connections, "KEPT_MAX", kept_max)
    async with Serving() as pair:
        for _ in range(2):
            assert await pair.read("silent", 0.05) == b"late"
            await pair.peers[0].call(IDS[1], "echo", b"", timeout=30)
            await asyncio.sleep(0.2)
        assert len(pair.relayed) == opened


async def test_a_slow_reader_fills_no_memory_and_holds_up_no_other_fetch():
    async with Serving() as pair, pair.fetch("endless") as unread:
        await pair.check(4 * WINDOW_BYTES)
        assert pair.counts["bytes"] <= WINDOW_BYTES + PART_BYTES
        size = 0
        while size < 3 * WINDOW_BYTES:
            size += len(await anext(unread))


async def test_a_cancelled_fetch_frees_its_handler_and_its_place(monkeypatch):
    monkeypatch.setattr(fetches, "FETCHES_PER_PEER_MAX", 1)
    async with Serving() as pair, asyncio.timeout(30):
        for _ in range(3):
            async with pair.fetch("endless") as pieces:
                await anext(pieces)
            await pair.closed.acquire()
        await pair.check(10)
        assert len(pair.relayed) == 1


async def test_calls_and_raft_do_not_queue_behind_fetched_data():
    async with Serving() as pair, asyncio.timeout(30), pair.fetch("endless") as pieces:
        await anext(pieces)
        pair.stalled.add(0)
        assert await pair.peers[0].call(IDS[1], "echo", b"", timeout=5)
        pair.peers[0].links.send(IDS[1], b"vote")
        await pair.frame_arrived.wait()
        pair.relayed[0].transport.abort()


async def test_a_lost_connection_fails_its_fetches_and_frees_their_handlers():
    async with Serving() as pair, asyncio.timeout(30):
        async with pair.fetch("endless") as pieces:
            await anext(pieces)
            pair.relayed[0].transport.abort()
            with pytest.raises(ConnectionResetError):
                assert [piece async for piece in pieces]
        await pair.closed.acquire()
        await pair.check(10)


async def test_a_restarted_peer_is_read_again():
    async with Serving() as pair:
        await pair.check(10)
        await pair.stacks[1].aclose()
        assert isinstance(await outcome(pair.check(10)), ConnectionError)
        await pair.listen(1)
        await pair.check(10)


async def test_a_timeout_replaces_a_silent_connection_but_spares_more_patient_fetches():
    async with Serving() as pair:
        await pair.check(10)
        patient = asyncio.create_task(pair.read("silent", 0.5))
        assert isinstance(await outcome(pair.read("silent", 0.5, timeout=0.01)), TimeoutError)
        await pair.check(10)
        assert await patient == b"late"
        assert len(pair.relayed) == 2
        await until(pair.relayed[0].is_closing)


@pytest.mark.ci
async def test_only_the_silence_of_a_connection_that_has_worked_is_worth_a_retry():
    async with Serving() as pair:
        await pair.check(10)
        first, second = [await outcome(pair.read("silent", 5, timeout=0.05)) for _ in range(2)]
        assert isinstance(first, ConnectionError)
        assert isinstance(second, TimeoutError)
        assert not isinstance(second, ConnectionError)


@pytest.mark.slow
async def test_pings_find_a_connection_whose_peer_has_vanished_during_a_pause(monkeypatch):
    monkeypatch.setattr(service, "PING_S", 0.4)
    async with Serving() as pair:
        await pair.check(10)
        pair.stalled.add(0)
        await until(lambda: not pair.peers[0]._fetches.current)
        await pair.check(10)


@pytest.mark.slow
async def test_fetches_that_wait_for_their_turn_on_a_slow_network_do_not_time_out():
    async with Serving() as pair:
        await pair.check(10)
        pair.pause_s = 0.01  # A turn of all fetches takes more than 2.5 s.
        sizes = range(PART_BYTES, PART_BYTES + FETCHES_PER_PEER_MAX)
        await asyncio.gather(*(pair.check(size, timeout=2) for size in sizes))


@pytest.mark.parametrize("message", [b"short", bytes(9) + b"\xff" * 4, bytes(13) * 2])
async def test_an_invalid_message_ends_the_connection(message):
    async with Serving() as pair, pair.peers[0]._socket(IDS[1], "/fetches", 60) as socket:
        await socket.send_bytes(message)
        async for _ in socket:
            pass
        assert socket.close_code == aiohttp.WSCloseCode.OK


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - a closed connection sends no event
            await asyncio.sleep(0.01)
