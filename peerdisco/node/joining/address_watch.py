"""Watches this node's address: its machine may move, or a clone of its disk may be started.

How a node finds its address at the start is in `host/hardware/own_address.py`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from peerdisco.errors import ConfigurationError
from peerdisco_common.addresses import format_address
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)

INTERVAL_S = 10.0


async def watch(
    me: str,
    membership: Membership,
    own_host: Callable[[str], str],
    moved: Callable[[], Awaitable[None]],
) -> None:
    """Poll the machine's address until cancelled, and announce it when it changes."""
    while True:
        await asyncio.sleep(INTERVAL_S)
        before, port = membership.address_of(me) or ("", 0)
        host = own_host(before)
        if host != before:
            logger.warning("address_changed from=%s to=%s", before, host)
            membership.move((host, port))
            await moved()


async def stop_if_duplicate(membership: Membership) -> None:
    """Raise ConfigurationError if another node has the same id and this one has to stop.

    Otherwise both would vote, and requests for data of one would reach the other.
    """
    duplicate = await membership.must_stop()
    where = f" at {format_address(duplicate.address)}" if duplicate.address[0] else ""
    reason = (
        "the other one has been a member without interruption, so this one stops. To run both, "
        "start this one with a new --data directory; it joins as a new node"
        if duplicate.stays
        else "the cluster cannot tell which one is the original, so both stop. Start only the "
        "one with the newer data, and the other with a new --data directory"
    )
    raise ConfigurationError(
        f"duplicate node id: another node{where} runs with a copy of this node's data "
        f"directory; {reason}."
    )
