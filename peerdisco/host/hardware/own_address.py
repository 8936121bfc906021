"""Finds the address at which other nodes reach this one.

That address depends on the route to those nodes. Connecting a datagram socket chooses a
route without sending anything.
"""

import asyncio
import contextlib
import ipaddress
import logging
import socket
import sys
from collections.abc import Iterable, Sequence

from peerdisco.config import ALL_INTERFACES, LOOPBACK
from peerdisco.errors import ConfigurationError
from peerdisco.security.tokens import parse_address
from peerdisco_common.addresses import Address, is_ip_address, is_loopback

logger = logging.getLogger(__name__)

DEFAULT_ROUTE_TARGETS = ("192.0.2.1", "2001:db8::1")
"""These addresses are reserved for documentation, so they take the default route."""
ROUTE_INTERVAL_S = 1.0
"""How often a node that starts before the network checks for a route."""


def advertised_address(
    option: str | None, listen_host: str | None, port: int, others: Iterable[Address] = ()
) -> Address:
    """Return the IP address and port at which other nodes can reach this node.

    In order of precedence, this is the `--advertise` option, `listen_host`, or the result of
    `outward_host`. Host names are resolved, because members exchange IP addresses.

    Raises ConfigurationError if a name cannot be resolved, and BadToken if the option is malformed.
    """
    if option:
        host, port = parse_address(option, port)
        return _resolve_global(host), port
    if listen_host and listen_host not in ALL_INTERFACES:
        return _resolve_global(listen_host), port
    host = outward_host(others)
    if is_loopback(host):
        host = _choose_host_without_route()
    return host, port


def _choose_host_without_route() -> str:
    """Choose this node's IP address on a machine that has no route to other networks.

    If the machine has exactly one address, return it. Otherwise warn, and return the loopback
    address.
    """
    hosts = interface_hosts()
    if len(hosts) == 1:
        return hosts[0]
    if hosts:
        reason = f"it has several addresses ({', '.join(hosts)}) and no default route"
        remedy = "choose one with --advertise"
    else:
        reason = "it has no network connection"
        remedy = "restart the node once it has one"
    logger.warning("only_on_loopback other machines cannot join this node: %s; %s", reason, remedy)
    return LOOPBACK


def _resolve_global(host: str) -> str:
    address = _resolve(host)
    check_global(address)
    return address


def _resolve(host: str) -> str:
    """Return the IP address of a host, preferring IPv4. Raises ConfigurationError."""
    with contextlib.suppress(ValueError):
        return str(ipaddress.ip_address(host))
    try:
        entries = socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)
    except OSError as error:
        raise ConfigurationError(
            f"cannot resolve the address of {host} ({error.strerror}). Use --advertise "
            "HOST[:PORT] with an address that other nodes can reach."
        ) from None
    entries.sort(key=lambda entry: entry[0] is not socket.AF_INET)
    *_, address = entries[0]
    return str(address[0])


def check_global(host: str) -> None:
    """Raise ConfigurationError for a link-local address like `fe80::1%eth0`.

    Such an address names an interface of this machine, which means nothing to other nodes.
    """
    if "%" in host:
        raise ConfigurationError(
            f"{host} is a link-local address that only works on this machine. Use a global "
            "address that other nodes can reach."
        )


async def wait_for_route(others: Sequence[Address]) -> None:
    """Wait until there is a route out of this machine, or to one of the addresses in `others`."""
    has_warned = False
    while is_loopback(outward_host(others)):
        if not has_warned:
            logger.warning(
                "waiting_for_network no route to the other nodes of this cluster; on a network "
                "without a default route, set --advertise HOST to the address at which they "
                "reach this node"
            )
            has_warned = True
        await asyncio.sleep(ROUTE_INTERVAL_S)


def own_host(previous: str, first: str = "", saved: Iterable[Address] = ()) -> str:
    """Return this machine's current IP address, given the address that it had before.

    The previous address is kept as long as the machine still has it, so that a new route, such as a
    VPN tunnel, changes nothing. It is also kept if there is no other address of its IP version.

    The node's `first` address is preferred whenever the machine has it. A VPN that was down for a
    minute would otherwise leave the node at an address that the others cannot reach.

    `saved` has the addresses that the node knew at its start, including its own earlier addresses.
    Such an address takes precedence, because its interface may have come up after the node.
    """
    numeric = [address for address in saved if is_ip_address(address[0])]
    usual = outward_host(numeric) if numeric else LOOPBACK
    if not is_loopback(usual) and any(host == usual for host, _ in numeric):
        return usual
    for host in filter(None, (first, previous)):
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
            return host
    current = outward_host()
    has_same_ip_version = (":" in current) == (":" in previous)
    return current if has_same_ip_version and not is_loopback(current) else previous


def outward_host(others: Iterable[Address] = ()) -> str:
    """Return the address of the interface through which this machine reaches most of `others`.

    If `others` contains an address of this machine, that address is returned. A restarted node
    finds its previous address there, and keeps it even if a VPN has changed the routes.

    Without a route to any of `others`, the interface with the default route is used. Returns the
    loopback address if there is no route at all.
    """
    targets = list(dict.fromkeys(host for host, _ in others))
    # Names are a last resort, because a node must restart promptly while DNS is down.
    targets = [target for target in targets if is_ip_address(target)] or targets
    sources = list(filter(None, map(find_source_host, targets)))
    own = [source for source in sources if source in targets]
    return max(own or sources or list_default_hosts(), key=sources.count, default=LOOPBACK)


def list_default_hosts() -> list[str]:
    """Return the addresses of the interfaces that have the default routes for IPv4 and IPv6."""
    return list(filter(None, map(find_source_host, DEFAULT_ROUTE_TARGETS)))


def find_source_host(target: str) -> str | None:
    """Return the address from which this machine would send to `target`, without sending anything.

    Returns None if there is no route, or if the route is through loopback.
    """
    family = socket.AF_INET6 if ":" in target else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((target, 9))
            host = str(probe.getsockname()[0])
    except OSError:
        return None
    return None if is_loopback(host) else host


def interface_hosts() -> list[str]:
    """Return the IPv4 addresses of all active interfaces.

    If there are none, return their IPv6 addresses instead.

    Each address is found by connecting a socket to a multicast group, which works without a route.
    """
    for family, level, option, prefix, group in (
        (socket.AF_INET, socket.IPPROTO_IP, socket.IP_MULTICAST_IF, bytes(8), "224.0.0.1"),
        (socket.AF_INET6, socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, b"", "ff0e::1"),
    ):
        addresses = []
        for index, _ in socket.if_nameindex():
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.setsockopt(level, option, prefix + index.to_bytes(4, sys.byteorder))
                probe.connect((group, 9))
                addresses.append(str(probe.getsockname()[0]))
        unusable = (*ALL_INTERFACES, "fe80:")  # no address, or a link-local address
        hosts = [host for host in addresses if not (is_loopback(host) or host.startswith(unusable))]
        if hosts:
            return list(dict.fromkeys(hosts))
    return []
