"""Resolves the DNS names of seeds.

A name may stand for many nodes, and its addresses may change, so nothing is cached.
"""

import asyncio
import ipaddress
import socket
from collections.abc import Iterable
from contextlib import suppress

from peerdisco_common.addresses import Address, is_ip_address

ADDRESSES_PER_NAME_MAX = 16
RESOLVE_TIMEOUT_S = 6.0
"""This leaves the resolver enough time to give up on one name server, and to try the next."""


async def resolve(seed: Address) -> list[Address]:
    """Return the IP addresses of a seed. Raises OSError if the name cannot be resolved."""
    host, port = seed
    if is_ip_address(host):
        return [(str(ipaddress.ip_address(host)), port)]
    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT_S):
            loop = asyncio.get_running_loop()
            found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except TimeoutError:
        raise socket.gaierror(socket.EAI_AGAIN, "the name server does not respond") from None
    addresses = dict.fromkeys((str(entry[4][0]), port) for entry in found)
    return list(addresses)[:ADDRESSES_PER_NAME_MAX]


async def resolve_all(seeds: Iterable[Address]) -> list[Address]:
    """Return the IP addresses of all seeds, and skip any name that cannot be resolved."""
    numeric: list[Address] = []
    for seed in seeds:
        with suppress(OSError):
            numeric += await resolve(seed)
    return list(dict.fromkeys(numeric))
