"""The interfaces that the storage needs from its environment: network, disk and membership.

The node passes in the real implementations. The simulator and the tests pass in their own.
"""

import asyncio
import builtins
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager
from typing import Protocol

NodeId = str
"""A node's 160-bit ID, written as 32 lowercase base32 characters."""
type Address = tuple[str, int]
type Write = tuple[bytes, bytes | None]
"""One change of a store: a key and its new value, or None to delete the key."""
type FileRange = tuple[str, int, int]
"""A path, an offset and a size."""

type CallHandler = Callable[[NodeId, bytes], Awaitable[bytes]]
type FetchHandler = Callable[[NodeId, bytes], AsyncIterator[bytes]]
type PushHandler = Callable[[NodeId, bytes, AsyncIterator[bytes]], Awaitable[bytes]]
type DatagramHandler = Callable[[NodeId, Address, bytes], None]


class Rpc(Protocol):
    """Remote calls between authenticated peers. A `timeout` is in seconds without progress.

    Every failure raises an OSError. ConnectionError means that the call was not delivered, whereas
    TimeoutError and ConnectionResetError mean that it may have run.
    """

    @property
    def movers(self) -> Movers:
        """The helper processes that transfer large blobs outside the event loop."""

    async def call(self, peer: NodeId, method: str, body: bytes, *, timeout: float) -> bytes:
        """Send a request and return the response."""

    def fetch(
        self, peer: NodeId, method: str, body: bytes, *, timeout: float
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """Send a request, and stream the response in chunks. A truncated stream raises OSError."""

    async def push(
        self,
        peer: NodeId,
        method: str,
        body: bytes,
        source: AsyncIterator[bytes],
        *,
        timeout: float,
        size: int | None = None,
    ) -> bytes:
        """Send a request followed by the chunks from `source`, and return the response."""

    def serve(self, method: str, handler: CallHandler) -> None:
        """Register `handler` to answer peers' `call` requests for `method`."""

    def serve_fetch(self, method: str, handler: FetchHandler) -> None:
        """Register an async generator function to answer peers' `fetch` requests for `method`."""

    def serve_push(self, method: str, handler: PushHandler) -> None:
        """Register `handler` to receive the streams that peers `push` to `method`."""


class Movers(Protocol):
    """Helper processes that copy and hash file ranges outside the event loop.

    After a failure they stop early without raising, so the caller must check how much was done.
    """

    @property
    def bytes_min(self) -> int:
        """The smallest transfer, in bytes, for which a helper process is worth its overhead."""

    def copy(
        self,
        node: NodeId,
        ranges: Sequence[FileRange],
        target: Target,
        hashes: Sequence[bytes] = (),
    ) -> AsyncGenerator[int]:
        """Copy ranges of files from `node` to `target`, and verify them against `hashes`.

        Yields the number of newly copied bytes as the transfer progresses.
        """

    async def hash(self, ranges: Sequence[FileRange]) -> bytes:
        """Hash each of the given ranges of local files, and return the concatenated hashes."""


class Members(Protocol):
    """Reports which nodes appear to be alive, and which of them can do their work.

    This is only a hint for choosing which node to contact. It never determines a quorum.
    """

    def alive(self) -> list[NodeId]:
        """Return the sorted IDs of all nodes not known to be dead, including this node."""

    def find_faults(self) -> Mapping[NodeId, str]:
        """Return the faulty nodes, each with the cause. The fault may have stopped such a node."""

    def usable(self, nodes: Iterable[NodeId] | None = None) -> list[NodeId]:
        """Return the live nodes, or those among `nodes`, without the faulty ones unless all are."""

    def choose_performer(self, nodes: Iterable[NodeId]) -> NodeId:
        """Return the node that performs a duty, normally the first usable one, or "" if none is."""

    def address_of(self, node: NodeId) -> Address | None:
        """Return the address at which `node` receives datagrams, or None if it is unknown."""


class Datagrams(Protocol):
    """Sends and receives encrypted datagrams whose senders are authenticated."""

    def send(self, address: Address, channel: int, payload: bytes) -> bool:
        """Send a datagram without any guarantee of delivery. Return False if it was not sent."""

    def subscribe(self, channel: int, handler: DatagramHandler) -> None:
        """Call `handler` with every datagram that arrives on `channel`."""


class Writer(Protocol):
    """A new file that is being written from its beginning."""

    async def write(self, chunks: Sequence[bytes]) -> None:
        """Append `chunks` to the file."""

    async def skip(self, size: int) -> None:
        """Advance the write position over `size` bytes that a transfer process has written."""

    async def sync(self) -> None:
        """Make every byte written so far survive a power cut."""

    async def close(self) -> None:
        """Close the file. This does not make its contents durable, which requires `sync`."""


type Target = Writer | asyncio.Transport | None
"""The destination of a copy: a file, a client's connection, or None to only verify the data."""


class FileSystemSpace(Protocol):
    """The size and the free space of a file system, in bytes."""

    @property
    def free_bytes(self) -> int:
        """The bytes that can still be written."""

    @property
    def total_bytes(self) -> int:
        """The size of the file system."""

    @property
    def where(self) -> str:
        """The directory that was measured, for use in error messages."""


class Disk(Protocol):
    """Files under the node's data directory, named by relative POSIX paths."""

    async def read(self, path: str, offset: int = 0, size: int | None = None) -> bytes:
        """Read up to `size` bytes of a file from `offset`, or the rest of it if `size` is None."""

    async def create(self, path: str, *, durable: bool = False, cached: bool = True) -> Writer:
        """Create an empty file, and return a writer for it.

        Pass `durable=True` if the file will be synced, and `cached=False` if its contents need not
        stay in the page cache.
        """

    async def sync(self, path: str) -> None:
        """Make the bytes of an existing file survive a power cut."""

    async def rename(self, source: str, target: str) -> None:
        """Rename a file, and sync the directories so that the new name survives a power cut."""

    async def size(self, path: str) -> int | None:
        """Return the size of a file in bytes, or None if it does not exist."""

    async def sizes(self, paths: Sequence[str]) -> Sequence[int | None]:
        """Return the size of each file in bytes, or None if it is missing or inaccessible."""

    async def list(self, directory: str) -> builtins.list[str]:
        """Return the sorted names in a directory, or an empty list if it does not exist."""

    async def space(self) -> FileSystemSpace:
        """Measure the size and the free space of the file system."""

    async def remove(self, path: str) -> None:
        """Delete a file, if it exists."""

    async def remove_tree(self, path: str) -> None:
        """Delete a directory and all its contents, if it exists."""


class Store(Protocol):
    """A durable, ordered key-value store with atomic batches. Reads see only committed data."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None if it does not exist."""

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` (key, value) pairs with start <= key < end, in key order.

        With `reverse`, the pairs are returned in descending order.
        """

    async def commit(self, writes: Sequence[Write]) -> None:
        """Apply `writes` atomically, and return when they are durable.

        Batches take effect in the order in which `commit` was called.
        """

    async def shrink(self) -> None:
        """Return the space of deleted values to the file system, as far as that is possible."""
