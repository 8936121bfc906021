"""The registry of handlers for requests from peers.

Every handler receives the sender's node id and the request's body.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

type CallHandler = Callable[[str, bytes], Awaitable[bytes]]
type FetchHandler = Callable[[str, bytes], AsyncIterator[bytes]]
type PushHandler = Callable[[str, bytes, AsyncIterator[bytes]], Awaitable[bytes]]


async def close_stream(pieces: AsyncIterator[bytes]) -> None:
    """Close the stream that a fetch's handler has returned, if it is a generator."""
    close = getattr(pieces, "aclose", None)
    if close is not None:
        await close()


class Handlers:
    """Maps method names to handlers, separately for calls, streamed downloads and uploads."""

    def __init__(self) -> None:
        self.calls: dict[str, CallHandler] = {}
        self.fetches: dict[str, FetchHandler] = {}
        self.pushes: dict[str, PushHandler] = {}
        self.is_open = asyncio.Event()
        """While this event is not set, all requests wait, except for calls of `early_method`."""
        self.is_open.set()
        self.early_method = ""
        self.is_refused: Callable[[str, str], bool] = lambda _sender, _method: False
        """Returns True if a sender must not use a method, which is "" except in a call."""
