"""Finds the address at which other nodes reach this one.

That address depends on the route to those nodes. Connecting a datagram socket chooses a
route without sending anything.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import logging
import socket
import sys
from collections.abc import Iterable, Sequence

from peerdisco.config import LOOPBACK
from peerdisco.errors import ConfigurationError
from peerdisco.security.tokens import parse_address
from peerdisco_common.addresses import Address, is_loopback

logger = logging.getLogger(__name__)

ALL_INTERFACES = ("0.0.0.0", "::")  # noqa: S104 - what users write
ROUTE_INTERVAL_S = 1.0
"""How often a node that starts before the network checks for a route."""


def advertised_address(
    option: str | None, listen_host: str | None, port: int, others: Iterable[Address] = ()
) -> Address:
    """The address at which other nodes reach this one.

    That is the option, or else the address on which it listens, or else that of the outgoing
    interface. Names are resolved, since members exchange addresses. Raises ConfigurationError when
    that fails, and BadToken when the option is not an address.
    """
    if option:
        host, port = parse_address(option, port)
        return _numeric(host), port
    if listen_host and listen_host not in ALL_INTERFACES:
        return _numeric(listen_host), port
    host = outward_host(others)
    return (_host_without_route() if is_loopback(host) else host), port


def _host_without_route() -> str:
    """The address of a machine without a route to others; loopback when it has none or several."""
    hosts = interface_hosts()
    if len(hosts) == 1:
        return hosts[0]
    if hosts:
        why = f"it has several addresses ({', '.join(hosts)}) and no default route"
        remedy = "choose one with --advertise"
    else:
        why, remedy = "it has no network connection", "restart the node once it has one"
    logger.warning("only_on_loopback other machines cannot join this node: %s; %s", why, remedy)
    return LOOPBACK


def _numeric(host: str) -> str:
    """The address of a host; IPv4 where it has both."""
    address = _resolved(host)
    check_global(address)
    return address


def _resolved(host: str) -> str:
    with contextlib.suppress(ValueError):
        return str(ipaddress.ip_address(host))
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)
    except OSError as error:
        raise ConfigurationError(
            f"cannot resolve the address of {host} ({error.strerror}). Use --advertise "
            "HOST[:PORT] with an address that other nodes can reach."
        ) from None
    found.sort(key=lambda entry: entry[0] is not socket.AF_INET)
    return str(found[0][4][0])


def check_global(host: str) -> None:
    """Raises ConfigurationError for a link-local address, as it names an interface."""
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


def own_host(before: str) -> str:
    """The current address of this machine: the previous one, as long as the machine still has it.

    So a second route, such as a tunnel, does not change it.
    """
    family = socket.AF_INET6 if ":" in before else socket.AF_INET
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.bind((before, 0))
        return before
    now = outward_host()
    is_reached = not is_loopback(now) and (":" in now) == (":" in before)  # same IP version
    return now if is_reached else before


def outward_host(others: Iterable[Address] = ()) -> str:
    """The address of the interface with the default route, or with a route to one of `others`.

    Loopback when there is none.
    """
    for target in ("192.0.2.1", "2001:db8::1", *(host for host, _ in others)):
        family = socket.AF_INET6 if ":" in target else socket.AF_INET
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((target, 9))  # chooses a route; a datagram socket sends nothing here
            host = str(probe.getsockname()[0])
            if not is_loopback(host):
                return host
    return LOOPBACK


def interface_hosts() -> list[str]:
    """The addresses of the network interfaces that are up; of IPv6 when there are no others.

    They are found by connecting to a multicast group, which needs an interface but no route.
    """
    for family, level, option, head, group in (
        (socket.AF_INET, socket.IPPROTO_IP, socket.IP_MULTICAST_IF, bytes(8), "224.0.0.1"),
        (socket.AF_INET6, socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, b"", "ff0e::1"),
    ):
        found = []
        for number, _ in socket.if_nameindex():
            with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.setsockopt(level, option, head + number.to_bytes(4, sys.byteorder))
                probe.connect((group, 9))
                found.append(str(probe.getsockname()[0]))
        useless = (*ALL_INTERFACES, "fe80:")  # no address, or a link-local one
        hosts = [host for host in found if not (is_loopback(host) or host.startswith(useless))]
        if hosts:
            return list(dict.fromkeys(hosts))
    return []
