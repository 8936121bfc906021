"""`Datagrams`: lets all parts of a node share one encrypted UDP port.

Each payload is encrypted together with a channel number. The receiver passes the payload to that
channel's handler, along with the ID of the authenticated sender. Delivery is best effort: packets
that cannot be sent or authenticated are dropped and counted.
"""

from collections.abc import Callable
from typing import Final

from peerdisco_gossip.cipher import PacketCipher
from peerdisco_gossip.limits import PAYLOAD_BYTES_MAX
from peerdisco_gossip.port import Address, OpenPort, Port, open_aioudp_port

CHANNEL_GOSSIP: Final = 0
CHANNEL_DHT: Final = 1
CHANNEL_HEARTBEATS: Final = 2

_PREFIXES: Final = tuple(bytes((channel,)) for channel in range(256))

Handler = Callable[[str, Address, bytes], None]
"""A callback that receives the sender's node ID, the source address and the payload."""


class Datagrams:
    """An encrypted UDP socket that carries several numbered channels.

    Create it with `open`, and release it with `aclose`.
    """

    def __init__(self, me: str, cipher: PacketCipher) -> None:
        self._me = me
        self._cipher = cipher
        self._port: Port | None = None
        self._handlers: dict[int, Handler] = {}
        self._stats = {"own": 0, "no_handler": 0, "too_long": 0}

    @classmethod
    async def open(
        cls,
        me: str,
        cipher: PacketCipher,
        host: str,
        port: int,
        open_port: OpenPort = open_aioudp_port,
    ) -> Datagrams:
        """Bind an encrypted UDP socket. If `port` is 0, any free port is used.

        Raises OSError if the socket cannot be bound.
        """
        opened = cls(me, cipher)
        opened._port = await open_port(host, port, opened._receive)
        return opened

    @property
    def local_address(self) -> Address:
        assert self._port is not None
        return self._port.local_address

    @property
    def stats(self) -> dict[str, int]:
        """The packet and error counters of the socket, the cipher and the channels, by name."""
        port = self._port.stats if self._port is not None else {}
        return {**port, **self._cipher.stats, **self._stats}

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        """Encrypt a payload and send it on a channel, without waiting for delivery.

        Returns False if the payload was dropped, for example because it is longer than
        `PAYLOAD_BYTES_MAX`.
        """
        if self._port is None:
            return False
        if len(payload) > PAYLOAD_BYTES_MAX:
            self._stats["too_long"] += 1
            return False
        return self._port.send(address, self._cipher.encrypt(_PREFIXES[channel] + payload))

    def subscribe(self, channel: int, handler: Handler) -> None:
        """Call `handler` for every payload that arrives on `channel`.

        A channel can have only one handler, and the handler must not block.
        """
        assert channel not in self._handlers, f"channel {channel} already has a handler"
        self._handlers[channel] = handler

    async def aclose(self) -> None:
        """Close the socket. Calling this again has no effect."""
        if self._port is not None:
            await self._port.aclose()

    def _receive(self, address: Address, packet: bytes) -> bool:
        """Decrypt a packet and pass its payload to the channel's handler.

        Returns True if the packet is authentic and came from another node.
        """
        opened = self._cipher.decrypt(packet)
        if opened is None:
            return False
        sender, payload = opened
        if sender == self._me:
            self._stats["own"] += 1  # an echo, or a node with a copied data directory
            return False
        handler = self._handlers.get(payload[0]) if payload else None
        if handler is None:
            self._stats["no_handler"] += 1
            return True
        handler(sender, address, payload[1:])
        return True
