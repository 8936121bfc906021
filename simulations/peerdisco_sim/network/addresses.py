"""Host names and IPv4 addresses in the simulated network.

A node is reachable at its own address and, from itself, at 127.0.0.0/8. Node names resolve like
host names. There is no IPv6.
"""

import ipaddress
import socket
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from peerdisco_sim.world.world import World

type Address = tuple[str, int]
ANY = "0.0.0.0"  # noqa: S104 - an address in the simulated network
LOCALHOST = "127.0.0.1"


def is_loopback(ip: str) -> bool:
    """Return True if `ip` is a loopback address, which only its own node can reach."""
    return ip.startswith("127.")


def node_ip(number: int) -> str:
    """Return the IP address of the node with the given number, counting from 1."""
    return str(ipaddress.IPv4Address("10.0.0.0") + number)


def resolve(world: World, host: Any) -> str:
    """Return the IPv4 address of a host. Raises socket.gaierror if the host is unknown."""
    if host in world.network.hosts:  # fast path: the host is usually an address already
        known: str = host
        return known
    name = host.decode() if isinstance(host, bytes) else host
    if name in (None, "", ANY, "::"):
        return ANY
    if name == "localhost":
        return LOCALHOST
    node = world.nodes.get(name)
    if node is not None:
        return node.ip
    try:
        return str(ipaddress.IPv4Address(name))
    except ipaddress.AddressValueError:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None
