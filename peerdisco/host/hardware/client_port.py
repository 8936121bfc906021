"""Lets a joining node serve clients on the same network as the node that invited it.

A port that is open on all interfaces is passed on as `--http 0.0.0.0:8989`. A single address, such
as a VPN's, cannot be passed on, because the joining machine has another. That port is passed on as
`--http via=10.8.0.1:8989`, which means "this machine's address in the network of 10.8.0.1".
"""

import ipaddress
import logging
import socket
from collections.abc import Sequence

from peerdisco.config import LOOPBACK
from peerdisco.host.hardware.own_address import find_source_host, list_default_hosts
from peerdisco_common.addresses import Address

logger = logging.getLogger(__name__)

IPV6_LINK_BITS = 64


def choose_host_beside(neighbour: str, nodes: Sequence[Address]) -> str:
    """Return this machine's address in the network of the host `neighbour`.

    `nodes` contains the peer addresses of the cluster's known nodes. If this machine is not in that
    network, a warning is logged, and the loopback address is returned.
    """
    own = _find_address_beside(neighbour, nodes)
    if own is None:
        logger.warning(
            "client_port_not_opened this machine is not in the network of %s, so only local "
            "clients can use this node; to choose an address yourself, use --http HOST",
            neighbour,
        )
    return own or LOOPBACK


def _find_address_beside(neighbour: str, nodes: Sequence[Address]) -> str | None:
    try:
        target = str(socket.getaddrinfo(neighbour, None, type=socket.SOCK_DGRAM)[0][4][0])
    except OSError:
        return None
    own = find_source_host(target)
    if own is None:
        return None
    if ipaddress.ip_address(own).is_global and not ipaddress.ip_address(target).is_global:
        return None
    if own not in list_default_hosts():
        return own
    # The default route proves nothing. It also takes the addresses of a VPN that is down.
    is_node = any(host == target for host, _ in nodes)
    return own if is_node and _is_on_link(own, target) else None


def _is_on_link(own: str, target: str) -> bool:
    """Return True if this machine's address `own` reaches `target` without a gateway."""
    if ":" in target:  # Linux ignores SO_DONTROUTE for IPv6.
        link = ipaddress.ip_network(f"{own}/{IPV6_LINK_BITS}", strict=False)
        return ipaddress.ip_address(target) in link
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 1)
        return probe.connect_ex((target, 9)) == 0  # This chooses a route, but sends nothing.
