"""What this package needs from outside, as Protocols: the machine, the peers, the members.

The composition root passes in the real ones, the simulator and the tests theirs.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

NodeId = str
"""32 lower-case base32 characters: 160 bits."""
Address = tuple[str, int]
Write = tuple[bytes, bytes | None]
"""One change of a store: a key and its new value, or None to delete the key."""
FileRange = tuple[str, int, int]
"""A path, an offset and a size."""

CallHandler = Callable[[NodeId, bytes], Awaitable[bytes]]
FetchHandler = Callable[[NodeId, bytes], AsyncIterator[bytes]]
PushHandler = Callable[[NodeId, bytes, AsyncIterator[bytes]], Awaitable[bytes]]
DatagramHandler = Callable[[NodeId, Address, bytes], None]


class Rpc(Protocol):
    """Calls between authenticated peers; `timeout` is seconds without progress.

    Every failure is an OSError: ConnectionError when the call was not delivered, TimeoutError or
    ConnectionResetError when it may have run.
    """

    @property
    def movers(self) -> Movers:
        """What carries large blobs."""

    async def call(self, peer: NodeId, method: str, body: bytes, *, timeout: float) -> bytes:
        """Send a request and return the response."""

    def fetch(
        self, peer: NodeId, method: str, body: bytes, *, timeout: float
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Send a request; the response is a stream of pieces, and a truncated one raises."""

    async def push(
        self,
        peer: NodeId,
        method: str,
        body: bytes,
        source: AsyncIterator[bytes],
        *,
        timeout: float,
        size: int | None = None,
    ) -> bytes: ...

    def serve(self, method: str, handler: CallHandler) -> None:
        """Serve calls of a method."""

    def serve_fetch(self, method: str, handler: FetchHandler) -> None:
        """Serve fetches of a method with an async generator function."""

    def serve_push(self, method: str, handler: PushHandler) -> None:
        """Serve pushes of a method."""


class Movers(Protocol):
    """Copy and hash ranges of files away from the event loop; after a failure they just stop."""

    @property
    def bytes_min(self) -> int:
        """The size from which a transfer is worth a mover."""

    def copy(
        self,
        node: NodeId,
        ranges: Sequence[FileRange],
        target: Target,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int, None]:
        """Append ranges of a node's files that have these hashes; yield each gain in bytes."""

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        """The hashes of ranges of this node's files, joined."""


class Members(Protocol):
    """The nodes that seem to be alive. A hint: it routes, and never decides a quorum."""

    def alive(self) -> list[NodeId]:
        """Sorted ids of the nodes that respond or are only suspected, oneself included."""

    def address_of(self, node: NodeId) -> Address | None:
        """Where a member receives datagrams, when known."""


class Datagrams(Protocol):
    """Encrypted datagrams; the sender's id is authenticated."""

    @property
    def local_address(self) -> Address:
        """The address at which this node receives datagrams."""

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        """Hand a datagram to the network; False when it was dropped at once."""

    def subscribe(self, channel: int, handler: DatagramHandler) -> None:
        """Receive the datagrams of a channel."""


class Writer(Protocol):
    """A new file that is being written from its beginning."""

    async def write(self, chunks: Sequence[bytes]) -> None:
        """Append the chunks."""

    async def skip(self, size: int) -> None:
        """Go on behind bytes that a mover has written."""

    async def sync(self) -> None:
        """Make every byte written so far survive a power cut."""

    async def close(self) -> None:
        """Release the file; does not imply `sync`."""


Target = Writer | asyncio.Transport | None
"""Where a mover copies to: a file, a client's connection, or nowhere, which only verifies."""


class FileSystemSpace(Protocol):
    """How full a file system is, in bytes."""

    @property
    def free_bytes(self) -> int:
        """The bytes that can still be written."""

    @property
    def total_bytes(self) -> int:
        """The size of the file system."""

    @property
    def where(self) -> str:
        """The directory, for messages."""


class Disk(Protocol):
    """Files under the node's data directory, named by relative POSIX paths."""

    async def read(self, path: str, offset: int = 0, size: int | None = None) -> bytes:
        """Up to `size` bytes from `offset`."""

    async def create(self, path: str, *, durable: bool = False, cached: bool = True) -> Writer:
        """Create an empty file, and return its writer.

        A `durable` file will be synced; a file that is not `cached` need not stay in memory.
        """

    async def sync(self, path: str) -> None:
        """Make the bytes of an existing file survive a power cut."""

    async def rename(self, source: str, target: str) -> None:
        """Rename durably: the directories are synced before this returns."""

    async def size(self, path: str) -> int | None:
        """Length in bytes, or None when there is no such file."""

    async def list(self, directory: str) -> list[str]:
        """Sorted names in a directory; empty when there is no such directory."""

    async def space(self) -> FileSystemSpace:
        """How full the file system is."""

    async def remove(self, path: str) -> None:
        """Delete a file; a missing one is no error."""

    async def remove_tree(self, path: str) -> None:
        """Delete a directory and all it holds; a missing one is no error."""


class Store(Protocol):
    """A durable ordered map with atomic batches; reads see committed batches only."""

    def get(self, key: bytes) -> bytes | None:
        """The value of a key, or None."""

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Up to `limit` pairs with start <= key < end, in key order or in reverse."""

    async def commit(self, writes: Sequence[Write]) -> None:
        """Apply all writes or none, durably, in the order in which `commit` was called."""
