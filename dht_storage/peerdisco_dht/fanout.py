"""Sends a request to several peers at once, and returns their failures as values."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from peerdisco_common.codec import BadMessage
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId


async def ask_all[T](
    peers: Sequence[NodeId], ask: Callable[[NodeId], Awaitable[T]]
) -> dict[NodeId, T | Exception]:
    """Call `ask` for all peers concurrently, and return each peer's response or error.

    OSError, StaleEpoch and BadMessage are returned as values, and other exceptions propagate. The
    result is in the order of `peers`. This waits for the slowest call, so `ask` needs a timeout.
    """
    responses: dict[NodeId, T | Exception] = dict.fromkeys(peers, ConnectionError("not asked"))

    async def ask_peer(peer: NodeId) -> None:
        try:
            responses[peer] = await ask(peer)
        except (OSError, StaleEpoch, BadMessage) as error:
            responses[peer] = error

    async with asyncio.TaskGroup() as group:
        for peer in peers:
            group.create_task(ask_peer(peer))
    return responses
