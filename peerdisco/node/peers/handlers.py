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

    def serve(self, method: str, handler: CallHandler) -> None:
        assert method not in self.calls, f"{method} already has a handler"
        self.calls[method] = handler

    def serve_fetch(self, method: str, handler: FetchHandler) -> None:
        """Register the async generator that streams the responses to requests for `method`."""
        assert method not in self.fetches, f"{method} already has a handler"
        self.fetches[method] = handler

    def serve_push(self, method: str, handler: PushHandler) -> None:
        assert method not in self.pushes, f"{method} already has a handler"
        self.pushes[method] = handler
