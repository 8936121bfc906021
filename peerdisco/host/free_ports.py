"""Finds free ports on this machine, for daemons that run side by side."""

import contextlib
import random
import socket
from collections import deque

PORTS = range(10_100, 32_768)
"""The ports to choose from. They lie below the ephemeral range, in which an outgoing connection
could take a port before the daemon binds it, and above 10080, which browsers refuse."""

_recent_ports: deque[int] = deque(maxlen=200)
"""The ports that were returned most recently. They may look free only because their daemons have
not started yet, or are restarting."""

_TRIES_MAX = 1_000


def free_ports(host: str, count: int) -> list[int]:
    """Return `count` distinct random ports that are currently free for both TCP and UDP.

    Raises OSError if not enough free ports are found.
    """
    rng = random.SystemRandom()
    with contextlib.ExitStack() as stack:
        ports: list[int] = []
        for _ in range(_TRIES_MAX):
            if len(ports) == count:
                return ports
            port = rng.choice(PORTS)
            if port in _recent_ports:
                continue
            tcp = stack.enter_context(socket.socket())
            udp = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            with contextlib.suppress(OSError):
                tcp.bind((host, port))
                udp.bind((host, port))
                ports.append(port)
                _recent_ports.append(port)
    raise OSError(f"not enough free ports on {host}: need {count} from {PORTS[0]} to {PORTS[-1]}")
