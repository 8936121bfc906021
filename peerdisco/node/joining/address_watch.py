"""Notices when this node's machine gets a new address, or when a copy of this node is started.

`host/hardware/own_address.py` finds the address with which a node starts.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from peerdisco.errors import ConfigurationError
from peerdisco_common.addresses import Address, format_address
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)

INTERVAL_S = 10.0


async def follow_address(
    me: str,
    membership: Membership,
    own_host: Callable[[str], str],
    moved: Callable[[], Awaitable[None]],
) -> None:
    """Poll the machine's address until cancelled, and announce each new address by gossip.

    `own_host` receives the previous host, and returns the current host. `moved` is called after
    each change.
    """
    while True:
        await asyncio.sleep(INTERVAL_S)
        before, port = membership.address_of(me) or ("", 0)
        host = own_host(before)
        if host != before:
            logger.warning("address_changed from=%s to=%s", before, host)
            membership.move((host, port))
            await moved()


async def stop_if_duplicate(membership: Membership) -> None:
    """Wait until gossip finds another node with this node's ID, then raise ConfigurationError.

    The error ends the node. If both nodes kept running, they could vote twice under one ID, and
    requests for one node's data could reach the other node.
    """
    duplicate = await membership.wait_for_duplicate()
    raise build_duplicate_error(duplicate.address, other_stays=duplicate.stays)


def build_duplicate_error(address: Address, *, other_stays: bool) -> ConfigurationError:
    """Return the error that stops this node, because the node at `address` has the same ID."""
    where = f" at {format_address(address)}" if address[0] else ""
    reason = (
        "the other node has been a member without interruption, so this node stops. To run both, "
        "start this one with a new --data directory; it joins as a new node"
        if other_stays
        else "the cluster cannot tell which one is the original, so both stop. Start only the "
        "one with the newer data, and the other with a new --data directory"
    )
    return ConfigurationError(
        f"duplicate node id: another node{where} runs with a copy of this node's data "
        f"directory; {reason}."
    )
