"""Sends a request to several peers at once, and returns their failures as values."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from peerdisco_common.codec import BadMessage
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.ports import NodeId

T = TypeVar("T")


async def ask_all(
    peers: Sequence[NodeId], ask: Callable[[NodeId], Awaitable[T]]
) -> dict[NodeId, T | Exception]:
    """The response of each peer, or the OSError, StaleEpoch or BadMessage instead, in peer order.

    Waits for the slowest; every call has its own deadline.
    """
    responses: dict[NodeId, T | Exception] = dict.fromkeys(peers, ConnectionError("not asked"))

    async def one(peer: NodeId) -> None:
        try:
            responses[peer] = await ask(peer)
        except (OSError, StaleEpoch, BadMessage) as error:
            responses[peer] = error

    async with asyncio.TaskGroup() as group:
        for peer in peers:
            group.create_task(one(peer))
    return responses
