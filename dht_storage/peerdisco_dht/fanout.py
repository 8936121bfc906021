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
    """Ask all peers at once; return each one's response, OSError, StaleEpoch or BadMessage.

    The result is in the order of `peers`. This waits for the slowest; each call has its deadline.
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
