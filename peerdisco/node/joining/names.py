"""The addresses behind seeds: a DNS name may stand for many nodes, and for others tomorrow."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from collections.abc import Iterable

from peerdisco_common.addresses import Address

ADDRESSES_PER_NAME_MAX = 16
RESOLVE_TIMEOUT_S = 6.0
"""Long enough for a resolver to give up on its first name server and try the next."""


def is_name(host: str) -> bool:
    """Whether a host has to be resolved."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return True
    return False


async def resolve(seed: Address) -> list[Address]:
    """The numeric addresses of a seed, at least one. Raises OSError."""
    host, port = seed
    if not is_name(host):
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
    """The numeric addresses of all seeds; unknown names are skipped."""
    numeric: list[Address] = []
    for seed in seeds:
        try:
            numeric += await resolve(seed)
        except OSError:
            continue
    return list(dict.fromkeys(numeric))
