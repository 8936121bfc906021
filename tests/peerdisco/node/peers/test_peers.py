"""Peer HTTP between two real nodes' worth of mutual TLS on loopback."""

import asyncio
import errno
import logging
import os
import socket
from types import SimpleNamespace
from typing import Any, cast

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from peerdisco.machine import NoMovers, TransportSecurity
from peerdisco.node.peers import calls as calls_module
from peerdisco.node.peers.fetches import FETCHES_PER_PEER_MAX
from peerdisco.node.peers.handlers import Handlers
from peerdisco.node.peers.links import CONNECT_TIMEOUT_S
from peerdisco.node.peers.server import peer_app
from peerdisco.node.peers.service import STREAMED_BODY_BYTES_MAX
from peerdisco.security.secrets import node_id_of_private
from tests.peerdisco.node.peers.pair import IDS, SECRET, Pair, echo, free_port, outcome


@pytest.mark.ci
async def test_a_call_is_answered_and_the_sender_is_known():
    async with Pair() as pair:
        for peers in pair.peers:
            peers.serve("echo", echo)
        expected = IDS[0].encode() + b" hello"
        assert expected == await pair.peers[0].call(IDS[1], "echo", b"hello", timeout=5)
        assert expected == await pair.peers[0].call(IDS[0], "echo", b"hello", timeout=5)


@pytest.mark.ci
async def test_a_raising_handler_is_a_connection_error_for_the_caller():
    async def broken(sender, body):
        raise RuntimeError("boom")

    async with Pair() as pair:
        pair.peers[1].serve("broken", broken)
        with pytest.raises(ConnectionError):
            await pair.peers[0].call(IDS[1], "broken", b"", timeout=5)
        with pytest.raises(ConnectionError):
            await pair.peers[0].call(IDS[1], "no such method", b"", timeout=5)


@pytest.mark.ci
async def test_a_disk_error_reaches_the_caller_and_is_not_logged_as_a_bug(
    caplog,
):
    """After the handler began, nobody knows how far it came: that is a reset, not a refusal."""

    async def broken(sender, body):
        raise OSError(errno.EIO, "the disk failed")

    async with Pair() as pair:
        pair.peers[1].serve("broken", broken)
        with pytest.raises(ConnectionResetError):
            await pair.peers[0].call(IDS[1], "broken", b"", timeout=5)
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


async def test_a_silent_handler_is_a_timeout_for_the_caller():
    async def silent(sender, body):
        await asyncio.sleep(60)
        return b""

    async with Pair() as pair:
        pair.peers[1].serve("silent", silent)
        for body in (b"", bytes(STREAMED_BODY_BYTES_MAX + 1)):
            with pytest.raises(TimeoutError, match="no response in time"):
                await pair.peers[0].call(IDS[1], "silent", body, timeout=0.2)


@pytest.mark.ci
@pytest.mark.parametrize("callee", IDS)
async def test_a_handler_runs_to_its_end_although_its_caller_gave_up(callee):
    """Wherever it runs; ended half way it would leave its work to nobody."""
    begun, go_on, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def slow(sender, body):
        begun.set()
        await go_on.wait()
        ended.set()
        return b""

    async with Pair() as pair, asyncio.timeout(30):
        await _give_up(pair, callee, slow, begun)
        go_on.set()
        await ended.wait()


async def _give_up(pair, callee, handler, begun):
    """Call a handler, and wait no longer once it has begun."""
    for peers in pair.peers:
        peers.serve("slow", handler)
    call = asyncio.create_task(pair.peers[0].call(callee, "slow", b"", timeout=30))
    await begun.wait()
    call.cancel()
    await asyncio.wait([call])


@pytest.mark.ci
async def test_a_node_has_no_more_calls_to_itself_than_a_peer_may_have(
    monkeypatch,
):
    """Handlers that hang would pile up, as each caller gives up and asks again."""
    monkeypatch.setattr(calls_module, "PENDING_MAX", 2)
    go_on = asyncio.Event()

    async def hanging(sender, body):
        await go_on.wait()
        return b"done"

    async with Pair() as pair:
        peers = pair.peers[0]
        peers.serve("hanging", hanging)
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await peers.call(IDS[0], "hanging", b"", timeout=0.01)
        with pytest.raises(ConnectionError, match="too many pending calls"):
            await peers.call(IDS[0], "hanging", b"", timeout=5)
        go_on.set()
        await asyncio.sleep(0.01)
        assert await peers.call(IDS[0], "hanging", b"", timeout=5) == b"done"


@pytest.mark.ci
@pytest.mark.parametrize("callee", IDS)
async def test_a_bug_in_a_handler_is_logged_although_its_caller_gave_up(callee, caplog):
    begun, go_on = asyncio.Event(), asyncio.Event()

    async def broken(sender, body):
        begun.set()
        await go_on.wait()
        raise RuntimeError("boom")

    async with Pair() as pair, asyncio.timeout(30):
        await _give_up(pair, callee, broken, begun)
        go_on.set()
        await asyncio.sleep(0.1)  # many turns of this loop, in which all of that happens
    [record] = [record for record in caplog.records if record.levelno >= logging.ERROR]
    assert record.exc_info is not None
    assert "slow" in record.getMessage()


@pytest.mark.ci
async def test_a_node_that_stops_waits_for_no_call_to_itself():
    async def silent(sender, body):
        await asyncio.sleep(60)
        return b""

    async with Pair() as pair, asyncio.timeout(10):
        peers = pair.peers[0]
        peers.serve("silent", silent)
        async with asyncio.TaskGroup() as tasks:
            call = tasks.create_task(outcome(peers.call(IDS[0], "silent", b"", timeout=60)))
            await asyncio.sleep(0.1)
            await pair.stacks[0].aclose()
        assert isinstance(call.result(), ConnectionResetError)
        assert isinstance(
            await outcome(peers.call(IDS[0], "silent", b"", timeout=60)), ConnectionError
        )


@pytest.mark.ci
async def test_calls_share_a_stream_and_do_not_wait_for_each_other():
    go = asyncio.Event()

    async def slow(sender, body):
        await go.wait()
        return b"slow"

    async with Pair() as pair:
        pair.peers[1].serve("echo", echo)
        pair.peers[1].serve("slow", slow)
        async with asyncio.TaskGroup() as group:
            first = group.create_task(pair.peers[0].call(IDS[1], "slow", b"", timeout=5))
            for number in range(20):
                answer = await pair.peers[0].call(IDS[1], "echo", b"%d" % number, timeout=5)
                assert answer == IDS[0].encode() + b" %d" % number
            assert not first.done()
            go.set()
        assert first.result() == b"slow"
        assert len(pair.streams()) == 1


@pytest.mark.ci
async def test_a_long_body_does_not_use_the_stream():
    async with Pair() as pair:
        pair.peers[1].serve("echo", echo)
        body = bytes(STREAMED_BODY_BYTES_MAX + 1)
        answer = await pair.peers[0].call(IDS[1], "echo", body, timeout=5)
        assert answer == IDS[0].encode() + b" " + body
        assert pair.streams() == []


async def test_a_broken_stream_fails_pending_calls_and_is_reopened_for_the_next():
    started = asyncio.Event()

    async def silent(sender, body):
        started.set()
        await asyncio.sleep(60)
        return b""

    async with Pair() as pair:
        pair.peers[1].serve("silent", silent)
        pair.peers[1].serve("echo", echo)
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(
                outcome(pair.peers[0].call(IDS[1], "silent", b"", timeout=5))
            )
            await started.wait()
            await pair.stacks[1].aclose()
        assert isinstance(waiting.result(), ConnectionResetError)
        await pair.listen(1)
        assert await pair.peers[0].call(IDS[1], "echo", b"", timeout=5)


async def test_a_silent_stream_is_closed():
    """After a partition a new connection is there at once; the old one waits for its timers."""

    async def silent(sender, body):
        await asyncio.sleep(60)
        return b""

    async with Pair() as pair:
        pair.peers[1].serve("silent", silent)
        pair.peers[1].serve("echo", echo)
        await pair.peers[0].call(IDS[1], "echo", b"", timeout=5)
        old = pair.streams()
        with pytest.raises(TimeoutError):
            await pair.peers[0].call(IDS[1], "silent", b"", timeout=0.2)
        await pair.peers[0].call(IDS[1], "echo", b"", timeout=5)
        assert len(pair.streams()) == 1
        assert pair.streams() != old


@pytest.mark.ci
async def test_an_invalid_frame_ends_the_stream():
    async with Pair() as pair, pair.peers[0]._socket(IDS[1], "/calls", 60) as socket:
        await socket.send_bytes(b"nonsense")
        message = await socket.receive(5)
        assert message.type is aiohttp.WSMsgType.CLOSE


@pytest.mark.ci
async def test_a_fetch_streams_and_a_broken_one_never_looks_complete():
    async def pieces(sender, body):
        for _ in range(3):
            yield b"x" * 1000
        if body == b"break":
            raise RuntimeError("boom")

    async with Pair() as pair:
        pair.peers[1].serve_fetch("pieces", pieces)
        async with pair.peers[0].fetch(IDS[1], "pieces", b"", timeout=5) as stream:
            assert 3000 == sum([len(piece) async for piece in stream])
        with pytest.raises(ConnectionError):
            async with pair.peers[0].fetch(IDS[1], "pieces", b"break", timeout=5) as stream:
                assert [piece async for piece in stream]


async def test_fetches_that_take_long_hold_up_nothing_else():
    arrived = asyncio.Semaphore(0)

    async def endless(sender, body):
        yield b"x"
        await asyncio.sleep(60)

    async def take(sender, body, source):
        return b"".join([piece async for piece in source])

    async def source():
        yield b"pushed"

    async def fetch(peers):
        async with peers.fetch(IDS[1], "endless", b"", timeout=60) as stream:
            async for _ in stream:
                arrived.release()

    async with Pair() as pair:
        one, other = pair.peers
        other.serve_fetch("endless", endless)
        other.serve_push("take", take)
        other.serve("echo", echo)
        fetches = [asyncio.create_task(fetch(one)) for _ in range(FETCHES_PER_PEER_MAX + 1)]
        for _ in range(FETCHES_PER_PEER_MAX):
            await arrived.acquire()
        assert await one.call(IDS[1], "echo", b"", timeout=5)
        assert b"pushed" == await one.push(IDS[1], "take", b"", source(), timeout=5)
        assert arrived.locked(), "one fetch too many"
        for task in fetches:
            task.cancel()
        await asyncio.wait(fetches)


@pytest.mark.ci
async def test_a_push_streams_and_a_broken_one_is_noticed_by_the_receiver():
    seen: list[str] = []

    async def take(sender, body, source):
        try:
            size = sum([len(piece) async for piece in source])
        except ConnectionError:
            seen.append("broken")
            raise
        return body + b" %d" % size

    async def source(breaks):
        for _ in range(4):
            yield bytes(700_000)
        if breaks:
            raise ValueError("the disk is gone")

    async with Pair() as pair:
        pair.peers[1].serve_push("take", take)
        answer = await pair.peers[0].push(IDS[1], "take", b"all", source(False), timeout=5)
        assert b"all 2800000" == answer
        with pytest.raises((OSError, ValueError)):
            await pair.peers[0].push(IDS[1], "take", b"all", source(True), timeout=5)
        for _ in range(100):
            if seen:
                break
            await asyncio.sleep(0.02)
        assert ["broken"] == seen


@pytest.mark.ci
async def test_a_link_delivers_frames_in_order_and_reports_its_loss():
    async with Pair() as pair:
        for number in range(50):
            assert pair.peers[0].links.send(IDS[1], b"%d" % number)
        while len(pair.frames) < 50:
            pair.frame_arrived.clear()
            await asyncio.wait_for(pair.frame_arrived.wait(), 5)
        assert [(IDS[0], b"%d" % number) for number in range(50)] == pair.frames
        await pair.stacks[1].aclose()
        await asyncio.wait_for(pair.link_lost.wait(), 5)
        assert IDS[1] in pair.lost


@pytest.mark.ci
async def test_a_stream_that_opens_while_the_node_stops_ends_at_once():
    """Its request was on the way already. It would be cut off later, with its timers running."""
    everybody = cast("TransportSecurity", SimpleNamespace(identify=lambda *_: "a peer"))
    app = peer_app(Handlers(), lambda *_: None, NoMovers(), everybody, web.RouteTableDef(), ())
    async with TestServer(app) as server, aiohttp.ClientSession() as session:
        async with session.ws_connect(server.make_url("/calls")) as early:
            await app.shutdown()
            assert aiohttp.WSMsgType.CLOSED == (await early.receive(timeout=5)).type
        async with session.ws_connect(server.make_url("/calls")) as late:
            assert aiohttp.WSMsgType.CLOSED == (await late.receive(timeout=5)).type


@pytest.mark.ci
async def test_a_stream_that_fails_after_its_caller_gave_up_is_no_bug(
    caplog,
):
    async with Pair() as pair:
        with socket.create_server(("127.0.0.1", 0)) as mute:
            pair.ports[1] = mute.getsockname()[1]
            with pytest.raises(TimeoutError):
                await pair.peers[0].call(IDS[1], "echo", b"", timeout=0.05)
        await pair.stacks[0].aclose()  # which ends the stream
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.ci
@pytest.mark.parametrize("method", ["call", "push"])
async def test_a_truncated_request_is_not_logged_as_an_error(method, caplog):
    caplog.set_level(logging.INFO)
    everybody = cast("TransportSecurity", SimpleNamespace(identify=lambda *_: "a peer"))
    handlers = Handlers()
    handlers.calls["echo"] = echo
    handlers.pushes["echo"] = cast("Any", echo)
    app = peer_app(handlers, lambda *_: None, NoMovers(), everybody, web.RouteTableDef(), ())
    runner, port = web.AppRunner(app), free_port()
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        head = f"POST /{method}/echo HTTP/1.1\r\nHost: here\r\nContent-Length: 99\r\n\r\n"
        writer.write(head.encode() + b"\0")
        await writer.drain()
        await asyncio.sleep(0.05)
        writer.transport.abort()
        async with asyncio.timeout(5):
            while "request_truncated" not in caplog.text:  # noqa: ASYNC110 - a log rings no bell
                await asyncio.sleep(0.01)
    finally:
        await runner.cleanup()
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.ci
async def test_a_mover_request_on_a_closing_connection_gets_a_400():
    """A TLS connection that is closing still has its transport, but no socket."""
    everybody = cast("TransportSecurity", SimpleNamespace(identify=lambda *_: "a peer"))
    app = peer_app(Handlers(), lambda *_: None, NoMovers(), everybody, web.RouteTableDef(), ())

    @web.middleware
    async def closing(request, handler):
        request.transport.get_extra_info = lambda name, default=None: default
        return await handler(request)

    app.middlewares.append(closing)
    async with TestServer(app) as server, aiohttp.ClientSession() as session:
        assert 400 == (await session.get(server.make_url("/mover"))).status


@pytest.mark.ci
async def test_a_node_of_another_cluster_is_refused_both_ways():
    async with Pair((SECRET, bytes(32))) as pair:
        for peers in pair.peers:
            peers.serve("echo", echo)
        for one, other in ((0, 1), (1, 0)):
            with pytest.raises(OSError):
                await pair.peers[one].call(IDS[other], "echo", b"", timeout=5)


@pytest.mark.ci
async def test_a_caller_without_a_certificate_reaches_nothing():
    async with Pair() as pair:
        pair.peers[1].serve("echo", echo)
        url = f"https://127.0.0.1:{pair.ports[1]}/call/echo"
        async with aiohttp.ClientSession() as session, session.post(url, ssl=False) as response:
            assert 401 == response.status


async def test_a_link_to_a_peer_that_accepts_but_stays_silent_times_out():
    """A partition may swallow what follows: who waits for it is deaf when it heals."""
    async with Pair() as pair:
        with socket.create_server(("127.0.0.1", 0)) as mute:
            pair.ports[1] = mute.getsockname()[1]
            async with asyncio.timeout(CONNECT_TIMEOUT_S + 2):
                with pytest.raises(TimeoutError):
                    async with pair.peers[0]._socket(IDS[1], "/link", None):
                        pass


@pytest.mark.ci
async def test_a_refused_connection_reports_the_system_error():
    """ConnectionError is the promise that the peer has not taken the request."""
    async with Pair() as pair:
        pair.ports[1] = free_port()
        with pytest.raises(ConnectionRefusedError) as refused:
            await pair.peers[0].call(IDS[1], "echo", b"", timeout=5)
        assert str(refused.value) == f"127.0.0.1:{pair.ports[1]}: {os.strerror(errno.ECONNREFUSED)}"


@pytest.mark.ci
async def test_a_node_that_took_over_an_address_gets_nothing_meant_for_another():
    """Not even over a connection that was made to whoever is there. The words name the cause."""
    taken: list[bytes] = []

    async def take(sender, body, source):
        taken.append(body)
        return b"".join([piece async for piece in source])

    async def source():
        yield b"bytes"

    gone = node_id_of_private(bytes([3]) * 32)
    async with Pair() as pair:
        address = ("127.0.0.1", pair.ports[1])
        pair.peers[1].serve("echo", echo)
        pair.peers[1].serve_push("take", take)
        await pair.peers[0].call_address(address, "echo", b"", timeout=5)
        pair.peers[0].address_of = lambda _: address
        with pytest.raises(OSError, match="certificate is not accepted: Hostname mismatch"):
            await pair.peers[0].push(gone, "take", b"", source(), timeout=5)
    assert [] == taken
