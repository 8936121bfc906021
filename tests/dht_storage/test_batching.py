"""Batcher: requests share calls, and each gets an answer or an error."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from peerdisco_common.codec import BadMessage
from peerdisco_dht import Unavailable
from peerdisco_dht.context import Background
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.registers.batching import ITEMS_MAX, WAITING_MAX, Batcher

pytestmark = pytest.mark.ci


class Peer:
    """Answers each number with its double, once `go` is set."""

    def __init__(self):
        self.calls: list[list[int]] = []
        self.go = asyncio.Event()
        self.error: Exception | None = None
        self.short = False

    async def send(self, node, numbers):
        self.calls.append(list(numbers))
        await self.go.wait()
        if self.error is not None:
            raise self.error
        answers = [2 * number for number in numbers]
        return answers[:-1] if self.short else answers


@asynccontextmanager
async def lines(peer, calls_max=1):
    background = Background()
    async with asyncio.TaskGroup() as group:
        service = group.create_task(background.run())
        await background.started.wait()
        yield Batcher(peer.send, lambda number: 1, background, calls_max)
        service.cancel()


async def test_idle_peer_is_called_at_once_and_busy_peer_gets_a_batch():
    peer = Peer()
    async with lines(peer) as line:
        first = line.ask("a", 1)
        await asyncio.sleep(0)
        assert peer.calls == [[1]]
        rest = [line.ask("a", number) for number in range(2, 6)]
        await asyncio.sleep(0)
        assert peer.calls == [[1]]
        peer.go.set()
        assert await first == 2
        assert [await future for future in rest] == [4, 6, 8, 10]
        assert peer.calls == [[1], [2, 3, 4, 5]]


async def test_a_request_that_arrives_while_the_last_call_ends_is_sent():
    """Its task is not done before the loop says so, and a question in between has to go out."""
    peer = Peer()
    peer.go.set()
    async with lines(peer) as line:
        for number in range(20):
            first = line.ask("a", number)
            again: list[asyncio.Future[int]] = []
            first.add_done_callback(lambda _: again.append(line.ask("a", 7)))  # noqa: B023 - called before the next turn
            assert await first == 2 * number
            for _ in range(number % 4):
                await asyncio.sleep(0)
            assert await line.ask("a", 5) == 10
            assert await again[0] == 14


async def test_peers_do_not_wait_for_each_other_and_calls_are_bounded():
    peer = Peer()
    async with lines(peer, calls_max=2) as line:
        futures = [line.ask(node, number) for node in "ab" for number in range(3)]
        await asyncio.sleep(0)
        assert peer.calls == [[0, 1, 2], [0, 1, 2]]
        peer.go.set()
        assert [await future for future in futures] == [0, 2, 4, 0, 2, 4]


@pytest.mark.parametrize("error", [TimeoutError("silent"), StaleEpoch(), BadMessage("no")])
async def test_failed_call_fails_every_request_in_its_batch(error):
    peer = Peer()
    peer.error = error
    async with lines(peer) as line:
        futures = [line.ask("a", number) for number in range(3)]
        peer.go.set()
        for future in futures:
            with pytest.raises(type(error)):
                await future


async def test_incomplete_response_fails_the_batch():
    peer = Peer()
    peer.short = True
    async with lines(peer) as line:
        futures = [line.ask("a", number) for number in range(3)]
        peer.go.set()
        for future in futures:
            with pytest.raises(BadMessage):
                await future


async def test_batch_size_and_queue_length_are_limited():
    peer = Peer()
    async with lines(peer) as line:
        line.ask("a", 0)
        await asyncio.sleep(0)
        futures = [line.ask("a", number) for number in range(WAITING_MAX)]
        with pytest.raises(ConnectionError, match="too many pending requests"):
            await line.ask("a", 0)
        peer.go.set()
        assert await futures[-1] == 2 * (WAITING_MAX - 1)
        assert max(map(len, peer.calls)) == ITEMS_MAX


async def test_cancelled_requests_are_not_sent():
    peer = Peer()
    async with lines(peer) as line:
        first = line.ask("a", 1)
        await asyncio.sleep(0)
        gone, kept = line.ask("a", 2), line.ask("a", 3)
        gone.cancel()
        peer.go.set()
        assert (await first, await kept) == (2, 6)
        assert peer.calls == [[1], [3]]


async def test_pending_requests_fail_when_the_service_stops():
    peer = Peer()
    async with lines(peer) as line:
        under_way = line.ask("a", 1)
        await asyncio.sleep(0)
        waiting = line.ask("a", 2)
        never_begun = line.ask("b", 3)
    for future in (under_way, waiting, never_begun):
        with pytest.raises(ConnectionError, match="is stopping"):
            await future
    with pytest.raises(Unavailable):
        line.ask("a", 4)
