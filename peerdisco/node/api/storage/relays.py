"""Large bodies over TLS: the client begins its session anew with a mover, which relays it.

A TLS session cannot change its process, and other HTTP clients cannot begin a second one. Ours
offer that in a header. The response is then 101, and they repeat their request after the handshake.
It arrives on a plain connection from the mover, is authorized like any other, and a mover can
carry its body.
"""

from __future__ import annotations

import math
import socket

from aiohttp import web

from peerdisco.machine import Movers
from peerdisco_common.rest.messages import RELAY_HEADER
from peerdisco_webui.http.listener import RELAYED

RELAYED_BYTES_MIN = 4 << 20
"""A shorter body costs a node less than a second handshake and a repeated request."""


class Relayed(ConnectionResetError):
    """The request's connection is a mover's now, so its response goes nowhere."""


def offers_relay(request: web.Request) -> bool:
    """Whether the event loop does the TLS of this request, and its client would let a mover."""
    return RELAY_HEADER in request.headers and request.get_extra_info("ssl_object") is not None


async def relay_if_large(request: web.Request, movers: Movers, size: float = math.inf) -> None:
    """Raise Relayed if a body of this size is worth it, and a mover has taken the connection."""
    client = request.transport
    if client is None or not offers_relay(request):
        return
    if size < max(RELAYED_BYTES_MIN, movers.bytes_min):
        return
    ours, theirs = socket.socketpair()
    with theirs:  # without a mover, this ends the plain connection again
        await request.app[RELAYED].serve(ours, client)
        if client.is_closing() or client.get_write_buffer_size():
            return
        try:
            movers.relay(client.get_extra_info("socket").fileno(), theirs.fileno())
        except OSError:
            return
    # No await from here on: the next bytes that arrive are the mover's.
    client.write(b"HTTP/1.1 101 Switching Protocols\r\n\r\n")
    client.abort()
    raise Relayed
