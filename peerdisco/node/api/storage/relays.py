"""Hands a client's TLS connection to a mover, a separate process for large transfers.

A TLS session cannot move to another process, so the client must start a new session:

1. peerdisco's clients offer this in a request header. Other HTTP clients cannot do it.

2. The node passes the socket to a mover, and responds with status 101.

3. The client performs a TLS handshake with the mover, and repeats its request.

4. The mover relays the request over a plain connection, where it is authorized as usual.
"""

import math
import socket

from aiohttp import web

from peerdisco.machine import Movers
from peerdisco_common.rest.messages import RELAY_HEADER
from peerdisco_webui.http.listener import RELAYED

RELAYED_BYTES_MIN = 4 << 20
"""For a shorter body, a second handshake and a repeated request cost more than they save."""


class Relayed(ConnectionResetError):
    """Raised to end a request handler whose connection a data transfer process has taken over."""


def offers_relay(request: web.Request) -> bool:
    """Return True if a request uses TLS, and its client agrees to reconnect for a large transfer.

    A data transfer process can then take over the connection, and do the encryption.
    """
    return RELAY_HEADER in request.headers and request.get_extra_info("ssl_object") is not None


async def relay_if_large(request: web.Request, movers: Movers, size: float = math.inf) -> None:
    """Hand a client's TLS connection to a data transfer process, if the transfer is large.

    `size` is the number of bytes to transfer.

    Raises Relayed once that process has the connection. Returns normally if the transfer is small,
    the client has not agreed to reconnect, or no such process is available.
    """
    client = request.transport
    if client is None or not offers_relay(request):
        return
    if size < max(RELAYED_BYTES_MIN, movers.bytes_min):
        return
    server_end, mover_end = socket.socketpair()
    # If no mover takes its end of the pair, closing that end also closes the plain connection.
    with mover_end:
        await request.app[RELAYED].serve(server_end, client)
        if client.is_closing() or client.get_write_buffer_size():
            return
        try:
            movers.relay(client.get_extra_info("socket").fileno(), mover_end.fileno())
        except OSError:
            return
    # Nothing may await from here on, because the next bytes that arrive belong to the mover.
    client.write(b"HTTP/1.1 101 Switching Protocols\r\n\r\n")
    client.abort()
    raise Relayed
