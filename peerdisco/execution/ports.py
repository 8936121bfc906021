"""What execution needs from other components, as Protocols; `node.py` passes them in."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

NodeId = str


class BlobInfo(Protocol):
    """A stored blob."""

    @property
    def id(self) -> str:
        """Its name, `b3-...`."""


class Blobs(Protocol):
    """Immutable blobs. Its exceptions are reported as reasons and never interpreted."""

    async def adopt(self, path: str, size: int, /, *, owner: str) -> BlobInfo:
        """Store a file of this node's disk for an owner; returns when enough replicas are durable.

        The file may be moved, and must not be changed any more.
        """

    async def admit(self, data: bytes, /) -> str:
        """The id of bytes that another node is to store, if this one may store any now."""

    def get(self, blob_id: str, /) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """A blob's bytes, verified."""

    async def local_path(self, blob_id: str, /) -> str | None:
        """The path of a verified copy on this node's disk, if there is one."""


class Rpc(Protocol):
    """Calls and streams between nodes; every failure is an OSError."""

    async def call(self, peer: NodeId, method: str, body: bytes, *, timeout: float) -> bytes:
        """One request, one answer."""

    def serve(self, method: str, handler: Callable[[NodeId, bytes], Awaitable[bytes]]) -> None:
        """Answer calls of a method."""

    def fetch(
        self, peer: NodeId, method: str, body: bytes, *, timeout: float
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Request a stream from a peer; a stream that breaks raises ConnectionError."""

    def serve_fetch(
        self, method: str, handler: Callable[[NodeId, bytes], AsyncIterator[bytes]]
    ) -> None:
        """Answer with streams."""
