"""Checks that UDP works between two nodes.

Joining uses TCP, gossip uses UDP. If a firewall allowed only TCP, the new member would soon be
declared dead, so a joining node checks UDP first and can name the problem.
"""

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
        self._listeners: list[list[str]] = []
        """For each call of `reach` in progress, the nodes that have responded."""
        datagrams.subscribe(CHANNEL, self._on_datagram)

    async def reach(self, addresses: list[Address], *, timeout: float, node: str = "") -> bool:
        """Return True if any of the addresses responds by UDP within `timeout` seconds.

        If `node` is given, only a response from the node with that ID counts.
        """
        responders: list[str] = []

        def has_response() -> bool:
            return node in responders if node else bool(responders)

        self._listeners.append(responders)
        try:
            async with asyncio.timeout(timeout):
                numeric = await resolve_all(addresses)
                while not has_response():
                    for address in numeric:
                        self._datagrams.send(address, CHANNEL, PING)
                    await asyncio.sleep(INTERVAL_S)
        except TimeoutError:
            return has_response()
        finally:
            self._listeners = [other for other in self._listeners if other is not responders]
        return True

    def _on_datagram(self, sender: str, address: Address, payload: bytes) -> None:
        if payload == PING:
            self._datagrams.send(address, CHANNEL, PONG)
        elif payload == PONG:
            for responders in self._listeners:
                responders.append(sender)
