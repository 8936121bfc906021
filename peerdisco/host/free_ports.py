"""Finds free ports on this machine, for daemons that run side by side."""

from __future__ import annotations

import contextlib
import random
import socket
from collections import deque

PORTS = range(10_100, 32_768)
"""Below the ephemeral port ranges: an outgoing connection could take a port there before the daemon
has bound it. Browsers refuse 10080."""

_given: deque[int] = deque(maxlen=200)
"""The latest ports of this process: their daemons may not have started yet, or be restarting."""

_TRIES_MAX = 1_000


def free_ports(host: str, count: int) -> list[int]:
    """Different ports that are free for TCP and UDP now. Raises OSError when there are too few."""
    draws = random.SystemRandom()
    with contextlib.ExitStack() as stack:
        ports: list[int] = []
        for _ in range(_TRIES_MAX):
            if len(ports) == count:
                return ports
            if (port := draws.choice(PORTS)) in _given:
                continue
            tcp = stack.enter_context(socket.socket())
            udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            with contextlib.suppress(OSError):
                tcp.bind((host, port))
                udp.bind((host, port))
                ports.append(port)
                _given.append(port)
    raise OSError(f"not enough free ports on {host}: need {count} from {PORTS[0]} to {PORTS[-1]}")
