"""Two nodes' `Peers` with real mutual TLS on loopback."""

import asyncio
import contextlib
import socket

from aiohttp import web

from peerdisco.host.tls import MutualTls
from peerdisco.node.peers import Peers
from peerdisco.security.secrets import node_id_of_private

SECRET = bytes(range(32))
KEYS = [bytes([n]) * 32 for n in (1, 2)]
IDS = [node_id_of_private(key) for key in KEYS]


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class Pair:
    """Two `Peers` that know each other, with what they received and lost."""

    def __init__(self, secrets=(SECRET, SECRET)):
        self.ports = [free_port(), free_port()]
        self.frames: list[tuple[str, bytes]] = []
        self.lost: list[str] = []
        self.frame_arrived = asyncio.Event()
        self.link_lost = asyncio.Event()
        self.stacks = [contextlib.AsyncExitStack(), contextlib.AsyncExitStack()]
        self.peers = [
            Peers(
                IDS[index],
                MutualTls(secrets[index], KEYS[index]),
                lambda peer: ("127.0.0.1", self.ports[IDS.index(peer)]) if peer in IDS else None,
                self._on_frame,
                self._on_lost,
            )
            for index in (0, 1)
        ]

    async def listen(self, index):
        """Let one of the two listen, and call out, until its stack is closed."""
        listening = self.peers[index].listening("127.0.0.1", self.ports[index], web.RouteTableDef())
        await self.stacks[index].enter_async_context(listening)

    def streams(self):
        """The streams for calls from the first to the second."""
        return list(self.peers[0]._calls.current.values())

    def _on_frame(self, sender, frame):
        self.frames.append((sender, frame))
        self.frame_arrived.set()

    def _on_lost(self, peer):
        self.lost.append(peer)
        self.link_lost.set()

    async def __aenter__(self):
        for index in (0, 1):
            await self.listen(index)
        return self

    async def __aexit__(self, *_):
        for stack in self.stacks:
            await stack.aclose()


async def outcome(work):
    try:
        return await work
    except OSError as error:
        return error


async def echo(sender, body):
    return sender.encode() + b" " + body
