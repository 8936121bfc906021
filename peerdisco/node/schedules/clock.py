"""Reads the median of several nodes' clocks, so that one wrong clock cannot affect schedules."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from peerdisco.node.coordination.ports import Ports
from peerdisco.node.joining.clocks import METHOD, Reading
from peerdisco.node.schedules.core import Now
from peerdisco_common.background import each
from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.errors import Unavailable

PEERS_MAX = 4
TIMEOUT_S = 2.0
SAME_WITHIN_S = 1.0 + TIMEOUT_S
"""Peers report whole seconds, and their responses take time."""


async def read_clocks(ports: Ports, storage_nodes: Sequence[str]) -> Now:
    """Estimate the current time from several nodes' clocks.

    Raises Unavailable if no other storage node responds.
    """
    elapsed = asyncio.get_running_loop().time
    own_offset = ports.wall_time() - elapsed()
    offsets = [own_offset]

    async def ask(node: str) -> None:
        with suppress(OSError, BadMessage):
            response = await ports.rpc.call(node, METHOD, b"", timeout=TIMEOUT_S)
            offset = decode(response, Reading).wall_time - elapsed()
            offsets.append(own_offset if abs(offset - own_offset) < SAME_WITHIN_S else offset)

    others = [node for node in storage_nodes if node != ports.me]
    await each(ports.members.usable(others)[:PEERS_MAX], ask)
    if others and len(offsets) == 1:
        raise Unavailable("no other node responds, so the time cannot be confirmed")
    offsets.sort()
    low = offsets[(len(offsets) - 1) // 2]
    high = offsets[len(offsets) // 2]
    return Now(elapsed() + low, elapsed() + high)
