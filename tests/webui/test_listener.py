"""Unauthenticated connections: the oldest are closed when there are too many."""

import asyncio
import socket
from contextlib import asynccontextmanager

import aiohttp
import pytest
from aiohttp import web

from peerdisco.host.tls import MutualTls
from peerdisco.security.names import ANY_NODE
from peerdisco_webui.http import listener
from peerdisco_webui.http.listener import UNAUTHENTICATED_MAX
from peerdisco_webui.http.security import Access, by_token

pytestmark = pytest.mark.ci

Address = tuple[str, int]


@pytest.fixture
def address(whole_node):
    app = whole_node.app(
        authorize=by_token(lambda token: Access.READ if token == "reader" else Access.PUBLIC)
    )
    with whole_node.serving(app) as bound:
        host, _, port = bound.partition(":")
        yield host, int(port)


@asynccontextmanager
async def idle(address, count):
    connections = [await asyncio.open_connection(*address) for _ in range(count)]
    try:
        yield [reader for reader, _ in connections]
    finally:
        for _, writer in connections:
            writer.close()


async def until_closed(connection):
    try:
        assert await asyncio.wait_for(connection.read(), 30) == b""
    except ConnectionResetError:
        pass


async def test_the_oldest_unauthenticated_connections_are_closed(address, caplog):
    """The oldest connection of all is authenticated, and stays."""
    known, writer = await asyncio.open_connection(*address)

    async def ask():
        writer.write(b"GET /api/v1/members HTTP/1.1\r\nHost: localhost\r\n")
        writer.write(b"Authorization: Bearer reader\r\n\r\n")
        head = await asyncio.wait_for(known.readuntil(b"\r\n\r\n"), 30)
        length = head.lower().partition(b"content-length: ")[2].partition(b"\r")[0]
        await known.readexactly(int(length))
        return head.partition(b"\r")[0]

    assert await ask() == b"HTTP/1.1 200 OK"
    async with idle(address, UNAUTHENTICATED_MAX + 20) as connections:
        for connection in connections[:20]:
            await until_closed(connection)
        assert not connections[20].at_eof()
        health = f"http://{address[0]}:{address[1]}/healthz"
        async with aiohttp.ClientSession() as stranger, stranger.get(health) as response:
            assert response.status == 200
        assert await ask() == b"HTTP/1.1 200 OK"
    writer.close()
    assert sum("idle_connections_closed" in line for line in caplog.messages) == 1


async def test_one_address_cannot_use_up_all_connections(address, monkeypatch):
    monkeypatch.setattr(listener, "UNAUTHENTICATED_PER_ADDRESS_MAX", 2)
    monkeypatch.setattr(listener, "is_loopback", lambda _: False)
    async with idle(address, 3) as (first, second, _):
        await until_closed(first)
        assert not second.at_eof()


@pytest.mark.parametrize("turns", range(4))
async def test_a_connection_that_comes_as_the_port_closes_is_closed(turns):
    runner = web.AppRunner(web.Application(), shutdown_timeout=0.05)
    waiting = listener.UnauthenticatedConnections()
    async with listener.listening(runner, waiting, "127.0.0.1", 0, None) as address:
        client = socket.create_connection(address)
        for _ in range(turns):
            await asyncio.sleep(0)
    reader, writer = await asyncio.open_connection(sock=client)
    await until_closed(reader)
    writer.close()


async def test_a_silent_tls_client_keeps_no_connection_open_after_the_stop():
    """A graceful close waits for the client's answer, which would outlast the event loop."""
    security = MutualTls(b"s" * 32, b"k" * 32)
    app = web.Application()
    unauthenticated = listener.UnauthenticatedConnections()
    app.cleanup_ctx.append(unauthenticated.serve)
    runner = web.AppRunner(app)
    context = security.server_context()
    with security.client_context().wrap_socket(socket.socket(), server_hostname=ANY_NODE) as client:
        async with listener.listening(runner, unauthenticated, "127.0.0.1", 0, context) as bound:
            await asyncio.to_thread(client.connect, bound)
            while not runner.server.connections:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            unauthenticated._waiting.clear()  # as after an authorized request
            served = runner.server.connections[0].transport.get_extra_info("socket")
        await asyncio.sleep(0)
        assert served.fileno() == -1
