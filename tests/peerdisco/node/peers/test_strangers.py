"""Whoever connects to the peer port and says nothing is in nobody's way."""

import asyncio
import contextlib
import gc
import socket
import weakref
from asyncio.sslproto import SSLProtocol

import pytest
from aiohttp import web

from peerdisco.host.tls import MutualTls
from peerdisco.node.peers import Peers
from peerdisco.security.secrets import node_id_of_private
from peerdisco_webui.http.listener import UNAUTHENTICATED_MAX

pytestmark = pytest.mark.quick

NODES = [(node_id_of_private(key), key) for key in (b"1" * 32, b"2" * 32)]


async def test_peers_reach_each_other_beside_strangers_that_never_begin_tls():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    one, other = (
        Peers(name, MutualTls(bytes(32), key), lambda _: ("127.0.0.1", port), _ignore, _ignore)
        for name, key in NODES
    )

    async def echo(sender, body):
        return sender.encode() + body

    other.serve("echo", echo)
    async with (
        other.listening("127.0.0.1", port, web.RouteTableDef()),
        one.listening("127.0.0.1", 0, web.RouteTableDef()),
        contextlib.AsyncExitStack() as connections,
    ):
        assert await one.call(NODES[1][0], "echo", b"", timeout=30)
        streams = []
        for _ in range(UNAUTHENTICATED_MAX + 1):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            connections.callback(writer.close)
            streams.append(reader)
        with contextlib.suppress(ConnectionResetError):
            assert await asyncio.wait_for(streams[0].read(), 30) == b""
        assert not streams[1].at_eof()
        # By the stream that there was, and by a new connection.
        for body in (b"", bytes(1 << 20)):
            answer = await one.call(NODES[1][0], "echo", body, timeout=30)
            assert answer == NODES[0][0].encode() + body


async def test_a_stranger_without_tls_leaves_nothing_in_memory(
    monkeypatch,
):
    """Regression: each left 256 KiB until cycles were collected: hundreds of MB in all."""
    made: list[weakref.ref[SSLProtocol]] = []
    gone: asyncio.Queue[object] = asyncio.Queue()
    make = SSLProtocol.__init__

    def note(self, *arguments, **options):
        made.append(weakref.ref(self, gone.put_nowait))
        make(self, *arguments, **options)

    monkeypatch.setattr(SSLProtocol, "__init__", note)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    name, key = NODES[0]
    peers = Peers(name, MutualTls(bytes(32), key), lambda _: None, _ignore, _ignore)
    gc.disable()
    try:
        async with peers.listening("127.0.0.1", port, web.RouteTableDef()), asyncio.timeout(30):
            for said in (b"", b"GET / HTTP/1.1\r\n\r\n"):
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.write(said)
                writer.close()
                await gone.get()
    finally:
        gc.enable()


def _ignore(*_):
    pass
