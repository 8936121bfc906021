"""Checks that UDP works between two nodes.

Joining uses TCP, gossip uses UDP. If a firewall allowed only TCP, the new member would soon be
declared dead, so a joining node checks UDP first and can name the problem.
"""

from __future__ import annotations

import asyncio

from peerdisco.node.joining.names import resolve_all
from peerdisco_common.addresses import Address
from peerdisco_gossip import Datagrams

CHANNEL = 3
PING = b"?"
PONG = b"!"
INTERVAL_S = 0.25


class Reachability:
    """Pings other nodes over UDP, and responds to their pings."""

    def __init__(self, datagrams: Datagrams) -> None:
        self._datagrams = datagrams
        self._responded = asyncio.Event()
        datagrams.subscribe(CHANNEL, self._on_datagram)

    async def reach(self, addresses: list[Address], *, timeout: float) -> bool:
        """Return True if any of the addresses responds by UDP within `timeout` seconds."""
        self._responded.clear()
        try:
            async with asyncio.timeout(timeout):
                numeric = await resolve_all(addresses)
                while not self._responded.is_set():
                    for address in numeric:
                        self._datagrams.send(address, CHANNEL, PING)
                    await asyncio.sleep(INTERVAL_S)
        except TimeoutError:
            return self._responded.is_set()
        return True

    def _on_datagram(self, _: str, address: Address, payload: bytes) -> None:
        if payload == PING:
            self._datagrams.send(address, CHANNEL, PONG)
        elif payload == PONG:
            self._responded.set()
