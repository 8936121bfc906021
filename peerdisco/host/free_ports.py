"""Finds free ports on this machine, for daemons that run side by side."""

from __future__ import annotations

import contextlib
import random
import socket

_FIRST, _LAST = 10_000, 32_767
"""Below the ephemeral port ranges: an outgoing connection could take a port there before the daemon
has bound it."""

_TRIES_MAX = 1_000


def free_ports(host: str, count: int) -> list[int]:
    """Different ports that are free for TCP and UDP now. Raises OSError when there are too few."""
    draws = random.SystemRandom()
    with contextlib.ExitStack() as stack:
        ports: list[int] = []
        for _ in range(_TRIES_MAX):
            if len(ports) == count:
                return ports
            port = draws.randint(_FIRST, _LAST)
            tcp = stack.enter_context(socket.socket())
            udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            with contextlib.suppress(OSError):
                tcp.bind((host, port))
                udp.bind((host, port))
                ports.append(port)
    raise OSError(f"not enough free ports on {host}: need {count} between {_FIRST} and {_LAST}")
